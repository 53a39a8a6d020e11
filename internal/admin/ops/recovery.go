package ops

import (
	"fmt"
	"strings"

	"flotilla/raft/wire"
)

// This file defines the administrative commands that bring groups back after they have permanently
// lost their quorum, with their requests and replies. NewCommand[Request, Reply] declares a
// command, and its Op says who may send it (Rights), whether a client may repeat it (Retry), how it
// is audited, and which upgrade level the cluster needs. Each command has a twin that only returns
// the plan.
//
// The nodes that are lost are called gone, and the others survivors. A recovery continues from the
// survivor with the most up-to-date replica, called the source. A data group is any group but
// group 0.
//
// The tags max, cut and record on the fields are for package record, which encodes the messages.
// max and cut name a limit on a field's size. A reader refuses a field above its limit. With cut,
// the writer shortens the field to fit. An optional field is left out if it and all later ones are
// zero.
//
// PlanRecovery and Recover are for group 0. They work at any upgrade level, because the level
// cannot be raised without that group.
var (
	PlanRecovery = NewCommand[LostNodes, Recovery](Op{
		Name:   "cluster recover --dry-run",
		Action: "plan the recovery",
		Rights: Admins,
		Retry:  Read,
		Audit:  Quiet,
		Traits: LongTimeout,
	})
	Recover = NewCommand[LostNodes, Recovery](Op{
		Name:   "cluster recover",
		Action: "recover group 0",
		Rights: Admins,
		Retry:  Idempotent,
		Audit:  LogChange,
		Traits: LongTimeout,
	})
)

// LostNodes names the nodes that are permanently lost, sorted.
type LostNodes struct {
	Nodes []wire.NodeID
	// WithQuorum lets the recovery go ahead even if group 0 still has its quorum. The group then
	// removes the nodes by ordinary commits.
	WithQuorum bool `record:",optional"`
	// Disks are the nodes that stay members, but whose data directory is lost.
	Disks []wire.NodeID `record:",optional"`
}

// NodeList formats ids as the flag --gone takes them: 1,2,3.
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

// Recovery describes a recovery of group 0. It is a plan, unless Done is set.
type Recovery struct {
	Done      bool          `json:"done"`
	Gone      []wire.NodeID `json:"gone"`
	Survivors []wire.NodeID `json:"survivors"`
	// Source is the node with the most up-to-date replica, and is set only in a plan. KeptUpTo is
	// the index up to which group 0's log is kept. Later changes may be lost.
	Source   wire.NodeID `json:"source,omitzero"`
	KeptUpTo wire.Index  `json:"kept_up_to"`
	// NewestKeyspace is the name of the most recently created keyspace that the recovered
	// catalog has.
	NewestKeyspace string `json:"newest_keyspace,omitzero" cut:"text"`
	Epoch          uint64 `json:"epoch"`
	// FirstFree is the lowest id for new groups, once the recovery is done.
	FirstFree wire.GroupID `json:"first_free_group,omitzero"`
	// Finalizes is true if the recovery raises the cluster's upgrade level.
	Finalizes bool `json:"finalizes_upgrade"`
	// Serving counts the data groups that have a quorum. WithoutQuorum lists the others, and
	// MoreWithoutQuorum counts those that did not fit into that list.
	Serving           uint64               `json:"groups_with_majority"`
	WithoutQuorum     []GroupWithoutQuorum `json:"without_majority,omitzero" max:"groups"`
	MoreWithoutQuorum uint64               `json:"more_without_majority,omitzero"`
	// Unknown are the groups that a survivor has a replica of although the catalog does not
	// know them.
	Unknown []wire.GroupID `json:"unknown_groups,omitzero" cut:"groups"`
	// KeptQuorum is true if group 0 still has its quorum, and so loses nothing. It is set only in
	// the reply to a request with WithQuorum.
	KeptQuorum bool `json:"group_0_kept_quorum,omitzero" record:",optional"`
	// ShutOut has the nodes that some survivor refuses for good, because of this recovery or an
	// earlier one.
	ShutOut []wire.NodeID `json:"-" record:",optional"`
	// LostDisks has the nodes whose directories the recovery gives up: those of LostNodes.Disks
	// that wait to be admitted.
	LostDisks []wire.NodeID `json:"lost_disks,omitzero" record:",optional"`
}

// RecoverGroup replaces a group of package kv that has no replica left by an empty one, after its
// voters have been removed from the cluster. It is a step of `flotilla cluster recover`.
var RecoverGroup = NewCommand[LostGroup, GroupRecovery](Op{
	Name:   "group recover",
	Action: "recover group",
	Rights: Admins,
	Retry:  Once,
	Audit:  LogChange,
	Traits: LongTimeout,
})

// LostGroup names the group to replace. AcceptEmpty is the operator's consent, and must be set.
type LostGroup struct {
	Group       wire.GroupID
	AcceptEmpty bool
	// AcceptLoss also gives up a state that only the files of a program's machine hold.
	AcceptLoss bool `record:",optional"`
}

// GroupRecovery describes the recovery of a data group. Done is true if the group, or its
// Successor, has a quorum.
type GroupRecovery struct {
	Group     wire.GroupID  `json:"group"`
	Done      bool          `json:"done"`
	Survivors []wire.NodeID `json:"replicas_left,omitzero"`
	// Source is the node with the most up-to-date replica, if one is needed and survives. Writes
	// after the entry KeptUpTo of its log are lost.
	Source   wire.NodeID `json:"source,omitzero"`
	KeptUpTo wire.Index  `json:"kept_up_to,omitzero"`
	// Successor is the new, empty group that has taken over the lost group's shards of kv's keys,
	// or 0.
	Successor wire.GroupID `json:"successor,omitzero"`
	// NewIncarnation is true if the backup has begun a new timeline (a separate history), because
	// it may have had a later state of the group than Source. It has nothing to do with a node's
	// incarnation.
	NewIncarnation bool `json:"new_backup_life,omitzero"`

	// Keyspace is the group's name if it is a keyspace, and otherwise empty.
	Keyspace string `json:"keyspace,omitzero" cut:"text" record:",optional"`
	// From says where the group's state is recovered from, as one of the constants below. It is
	// empty if the group has a quorum.
	From string `json:"from,omitzero" cut:"text" record:",optional"`
	// Problem says why the group cannot be recovered, or why its recovery has failed, and what
	// to do.
	Problem string `json:"problem,omitzero" cut:"text" record:",optional"`
	// Revision is the last revision that Source has applied, or 0 if its replica has not reported
	// one. Its log may have later revisions, which are kept.
	Revision int64 `json:"revision,omitzero" record:",optional"`
	// Follows is true if the keyspace is a copy that follows an etcd or another keyspace, which is
	// unrelated to the field Source. Switching is true if it was about to take over from that
	// original.
	Follows   bool `json:"follows,omitzero" record:",optional"`
	Switching bool `json:"switching,omitzero" record:",optional"`
	// Backup describes what the backup has of the group. It is zero if it has nothing.
	Backup BackupCopy `json:"backup,omitzero" record:",optional"`
	// LastTerm is the term of the entry KeptUpTo.
	LastTerm wire.Term `json:"-" record:",optional"`
	// FirstNew and Pending are as in LostState. They are set only with Backup.Only.
	FirstNew wire.GroupID `json:"-" record:",optional"`
	Pending  uint32       `json:"-" record:",optional"`
	// SetAsideAt are the nodes that have data of the group which the recovery does not take, and
	// which they set aside. LaterAt are those of them that had come further than what it takes.
	SetAsideAt []wire.NodeID `json:"set_aside_at,omitzero" record:",optional"`
	LaterAt    []wire.NodeID `json:"later_writes_at,omitzero" record:",optional"`
}

// LostState is the state for which the restore of a group without a quorum was planned. The group
// can commit a write only under a new leader, whose entries have a later term. So while its best
// surviving log ends in LastTerm, the group has nothing that the plan has not seen.
//
// Package disaster takes it from the plan, and sends it in the field For of the order to restore a
// keyspace or a group of kv, or as the request of DiscardLost. recovery.GuardRestore refuses these
// orders if the group's state has changed since.
type LostState struct {
	// Named tells a planned state from the zero value, which an order without a plan has. It is
	// needed because Group and LastTerm are both 0 in the plan for a missing keyspace.
	Named bool
	// Group is the group to replace, or 0 if the keyspace is missing from the catalog. LastTerm is
	// 0 if no replica is left.
	Group    wire.GroupID
	LastTerm wire.Term
	// FirstNew and Pending tell a missing keyspace's name that is still free from one that is free
	// again. At the time of the plan, FirstNew was the id for the next keyspace, and other restores
	// were building Pending groups for the name.
	FirstNew wire.GroupID `record:",optional"`
	Pending  uint32       `record:",optional"`
	// Tenant is no part of the state. It is the tenant id of the keyspace in the backup, if that
	// got the name through a change which the catalog has lost.
	Tenant uint64 `record:",optional"`
}

// LostState returns the state for which g is planned. If only the backup has the keyspace
// (Backup.Only), the cluster has no group to replace, so the state has neither a group nor a term.
func (g *GroupRecovery) LostState() LostState {
	if g.Backup.Only {
		return LostState{Named: true, FirstNew: g.FirstNew, Pending: g.Pending}
	}
	return LostState{Named: true, Group: g.Group, LastTerm: g.LastTerm}
}

// DiscardLost completes a restore that was interrupted after the successor had got the keyspace's
// name, or a deletion that has waited for the backup. It deletes the old group, unless that has
// left the planned state.
var DiscardLost = NewCommand[LostState, None](Op{
	Name:   "cluster recover discard",
	Action: "remove the replaced keyspace",
	Rights: Admins,
	Retry:  Idempotent,
	Audit:  LogChange,
	Traits: LongTimeout,
})

// RaiseRevision is for a keyspace that has kept its quorum, although the lost nodes had replaced
// it. It raises the keyspace's revision above those that clients have seen of the lost successor.
var RaiseRevision = NewCommand[LostSuccessor, RaisedRevision](Op{
	Name:   "cluster recover raise",
	Action: "raise the revision of the keyspace",
	Rights: Admins,
	Retry:  Idempotent,
	Audit:  LogChange,
	Traits: LongTimeout,
})

// LostSuccessor is a Group that had got the name Keyspace through a change which the catalog has
// lost. Revision is the highest that the backup knows of it.
type LostSuccessor struct {
	Keyspace string
	Group    wire.GroupID
	Revision int64
}

// RaisedRevision is the reply of RaiseRevision. StillBelow says that the keyspace has not passed
// the successor, whose revisions have more than 14 digits.
type RaisedRevision struct{ StillBelow bool }

// The values of GroupRecovery.From.
const (
	FromSurvivor = "survivor" // the replica at Source, in place
	FromBackup   = "backup"   // a new group that is restored from the backup
	FromEmpty    = "empty"    // a new group of kv without keys, if the operator accepts that
	FromNothing  = "nothing"  // it does not come back, and Problem says why
)

// Name returns the group's name for messages: "keyspace NAME" or "group ID".
func (g *GroupRecovery) Name() string {
	if g.Keyspace != "" {
		return "keyspace " + g.Keyspace
	}
	return fmt.Sprint("group ", g.Group)
}

// PlanGroups and RecoverGroups are for all data groups that have lost their quorum. Package
// disaster uses them together with Recover, to recover a whole cluster.
var (
	PlanGroups = NewCommand[LostGroups, GroupPlans](Op{
		Name:   "cluster recover groups --dry-run",
		Action: "plan the recovery of the groups",
		Rights: Admins,
		Retry:  Read,
		Audit:  Quiet,
		Traits: LongTimeout,
	})
	RecoverGroups = NewCommand[LostGroups, GroupPlans](Op{
		Name:   "cluster recover groups",
		Action: "recover groups",
		Rights: Admins,
		Retry:  Idempotent,
		Audit:  LogChange,
		Traits: LongTimeout,
	})
)

// MaxGroupsPerRequest bounds the groups that one request plans or recovers, so that its reply fits
// even if each has a Problem.
const MaxGroupsPerRequest = 1000

// LostGroups is the request of PlanGroups and RecoverGroups. A long plan is fetched in pages.
type LostGroups struct {
	// Gone are the nodes that a plan treats as removed, although they may not be yet.
	Gone []wire.NodeID
	// After is GroupPlans.Next of the previous page, or 0 for the first page.
	After wire.GroupID
	// Groups are those to recover. A plan ignores them.
	Groups []wire.GroupID `max:"groups"`
	// WithoutBackup takes the survivors' state even if the backup has more, or cannot be read.
	WithoutBackup bool
	// Disks are the nodes whose directories a plan treats as given up, although they are not yet.
	Disks []wire.NodeID `record:",optional"`
	// If KeepInPlace or KeepReplaced is set, RecoverGroups recovers nothing. It only has each node
	// set aside, in one folder, what a recovery of those groups passes over. The former are to go
	// on from a survivor, and the latter are not. The reply lists the groups for which that has
	// failed.
	KeepInPlace, KeepReplaced []wire.GroupID `max:"groups" record:",optional"`
	// From is where the backup is.
	From BackupLocation `record:",optional"`
}

// GroupPlans describes the recovery of many groups. A plan lists only the groups that have
// no quorum.
type GroupPlans struct {
	Groups []GroupRecovery `max:"groups"`
	// Next is where the next page of a plan begins, or 0 after the last.
	Next wire.GroupID
	// Unused keeps the positions of the fields below, which version 0.10 sends and expects.
	Unused bool
	// BackupError says why the backup cannot be read.
	BackupError string `cut:"text"`
	// OnlyInBackup are the keyspaces that the catalog has lost. Only the first page of a plan
	// has them.
	OnlyInBackup []GroupRecovery `max:"groups"`
	// Listed is the number of the backup's objects that the node has listed so far, if it has run
	// out of time for the listing (StillListing). BackupError is then no lasting failure, and the
	// client should repeat the request. Otherwise Listed is 0.
	Listed uint64 `record:",optional"`
}

// GroupWithoutQuorum is a data group that has lost its quorum. Survivors are the remaining nodes
// that have a replica of it.
type GroupWithoutQuorum struct {
	ID        wire.GroupID  `json:"group"`
	Keyspace  string        `json:"keyspace,omitzero" cut:"text"`
	Survivors []wire.NodeID `json:"replicas_left,omitzero"`
}
