package flotilla

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/steward"
	"flotilla/internal/node/hooks"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// KeyspaceDir is the directory below Config.Dir in which the machines of keyspaces keep their
// files. If a node rejoins, Open removes it with the logs.
const KeyspaceDir = "keyspaces"

// MaxKeyspaceCommand bounds one command of a keyspace, in bytes.
const MaxKeyspaceCommand = multiraft.LargestCommand

var (
	// ErrNoKeyspace says that no keyspace has the name. It comes with CodeUnknownGroup.
	ErrNoKeyspace = steward.ErrNoKeyspace
	// ErrKeyspaceExists says that a keyspace or an import has the name. It comes with CodeConflict.
	ErrKeyspaceExists = steward.ErrKeyspaceExists
	// ErrBadFile says that the file of an import is damaged, or is no snapshot of etcd. It comes
	// with CodeBadRequest.
	ErrBadFile = steward.ErrBadFile
)

type (
	// EtcdFiles carries out Admin.ImportKeyspace and Admin.ExportKeyspace.
	EtcdFiles = steward.EtcdFiles
	// Imported is the result of Admin.ImportKeyspace.
	Imported = steward.Imported
	// RestoreOptions are the options of Admin.RestoreKeyspace.
	RestoreOptions = steward.RestoreOptions
	// StateHash is the result of Admin.HashKeyspace.
	StateHash = steward.StateHash
)

// KeyspaceFiles is what a node needs of the store in which keyspaces keep their files. The node
// looks for it in Config.EtcdFiles, which package server/keyspaces sets.
type KeyspaceFiles interface {
	// Identify gives the store the cluster whose files it holds. Open calls it before the first
	// machine is created.
	Identify(cluster wire.ClusterID)
	// Scrub reads all files once, and returns how many bytes it read and how many files it found
	// damaged. It reports those itself. It calls wait with the size of each chunk, and ends if that
	// fails. One call runs at a time.
	Scrub(wait func(bytes int) error) (bytes int64, damaged int, err error)
}

// The Host uses such a store through hooks.Files. This checks that every KeyspaceFiles has the
// methods of that interface.
var _ hooks.Files = KeyspaceFiles(nil)

// Keyspace returns the group of a keyspace. If this node knows the name, no other is asked.
// Otherwise it catches up with group 0 before it returns ErrNoKeyspace. A keyspace that is
// restored, or deleted and created again, has another group.
func (h *Host) Keyspace(ctx context.Context, name string) (*Group, error) {
	id, known := h.catalog.View().Keyspace(name)
	if !known {
		var err error
		id, err = h.Admin().FindKeyspace(ctx, name)
		if err != nil {
			return nil, err
		}
	}
	return h.Group(id), nil
}

// rejectUntilReplicated wraps validate, the check of a keyspace's commands, which may be nil. An
// imported keyspace begins with a single voter, so too few disks would hold a command. The wrapper
// refuses all commands until the keyspace has a majority of the voters that it is to have.
func (h *Host) rejectUntilReplicated(id GroupID, validate func([]byte) error) func([]byte) error {
	return func(command []byte) error {
		view := h.catalog.View()
		if g, found := view.FindGroup(id); !found || view.AwaitsVoters(&g) {
			return multiraft.NotYet("the keyspace is being imported: too few nodes have it yet")
		}
		if validate == nil {
			return nil
		}
		return validate(command)
	}
}

// addTimestamp adds the leader's time to a keyspace's command, so that a backup can be restored to
// a given time. The time is then as durable as the command. It does nothing without a continuous
// backup, whose Series is then 0.
func (h *Host) addTimestamp(command []byte) []byte {
	if h.catalog.View().Backup().Series == 0 {
		return command
	}
	return hooks.StampTime(command, time.Now())
}

func (c *Config) isKeyspace(kind string) bool { return c.Keyspaces && kind == catalog.KeyspaceKind }

// maxCommand returns the size of the largest command of a kind of machines.
func (c *Config) maxCommand(kind string) int {
	if c.isKeyspace(kind) {
		return MaxKeyspaceCommand
	}
	return multiraft.MaxCommandBytes
}

// admitSnapshot is the callback snapshotstream.Config.Admit, which may refuse to receive a snapshot
// for lack of disk space. The snapshot of a keyspace is of use only if there is also space to build
// the keyspace's file from it.
func (h *Host) admitSnapshot(s snapshotstream.Header) error {
	if h.cfg.isKeyspace(h.catalogGroup(s.Group).Kind) {
		return h.keyspaces.AdmitSnapshot(s.Group, s.Index, s.FileSize())
	}
	return nil
}

// mayExceedRate reports whether the snapshot of group id at the index at may travel faster than
// Config.SnapshotRate. That is allowed for an imported keyspace, and for a replica that has lost
// its state and fetches a peer's. An operator who has set a rate below the default may have a
// narrow link, so such a rate is never exceeded.
func (h *Host) mayExceedRate(id GroupID, at Index) bool {
	// The snapshot from which an import begins has this fixed index, and only keyspaces have
	// a name.
	imported := at == snapshotstream.BareStateIndex && h.catalogGroup(id).Name != ""
	return (imported || h.repairer.Transferring(id)) && h.cfg.SnapshotRate >= defaultRate
}

// keyspaceDirs returns a list with the path of KeyspaceDir. It is empty if the program has no
// keyspaces, because a directory of that name may then be the program's own.
func (c *Config) keyspaceDirs() []string {
	if !c.Keyspaces {
		return nil
	}
	return []string{filepath.Join(c.Dir, KeyspaceDir)}
}

// checkNoKeyspaces refuses a first start in a directory that still has the files of earlier
// keyspaces. The files are named by group id, so new groups would overwrite them, and they may be
// the last copy of their data.
func (h *Host) checkNoKeyspaces() error {
	for _, dir := range h.cfg.keyspaceDirs() {
		files, _ := os.ReadDir(dir)
		if slices.ContainsFunc(files, func(f os.DirEntry) bool { return !f.IsDir() }) {
			return &UnsafeError{
				What: dir + " holds keyspaces, but the catalog is gone",
				Next: "move that directory away, or start with an empty data directory",
			}
		}
	}
	return nil
}
