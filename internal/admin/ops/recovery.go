package ops

import (
	"fmt"
	"strings"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// The commands that recover group 0. They work at any level, because the level cannot be raised
// without that group.
var (
	PlanRecovery = NewCommand[LostNodes, Recovery](Op{
		Name:   "cluster recover --dry-run",
		Action: "plan the recovery",
		Level:  level.Base,
		Rights: Admins,
		Retry:  Read,
		Audit:  Quiet,
		Traits: LongTimeout,
	})
	Recover = NewCommand[LostNodes, Recovery](Op{
		Name:   "cluster recover",
		Action: "recover group 0",
		Level:  level.Base,
		Rights: Admins,
		Retry:  Idempotent,
		Audit:  LogChange,
		Traits: LongTimeout,
	})
)

// LostNodes names the nodes that are permanently lost, sorted.
type LostNodes struct {
	Nodes []wire.NodeID
	// WithQuorum accepts a group 0 that has its quorum, which then removes the nodes by ordinary
	// commits. Version 0.4 does not know it.
	WithQuorum bool `record:",optional"`
}

// NodeList writes ids as the flag --gone takes them: 1,2,3.
func NodeList(ids []wire.NodeID) string {
	return strings.ReplaceAll(strings.Trim(fmt.Sprint(ids), "[]"), " ", ",")
}

// NodePhrase names nodes in a sentence: "node 3", or "nodes 2,3".
func NodePhrase(ids []wire.NodeID) string {
	if len(ids) == 1 {
		return "node " + NodeList(ids)
	}
	return "nodes " + NodeList(ids)
}

// Recovery describes a recovery of group 0 that is planned, or Done.
type Recovery struct {
	Done      bool          `json:"done"`
	Gone      []wire.NodeID `json:"gone"`
	Survivors []wire.NodeID `json:"survivors"`
	// Source is the node with the most up-to-date replica, in a plan. Changes after the entry
	// KeptUpTo of its log may be missing.
	Source   wire.NodeID `json:"source,omitzero"`
	KeptUpTo wire.Index  `json:"kept_up_to"`
	// NewestKeyspace is the one that was created last among those that are kept.
	NewestKeyspace string `json:"newest_keyspace,omitzero" cut:"text"`
	Epoch          uint64 `json:"epoch"`
	// FirstFree is the lowest id for new groups, once the recovery is done.
	FirstFree wire.GroupID `json:"first_free_group,omitzero"`
	// Finalizes says that the recovery raises the upgrade level.
	Finalizes bool `json:"finalizes_upgrade"`
	// Serving counts the data groups that have a quorum. WithoutQuorum lists the others, and
	// MoreWithoutQuorum counts the overflow.
	Serving           uint64               `json:"groups_with_majority"`
	WithoutQuorum     []GroupWithoutQuorum `json:"without_majority,omitzero" max:"groups"`
	MoreWithoutQuorum uint64               `json:"more_without_majority,omitzero"`
	// Unknown are the groups that a survivor has a replica of although the catalog does not
	// know them.
	Unknown []wire.GroupID `json:"unknown_groups,omitzero" cut:"groups"`
	// KeptQuorum says that group 0 needs no election, and so loses nothing. It is set only in the
	// reply to LostNodes.WithQuorum.
	KeptQuorum bool `json:"group_0_kept_quorum,omitzero" record:",optional"`
}

// The commands that recover a group of kv whose majority was removed. They store nothing that an
// earlier version cannot read.
var (
	PlanGroupRecovery = NewCommand[LostGroup, GroupRecovery](Op{
		Name:   "group recover --dry-run",
		Action: "plan the recovery of a group",
		Level:  level.Base,
		Rights: Admins,
		Retry:  Read,
		Audit:  Quiet,
		Traits: LongTimeout,
	})
	RecoverGroup = NewCommand[LostGroup, GroupRecovery](Op{
		Name:   "group recover",
		Action: "recover group",
		Level:  level.Base,
		Rights: Admins,
		Retry:  Once,
		Audit:  LogChange,
		Traits: LongTimeout,
	})
)

// LostGroup names the group to recover. With AcceptEmpty, an empty group replaces it if no replica
// survives.
type LostGroup struct {
	Group       wire.GroupID
	AcceptEmpty bool
}

// GroupRecovery describes the recovery of a data group. Done says that the group, or its Successor,
// has a quorum.
type GroupRecovery struct {
	Group     wire.GroupID  `json:"group"`
	Done      bool          `json:"done"`
	Survivors []wire.NodeID `json:"replicas_left,omitzero"`
	// Source has the most up-to-date replica, if one is needed and survives. Writes after the entry
	// KeptUpTo of its log are lost.
	Source   wire.NodeID `json:"source,omitzero"`
	KeptUpTo wire.Index  `json:"kept_up_to,omitzero"`
	// Successor is the empty group that has taken over the shards.
	Successor wire.GroupID `json:"successor,omitzero"`
	// NewIncarnation says that the backup has begun a new life (a separate history), because it may
	// have had a later state of the group than Source.
	NewIncarnation bool `json:"new_backup_life,omitzero"`

	// Keyspace is empty for any other group.
	Keyspace string `json:"keyspace,omitzero" cut:"text" record:",optional"`
	// From is what the group comes back from. It is empty if the group has a quorum.
	From string `json:"from,omitzero" cut:"text" record:",optional"`
	// Problem says why the group cannot come back or has not, and what to do.
	Problem string `json:"problem,omitzero" cut:"text" record:",optional"`
	// Revision is the last one that Source has applied, if its replica says so. Its log may have
	// later ones, which are kept.
	Revision int64 `json:"revision,omitzero" record:",optional"`
	// Follows says that the keyspace follows a source, and Switching that it was about to take over
	// from it.
	Follows   bool `json:"follows,omitzero" record:",optional"`
	Switching bool `json:"switching,omitzero" record:",optional"`
	// Backup is zero if the backup has nothing of the group.
	Backup BackupCopy `json:"backup,omitzero" record:",optional"`
}

// The values of GroupRecovery.From.
const (
	FromSurvivor = "survivor" // the replica at Source, in place
	FromBackup   = "backup"   // a new group that is restored from the backup
	FromEmpty    = "empty"    // a new group of kv without keys, if the operator accepts that
	FromNothing  = "nothing"  // it does not come back, and Problem says why
)

// Name returns what an operator calls the group.
func (g *GroupRecovery) Name() string {
	if g.Keyspace != "" {
		return "keyspace " + g.Keyspace
	}
	return fmt.Sprint("group ", g.Group)
}

// The commands that recover all groups that have lost their quorum. Package disaster calls them
// around Recover.
var (
	PlanGroups = NewCommand[LostGroups, GroupPlans](Op{
		Name:   "cluster recover groups --dry-run",
		Action: "plan the recovery of the groups",
		Level:  level.Base,
		Rights: Admins,
		Retry:  Read,
		Audit:  Quiet,
		Traits: LongTimeout,
	})
	RecoverGroups = NewCommand[LostGroups, GroupPlans](Op{
		Name:   "cluster recover groups",
		Action: "recover groups",
		Level:  level.Base,
		Rights: Admins,
		Retry:  Idempotent,
		Audit:  LogChange,
		Traits: LongTimeout,
	})
)

// MaxGroupsPerRequest bounds the groups that one request plans or recovers, so that its reply fits
// even if each has a Problem.
const MaxGroupsPerRequest = 1000

// LostGroups asks for many groups at once.
type LostGroups struct {
	// Gone are the nodes that a plan treats as removed, although they may not be yet.
	Gone []wire.NodeID
	// After is GroupPlans.Next of the page before, or 0.
	After wire.GroupID
	// Groups are those to recover. A plan ignores them.
	Groups []wire.GroupID `max:"groups"`
	// WithoutBackup takes the survivors' state even if the backup has more, or cannot be read.
	WithoutBackup bool
}

// GroupPlans describes the recovery of many groups. A plan has only those without a quorum.
type GroupPlans struct {
	Groups []GroupRecovery `max:"groups"`
	// Next is where the next page of a plan begins, or 0 after the last.
	Next wire.GroupID
	// Finalizes says that a keyspace among Groups needs a higher upgrade level than the
	// cluster has.
	Finalizes bool
	// BackupError says why the backup cannot be read.
	BackupError string `cut:"text"`
	// OnlyInBackup are the keyspaces that the catalog has lost. Only the first page of a plan
	// has them.
	OnlyInBackup []GroupRecovery `max:"groups"`
	// Listed, unless 0, says that BackupError is a StillListing, and has its Objects.
	Listed uint64 `record:",optional"`
}

// GroupWithoutQuorum is a data group that has lost its quorum. Survivors are the remaining nodes
// that have a replica of it.
type GroupWithoutQuorum struct {
	ID        wire.GroupID  `json:"group"`
	Keyspace  string        `json:"keyspace,omitzero" cut:"text"`
	Survivors []wire.NodeID `json:"replicas_left,omitzero"`
}
