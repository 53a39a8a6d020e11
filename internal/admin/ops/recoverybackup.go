package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/raft/wire"
)

// CompareBackup is a function that compares the backup with the surviving replicas of groups that
// have lost their quorum. A recovery learns from it whether the backup has newer data. It changes
// nothing, and works while group 0 has no leader. An error means that the backup cannot be read.
type CompareBackup func(context.Context, []Remains) (BackupComparison, error)

// Remains describes the surviving data of a group without a quorum.
type Remains struct {
	Group    wire.GroupID
	Keyspace string
	// Source is the node with the most up-to-date replica, or NoNode if no replica is left.
	// LastTerm and Last are the term and index of that replica's last log entry, and Applied is its
	// applied index.
	Source        wire.NodeID
	LastTerm      wire.Term
	Last, Applied wire.Index
	// Revision is that replica's revision, if the group is a keyspace.
	Revision int64
}

// StillListing is the error of a node that could not list the backup's objects within the time of
// one request. The node goes on listing for some seconds, so the same request gets further when it
// is sent again. Location is where the backup is.
type StillListing struct {
	Node     wire.NodeID
	Location string
	// Objects counts the objects that the node has listed so far. It is never 0.
	Objects uint64
}

// Error describes the situation as a timeout, for a client that does not send the request again.
func (e *StillListing) Error() string {
	return fmt.Sprintf("node %d cannot read %s in time, and has listed %d objects", e.Node, e.Location, e.Objects)
}

// ListedSoFar returns the Objects of a StillListing, and 0 for any other error.
func ListedSoFar(err error) uint64 {
	if still, ok := errors.AsType[*StillListing](err); ok {
		return still.Objects
	}
	return 0
}

// BackupComparison is the result of CompareBackup.
type BackupComparison struct {
	Copies map[wire.GroupID]BackupCopy
	// ReplacedUpTo is for the groups whose copy is that of a successor. It has the last log entry
	// of the group itself that the successor's timeline has, or 0.
	ReplacedUpTo map[wire.GroupID]wire.Index
	// OnlyInBackup lists the keyspaces that the backup has, but the catalog has lost.
	OnlyInBackup []GroupRecovery
	// Elsewhere says that the location which was compared is not the one that the cluster ships to.
	Elsewhere bool
}

// BackupCopy describes the copy of one group that the backup holds.
type BackupCopy struct {
	// Ahead says that the copy has changes which the surviving replicas lack. Index is the last log
	// entry that the copy includes.
	Ahead bool       `json:"ahead"`
	Index wire.Index `json:"up_to"`
	// Revision is the highest revision that the keyspace has had, as far as the backup knows.
	Revision int64 `json:"revision,omitzero"`
	// Timeline identifies the timeline, one history of the cluster in the bucket, that has the
	// copy. Earlier says that the cluster has since begun another timeline.
	Timeline string `json:"life" cut:"text"`
	Earlier  bool   `json:"earlier_life,omitzero"`
	// Name and Group identify the keyspace in the backup. Group may differ from the cluster's group
	// of that name: restoring a keyspace gives it a new group, and the cluster may have lost the
	// record of that restore. Group is then the newer of the two.
	Name  string       `json:"keyspace,omitzero" cut:"text"`
	Group wire.GroupID `json:"group"`
	// Only says that the keyspace exists only in the backup: the cluster has none of that name.
	Only bool `json:"only_in_backup,omitzero"`
	// Time is when the copy's last change was made, in Unix milliseconds.
	Time int64 `json:"time_ms,omitzero"`
	// Doubt is empty, or names an object of the backup that cannot be read and may have later
	// changes. The copy then counts as Ahead.
	Doubt string `json:"doubt,omitzero" cut:"text"`
}

// Describe says in a sentence what the copy has, compared with the survivors that it is to replace.
func (c BackupCopy) Describe() string {
	until := time.UnixMilli(c.Time).UTC().Format(time.RFC3339)
	switch {
	case c.Doubt != "":
		return fmt.Sprintf("the backup may have later writes of keyspace %s in timeline %s, but part of it cannot be read: %s",
			c.Name, c.Timeline, c.Doubt)
	case !c.Ahead:
		return fmt.Sprintf("the backup has all that the survivors have of keyspace %s in timeline %s", c.Name, c.Timeline)
	case c.Name == "":
		return fmt.Sprintf("the backup has a later state of group %d in timeline %s, from %s, up to entry %d",
			c.Group, c.Timeline, until, c.Index)
	}
	return fmt.Sprintf("the backup has later writes of keyspace %s in timeline %s, up to revision %d of %s",
		c.Name, c.Timeline, c.Revision, until)
}

// CopyCommand returns the command, in backquotes, that restores the copy of a keyspace under
// another name. It gives the group, because a later keyspace of that timeline may have the same
// name.
func (c BackupCopy) CopyCommand() string {
	return fmt.Sprintf("`flotilla keyspace restore %[1]s --life %[2]s --group %[3]d --as %.32[1]s-backup-%[3]d`",
		c.Name, c.Timeline, c.Group)
}

// The commands with which a recovery uses the backup. The method Part of package server/backup
// binds their handlers.
//
// A timeline is one history of the cluster in the bucket. A recovery that loses changes can leave
// them behind in an earlier timeline. ReviewBackup finds such changes, and SettleBackup marks them
// as dealt with.
var (
	// ReviewBackup describes the backup's copy of one keyspace that has no quorum or does not
	// exist. If the request names no keyspace, it lists what recoveries of group 0 have lost. It
	// needs no leader of group 0.
	ReviewBackup = NewCommand[KeyspaceRequest, BackupReview](Op{
		Name:   "backup review",
		Action: "compare the backup",
		Rights: DataReaders,
		Retry:  Read,
		Audit:  Quiet,
		Traits: LongTimeout,
	})
	// SettleBackup records that some timelines need no more attention. The changes in them that a
	// recovery had lost are restored, or were reported to the operator.
	SettleBackup = NewCommand[Timelines, None](Op{
		Name:   "backup settle",
		Action: "close an earlier timeline of the backup",
		Rights: Admins,
		Retry:  Idempotent,
		Audit:  LogChange,
		Traits: LongTimeout,
	}).withSubject(timelinesText)
	// RestoreGroup replaces a group of the plain key-value store (package kv) that has lost its
	// quorum. The node reads the group's last snapshot from the backup, and makes the replacement
	// from it.
	RestoreGroup = NewCommand[SavedGroup, GroupRecovery](Op{
		Name:   "group restore",
		Action: "restore group",
		Rights: Admins,
		Retry:  Once,
		Audit:  LogChange,
		Traits: Untimed,
	}).withSubject(savedGroupText)
)

// SavedGroup names a group of kv to restore. If the backup is encrypted, FileKey opens the group's
// last snapshot and nothing else.
type SavedGroup struct {
	Group   wire.GroupID
	FileKey []byte
	// For is the state for which the restore was planned.
	For LostState `record:",optional"`
	// From is where the backup is.
	From BackupLocation `record:",optional"`
}

// Timelines is the request of SettleBackup. It has the ids of the timelines that need no more
// attention.
type Timelines struct {
	IDs []string
	// From is where the backup is.
	From BackupLocation `record:",optional"`
}

// BackupReview is the result of ReviewBackup.
type BackupReview struct {
	Keyspaces []BackupCopy `max:"groups"`
	// LaterCatalogs are the timelines that have a catalog with changes which the cluster may have
	// lost, oldest first.
	LaterCatalogs []string
	// Error says why the backup cannot be read.
	Error string `cut:"text"`
	// Listed is 0 unless the node has run out of time while listing the backup. Error is then the
	// text of a StillListing, and Listed is the number of objects listed so far.
	Listed uint64 `record:",optional"`
}

// Timelines returns the timelines that r names, sorted.
func (r *BackupReview) Timelines() []string {
	timelines := slices.Clone(r.LaterCatalogs)
	for _, k := range r.Keyspaces {
		timelines = append(timelines, k.Timeline)
	}
	slices.Sort(timelines)
	return slices.Compact(timelines)
}
