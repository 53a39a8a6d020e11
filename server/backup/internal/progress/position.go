package progress

import (
	"time"

	"flotilla"
	"flotilla/server/backup/internal/contents"
)

// Position says how far one group is backed up. A keyspace is stored as a base, which is a full
// copy, and the commands after it. Any other group is stored only as snapshots.
//
// A position is sent between nodes, so the order of its fields must not change.
type Position struct {
	Group flotilla.GroupID
	// Name is the name under which a keyspace is stored in the backup. It is empty for a group that
	// is not a keyspace.
	Name string `max:"name"`
	// Index is the last log index that is in the backup, and Revision the keyspace's
	// revision there.
	Index    flotilla.Index
	Revision int64
	// Shipped and BaseAt are times in Unix milliseconds. For a keyspace, Shipped is when the backup
	// reached Index, and BaseAt is the time of the newest base. For any other group, both are the
	// time of the last snapshot.
	Shipped, BaseAt int64
	// SinceBase is the size of the commands after the newest base.
	SinceBase int64
}

// SnapshotOlderThan reports whether the group's last snapshot is at least age old. It also reports
// true if the snapshot's time lies in the future, and so cannot be trusted.
//
// BaseAt and Shipped both hold the time of that snapshot. But BaseAt never decreases, so it stays
// in the future after a clock was ahead. Shipped is used then.
func (p Position) SnapshotOlderThan(age time.Duration) bool {
	last, now := p.BaseAt, time.Now().UnixMilli()
	if contents.IsFuture(last, now) {
		last = p.Shipped
	}
	return contents.IsFuture(last, now) || now-last >= age.Milliseconds()
}

// IsMissingBase reports whether the keyspace still needs its first base of the present series.
func (p Position) IsMissingBase() bool { return p.BaseAt == 0 }

// AppliedPoint records when a run of commands was applied. The run begins after the previous point
// and ends at Index. It was applied between the times First and Last, in Unix milliseconds, and
// left the keyspace at Revision.
type AppliedPoint struct {
	Index       flotilla.Index
	Revision    int64
	First, Last int64
}
