package flotilla

import (
	"context"
	"io"

	"flotilla/catalog"
	"flotilla/internal/host"
	"flotilla/internal/host/steward"
)

// Admin changes the groups, nodes and settings of a cluster, from any node. Get it from Host.Admin.
//
// If a method returns nil, the change is in group 0's log, and takes effect even if this node
// fails. Repeating a change is harmless, but each CreateGroup and JoinToken creates a new group or
// token.
//
// A node whose catalog is known to be outdated fails with *epoch.BehindError, which is retryable.
// Other errors are *Error.
type Admin host.Host

func (a *Admin) impl() *steward.Admin { return (*host.Host)(a).Admin() }

// EnsureGroup is like CreateGroup, but the caller chooses the id. If the cluster has a group of
// this id and kind, it succeeds and changes nothing, whatever voters says. So it can be repeated
// after any error, and all nodes can call it at once.
//
// An id must be below 500,000; that bound rises with the ids that the cluster has used up.
// CreateGroup, imports and keyspaces take the lowest unused id, so ids that begin well above theirs
// avoid them. But a group above an unused id keeps its place among the 16,384 that a cluster can
// have even after its deletion, and such an id is refused once only 4,096 places are left. To
// create and delete groups without end, leave no gaps, or use CreateGroup.
//
// After a Restore the cluster picks much higher ids, and the lower ones stay free for this call,
// unless the archive has them as deleted. A group that the archive lacks is then created anew and
// empty, and its log begins at index 1 again.
//
// The error is CodeBadRequest for an id that is 0 or too high. It is CodeConflict if the id belongs
// to another kind, a keyspace, an import or a deleted group, or if a recovery of group 0 has
// skipped it. A recovery skips all ids up to a million beyond the next that the cluster would pick,
// because the lost nodes may have used them. The error names the first that is free.
func (a *Admin) EnsureGroup(ctx context.Context, id GroupID, kind string, voters []NodeID) error {
	return a.impl().EnsureGroup(ctx, id, kind, voters)
}

// CreateGroup creates a group, and returns its id once group 0 has committed the creation. kind
// names the group's state machine, and is "" for the default one. For an unknown kind, the error is
// CodeBadRequest. For a kind that is new in an upgrade, it is CodeConflict until FinalizeUpgrade.
//
// If voters is empty, CreateGroup chooses as many nodes as the replication factor says. It prefers
// nodes that are up, lie in different zones, and have few replicas. If too few nodes are up to form
// a majority, the error is CodeConflict. In any case, the cluster's automatic placement may move
// the replicas later.
//
// Each call creates another group, and one that fails with CodeUnknownOutcome may leave a group
// whose id nobody was told. EnsureNamedGroup and EnsureGroup are safe to repeat.
func (a *Admin) CreateGroup(ctx context.Context, kind string, voters []NodeID) (GroupID, error) {
	return a.impl().CreateGroup(ctx, kind, voters)
}

// CreateGroups creates n groups of a kind, and returns their sorted ids. It is faster than
// CreateGroup, because it puts hundreds of groups into one commit. Replicas and preferred leaders
// are spread over the nodes. If the cluster has no room for n more groups, the error is
// CodeConflict.
//
// It is not atomic. With an error, it returns the groups that are known to be created. If the error
// is CodeUnknownOutcome, further groups may have been created.
func (a *Admin) CreateGroups(ctx context.Context, kind string, n int) ([]GroupID, error) {
	return a.impl().CreateGroups(ctx, kind, n)
}

// FoundGroup returns the group of the given kind. If the cluster has none, FoundGroup first creates
// (founds) it from an application's existing state. The kind is a name in Config.Kinds that is used
// for this group alone. write writes the state in the form that the machine's Restore reads. A node
// that does not have the state passes nil, and waits until another node has created the group.
//
// Call it on every node at every start, once the node is ready. If the group exists, write is not
// called. After an error or a crash, the group either exists with the whole state or does not
// exist, so the call can be repeated. If several nodes offer a state at the same time, one of the
// states is used. When the call succeeds, the state is on more than one disk, unless the group is
// to have a single voter. Errors are those of ImportGroup.
func (a *Admin) FoundGroup(ctx context.Context, kind string, write func(io.Writer) error) (GroupID, error) {
	return a.impl().FoundGroup(ctx, kind, write)
}

// ImportGroup creates a group from the output of Group.Export, from this or another cluster, and
// returns its id. kind is as in CreateGroup, and the machine must be a Snapshotter. This node reads
// and verifies all of r before it proposes anything, and then creates the first replica. The call
// returns when the state has reached all wanted voters.
//
// An error with an id means that the group exists and serves, but ctx ended before it had all
// its voters.
//
// An error with id 0 means that the import is undone, even after a crash, and leaves at most a
// tombstone. The one exception is CodeUnknownOutcome. Errors of r are returned unchanged. The
// codes are:
//   - CodeBadRequest: r is no export, is damaged or truncated, is an export of group 0, or the
//     machine cannot restore it.
//   - CodeStorage: the disk has no space for it.
//   - CodeConflict: the export or the kind needs a higher machine version than the cluster has, the
//     import was refused, or the group was deleted meanwhile.
//   - CodeUnknownOutcome: ctx ended during the last step. Host.Groups shows whether the
//     group exists.
func (a *Admin) ImportGroup(ctx context.Context, kind string, r io.Reader) (GroupID, error) {
	return a.impl().ImportGroup(ctx, kind, r)
}

// PlaceGroup sets the wanted voters and learners of a group. If version is neither 0 nor the
// topology's present version, the error is CodeConflict.
//
// The planner, which places replicas automatically, may change the result later. It moves replicas
// off nodes that must not have any, and does not move them back. It also keeps the number of voters
// at the replication factor, and spreads them over zones and nodes.
//
// The learners of any group but group 0 are read replicas: they stay, serve reads and never vote.
func (a *Admin) PlaceGroup(ctx context.Context, id GroupID, voters, learners []NodeID, version uint64) error {
	return a.impl().PlaceGroup(ctx, id, voters, learners, version)
}

// TransferLeader hands a group's leadership to another voter. It also records that voter in the
// catalog as the preferred leader, which it stays as long as leaderships are spread evenly enough.
// If the preference is recorded and the handover fails, the error is CodeUnknownOutcome, because a
// steward may still complete the handover.
func (a *Admin) TransferLeader(ctx context.Context, id GroupID, to NodeID) error {
	return a.impl().TransferLeader(ctx, id, to)
}

// DeleteGroup deletes a data group and its data on all nodes. The group's id is never reused. The
// call fails while keys of the store in package kv are routed to the group.
//
// A deletion has two steps. First the group is closed: it commits a last entry in its own log,
// after which it acknowledges nothing. Then group 0 removes it from the catalog.
//
// Closing needs a majority of the group's voters. Without one the error is CodeUnsafe, or
// CodeUnknownOutcome if the group may still close. A group whose replicas are out of service on a
// majority of its voters needs no closing.
//
// If only the second step fails, the replicas of the closed group finish the deletion
// automatically. Until they have, a node with such a replica answers a repeated call with
// CodeUnknownOutcome.
//
// A keyspace is deleted as by DeleteKeyspace.
func (a *Admin) DeleteGroup(ctx context.Context, id GroupID) error {
	return a.impl().DeleteGroup(ctx, id)
}

// ForceDeleteGroup deletes a group without closing it, so it also works for a group that has no
// majority. Replicas that still run but are cut off from group 0 may go on acknowledging writes,
// and those writes are lost. Surviving replicas are erased, and nothing is set aside. To go on from
// them, use Host.Recover.
func (a *Admin) ForceDeleteGroup(ctx context.Context, id GroupID) error {
	return a.impl().ForceDeleteGroup(ctx, id)
}

// ForceReplaceGroup gives a group's routed keys, or its name and number of replicas, to a new,
// empty group of the same kind, and returns that group's id. It deletes the old group, as
// ForceDeleteGroup does. It is meant for a group that has no replica left. If one is left,
// Host.Recover goes on from it.
//
// The running nodes first set their replicas aside, and the call fails with CodeUnsafe if one has
// no space for that. It also fails if only the files of a Durable machine hold a replica's state,
// unless they are in a directory that the node owns, or options has AcceptLoss. A replica is not
// kept if its node is down, so copy that node's directory first.
//
// It is not atomic. After CodeUnknownOutcome, one of the two groups may be left with neither the
// keys nor the name.
func (a *Admin) ForceReplaceGroup(ctx context.Context, id GroupID, options ...ReplaceOption) (GroupID, error) {
	return a.impl().ForceReplaceGroup(ctx, id, replaceOptions(options)...)
}

// ForceRestoreGroup is like ForceReplaceGroup, but the new group begins with the state in r, as for
// ImportGroup.
func (a *Admin) ForceRestoreGroup(
	ctx context.Context,
	id GroupID,
	r io.Reader,
	options ...ReplaceOption,
) (GroupID, error) {
	return a.impl().ForceRestoreGroup(ctx, id, r, replaceOptions(options)...)
}

// JoinToken returns a secret that lets one node without a certificate join within ten minutes. It
// fails unless this node has the certificate authority's key.
func (a *Admin) JoinToken(ctx context.Context) (string, error) { return a.impl().JoinToken(ctx) }

// AddNode announces a node and its address before it joins. This is optional: a joining node
// announces itself. It fails with CodeConflict if the node is known at another address (use
// MoveNode), or if another node is running at addr.
func (a *Admin) AddNode(ctx context.Context, id NodeID, addr string) error {
	return a.impl().AddNode(ctx, id, addr)
}

// MoveNode changes the address at which a node is dialled. It fails if another node is
// running there.
func (a *Admin) MoveNode(ctx context.Context, id NodeID, addr string) error {
	return a.impl().MoveNode(ctx, id, addr)
}

// DrainNode moves leaderships and replicas away from a node, which stays a member. It refuses a
// node that is being removed. It accepts that groups are left with fewer replicas than they want.
func (a *Admin) DrainNode(ctx context.Context, id NodeID) error {
	return a.impl().DrainNode(ctx, id)
}

// DrainNodeIfSafe is like DrainNode, but fails with CodeUnsafe if too few other nodes are up to
// take the replicas.
func (a *Admin) DrainNodeIfSafe(ctx context.Context, id NodeID) error {
	return a.impl().DrainNodeIfSafe(ctx, id)
}

// UndrainNode lets a node that was drained, or is leaving, take replicas again.
func (a *Admin) UndrainNode(ctx context.Context, id NodeID) error {
	return a.impl().UndrainNode(ctx, id)
}

// RemoveNode takes a node out of the cluster permanently; its id is never reused.
//
// With Gently, the node is "leaving" until its replicas have moved away, which continues after the
// call returns. If a group would lose its majority, the error is CodeUnsafe. With Force, the node
// is removed immediately, and such a group stays without a majority until Host.Recover.
func (a *Admin) RemoveNode(ctx context.Context, id NodeID, how Removal) error {
	return a.impl().RemoveNode(ctx, id, steward.Removal(how))
}

// Removal says how Admin.RemoveNode removes a node.
type Removal uint8

const (
	// Gently moves the node's replicas away first.
	Gently = Removal(steward.Gently)
	// Force removes the node immediately, without safety checks.
	Force = Removal(steward.Force)
)

// Settings returns the settings of the cluster by name, in the form that Set accepts. It sees every
// change that was acknowledged before the call.
func (a *Admin) Settings(ctx context.Context) (map[string]string, error) {
	return a.impl().Settings(ctx)
}

// Set changes a setting of the cluster. Replicas and leaders move after it has returned.
// docs/reference/settings.md has the names and values.
//
// A wrong name or value fails with CodeBadRequest. A value that the present nodes cannot meet fails
// with CodeConflict.
func (a *Admin) Set(ctx context.Context, name, value string) error {
	return a.impl().Set(ctx, name, value)
}

// FinalizeUpgrade raises the cluster to the highest upgrade level that its nodes know, which turns
// the new features on. That cannot be undone: older versions can neither take part nor open the
// data afterwards. It is safe to repeat. If any node is down, does not know that level or has a
// revoked certificate, the error has CodeConflict and names those nodes.
//
// It raises the version of the program's own state machines in the same way. If a node fails just
// then, older programs may be refused already while the new commands still wait. The error says so,
// and another call finishes the work.
func (a *Admin) FinalizeUpgrade(ctx context.Context) error {
	return a.impl().FinalizeUpgrade(ctx)
}

// UpgradeStatus returns the state of the upgrade as this node knows it. It asks no other node, so
// it also works while group 0 has no quorum.
func (a *Admin) UpgradeStatus() UpgradeStatus {
	u := a.impl().UpgradeStatus()
	return UpgradeStatus{Level: u.Level, Top: u.Top, Nodes: u.Nodes, Revoked: u.Revoked, obstacle: u.Obstacle()}
}

// UpgradeStatus says how far an upgrade of the cluster has progressed.
type UpgradeStatus struct {
	// Level is the cluster's upgrade level, and Top the highest one that any of its nodes knows.
	Level, Top catalog.Level
	// Nodes lists, by id, the nodes that must know a level before the cluster can reach it.
	Nodes []NodeVersion
	// Revoked lists the running nodes whose certificates are revoked. A rise would shut them out.
	Revoked []NodeID

	obstacle string
}

// Obstacle says why FinalizeUpgrade would fail now. It returns "" if nothing is in the way.
func (u UpgradeStatus) Obstacle() string { return u.obstacle }

// NodeVersion says which program a node runs, or ran last.
type NodeVersion = struct {
	ID      NodeID
	Version string
	// Level is the highest upgrade level that the program knows, or 0 if the node has never
	// reported it.
	Level catalog.Level
	// Up is true if node ID is the node that has made this status, or is connected to it.
	Up bool
}
