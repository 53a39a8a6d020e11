package flotilla

import (
	"context"

	"flotilla/internal/host/restore"
	"flotilla/internal/host/steward"
	"flotilla/internal/sys/fileutil"
)

// Admin changes the groups, nodes and settings of a cluster, from any node. Each method is
// described in package internal/host/steward, for example by:
//
//	go doc flotilla/internal/host/steward Admin.EnsureGroup
//
// These create a group. A kind is a name in Config.Kinds, or "" for the default machine. Without
// voters, the cluster chooses them.
//
//	// Empty, under your own id. It is safe to repeat.
//	EnsureGroup(ctx context.Context, id GroupID, kind string, voters []NodeID) error
//	// Empty, under the lowest unused ids. Each call creates more.
//	CreateGroup(ctx context.Context, kind string, voters []NodeID) (GroupID, error)
//	CreateGroups(ctx context.Context, kind string, n int) ([]GroupID, error)
//	// From data that you have, unless a group of this kind exists.
//	FoundGroup(ctx context.Context, kind string, write func(io.Writer) error) (GroupID, error)
//	// From what Group.Export wrote.
//	ImportGroup(ctx context.Context, kind string, r io.Reader) (GroupID, error)
//
// These move a group. The cluster also does that by itself.
//
//	PlaceGroup(ctx context.Context, id GroupID, voters, learners []NodeID, version uint64) error
//	TransferLeader(ctx context.Context, id GroupID, to NodeID) error
//
// These delete a group with its data. Those with Force also work if it has lost its majority.
//
//	DeleteGroup(ctx context.Context, id GroupID) error
//	ForceDeleteGroup(ctx context.Context, id GroupID) error
//	// Host.GroupFor then returns a new group in its place, which is empty or imported from r.
//	ForceReplaceGroup(ctx context.Context, id GroupID) (GroupID, error)
//	ForceRestoreGroup(ctx context.Context, id GroupID, r io.Reader) (GroupID, error)
//
// These change the nodes. A node is removed [Gently] or by [Force].
//
//	JoinToken(ctx context.Context) (string, error)
//	AddNode(ctx context.Context, id NodeID, addr string) error
//	MoveNode(ctx context.Context, id NodeID, addr string) error
//	DrainNode(ctx context.Context, id NodeID) error
//	DrainNodeIfSafe(ctx context.Context, id NodeID) error
//	UndrainNode(ctx context.Context, id NodeID) error
//	RemoveNode(ctx context.Context, id NodeID, how steward.Removal) error
//
// These concern the whole cluster. docs/reference/settings.md lists the settings.
//
//	Settings(ctx context.Context) (map[string]string, error)
//	Set(ctx context.Context, name, value string) error
//	UpgradeStatus() steward.UpgradeStatus
//	FinalizeUpgrade(ctx context.Context) error
//
// The other methods are for keyspaces, certificates, backups and standbys.
type Admin = steward.Admin

// How a node is removed by Admin.RemoveNode.
const (
	Gently = steward.Gently
	Force  = steward.Force
)

// Admin returns the handle for administering the cluster through this node. Its calls are in no
// audit log, which covers what comes through ports.
func (h *Host) Admin() *Admin { return h.steward.Admin() }

type (
	// RestoreConfig names the archive, the new cluster and the node to restore. It needs Archive,
	// Dir, NodeID, Nodes and a certificate or CADir. For all fields, run: go doc
	// flotilla/internal/host/restore Config.
	RestoreConfig = restore.Config
	// Restored describes the result of a Restore.
	Restored = restore.Restored
	// NotEmptyError says that the target directory of a Restore is not empty.
	NotEmptyError = restore.NotEmptyError
)

// ErrUnfinished says that a Restore was interrupted, and has to be run again before a node can
// start from its directory.
var ErrUnfinished = restore.ErrUnfinished

// Restore creates the data directory of one node of a new cluster from an archive, atomically. Run
// it at each node with the same Archive, Nodes, Epoch, BumpTime and certificate authority in cfg.
// Then Open each node without InitialCluster.
//
// The new cluster has the saved contents, its own id and a higher epoch than the saved one. Its
// keyspaces and groups of kv go on from higher revisions. For those, a cluster of several nodes
// needs BumpTime.
func Restore(ctx context.Context, cfg RestoreConfig) (Restored, error) {
	if err := fileutil.MakeAbs(&cfg.Archive, &cfg.Dir, &cfg.TLSDir, &cfg.CADir); err != nil {
		return Restored{}, err
	}
	return restore.Run(ctx, cfg)
}
