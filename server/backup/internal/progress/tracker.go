package progress

import (
	"maps"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

const (
	// AppliedPointMillis is the longest time between the first and the last command of one
	// appliedPoint. Points become longer only when they are thinned out.
	AppliedPointMillis = 100
	// maxAppliedPoints bounds the number of applied points of a group. A long outage of the bucket
	// can reach that number, and neighbouring points are then joined (thinned).
	maxAppliedPoints = 1024
)

// Position says how far the backup of one group has come. It travels between nodes, so its fields
// keep their order.
type Position struct {
	Group flotilla.GroupID
	// Name is the name under which a keyspace is stored in the backup. It is empty for a group that
	// is not a keyspace.
	Name string `max:"name"`
	// Index is the last log index that is in the backup, and Revision the keyspace's
	// revision there.
	Index    flotilla.Index
	Revision int64
	// Shipped is when the backup reached Index, and BaseAt is the time of its newest base (full
	// copy). Both are in Unix milliseconds.
	Shipped, BaseAt int64
	// SinceBase is the size of the commands after that base.
	SinceBase int64
}

// AppliedPoint records when a run of commands was applied. The run begins after the previous point
// and ends at index. It was applied between the times first and last, in Unix milliseconds, and
// left the keyspace at revision.
type AppliedPoint struct {
	Index       flotilla.Index
	Revision    int64
	First, Last int64
}

// tracker is what one node knows of the backup's progress. A keyspace's backup consists of bases,
// which are full copies, and of the commands after them. Normally the keyspace's leader ships
// (uploads) these, in rounds. The tracker has two things for a group:
//
//   - Its position says how far it has been shipped. Every node has the positions of all groups.
//   - Its backlog says when the local replica has applied the commands beyond that position, as a
//     list of applied points. A group with a backlog is pending: the next round checks it.
//
// Every replica keeps its backlog until it learns that the commands are shipped. So any replica can
// continue the backup when it becomes the leader.
//
// Invariants:
//   - Within a series, a position only rises.
//   - A position covers only what was stored in the bucket. If it is outdated, commands are shipped
//     twice, which is harmless.
type tracker struct {
	Mu sync.Mutex
	// ofSeries identifies the present run of the backup, and comes from the backup's settings. It
	// is 0 while there is no backup. Positions of another series are ignored.
	ofSeries  uint64
	Positions map[flotilla.GroupID]Position
	// backlogs has the groups with a local replica that may have something to ship, and their
	// applied points, oldest first.
	backlogs map[flotilla.GroupID]*backlog
	counts   trackerVersion
}

// trackerVersion counts the changes of a tracker's positions. beginnings counts only those that
// give a group its first position, or the first under another name.
type trackerVersion struct{ changes, beginnings uint64 }

// backlog describes the commands that a replica has applied beyond its group's position.
type backlog struct {
	// since is when the oldest command that is not shipped was applied, or when the replica was
	// found to lack a base.
	since         int64
	appliedPoints []AppliedPoint
	// caughtUp says that everything has been shipped. since is then out of date, and the next
	// command that is applied sets it.
	caughtUp bool
	// pendingBase is the index of a base that is being uploaded and will become the position. It is
	// valid if hasPendingBase is set. The log after that index must be kept meanwhile.
	pendingBase    flotilla.Index
	hasPendingBase bool
	// askedAt is when the leader last asked this replica to ship in its location.
	askedAt int64
}

// Reset forgets everything, and begins a series.
func (t *tracker) Reset(series uint64) {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	t.ofSeries = series
	t.Positions = map[flotilla.GroupID]Position{}
	t.backlogs = map[flotilla.GroupID]*backlog{}
	t.counts.changes++
}

func (t *tracker) backlogLocked(g flotilla.GroupID, now int64) *backlog {
	if t.backlogs[g] == nil {
		t.backlogs[g] = &backlog{since: now}
	}
	return t.backlogs[g]
}

// MarkPending makes a group pending, so that the next round checks it. If nothing of the group has
// been shipped yet, its backup counts as lagging from the time since, or from earlier.
func (t *tracker) MarkPending(g flotilla.GroupID, since int64) {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	b := t.backlogLocked(g, since)
	if _, known := t.Positions[g]; !known {
		b.since = min(b.since, since)
	}
}

// TakeOver makes this node ship a group although another node leads it. That lasts for the duration
// followerCheckAfter, during which hasTakenOver is true.
func (t *tracker) TakeOver(g flotilla.GroupID, now int64) {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	t.backlogLocked(g, now).askedAt = now
}

func (t *tracker) HasTakenOver(g flotilla.GroupID, now int64) bool {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	return t.backlogs[g] != nil && now-t.backlogs[g].askedAt <= local.FollowerCheckAfter.Milliseconds()
}

// Applied records that the local replica has applied the commands up to index at the time now, and
// has reached revision.
func (t *tracker) Applied(g flotilla.GroupID, index flotilla.Index, revision, now int64) {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	if t.ofSeries == 0 || index <= t.Positions[g].Index {
		return
	}

	b := t.backlogLocked(g, now)
	if b.caughtUp {
		b.since, b.caughtUp = now, false
	}

	if n := len(b.appliedPoints); n > 0 {
		newest := &b.appliedPoints[n-1]
		if index <= newest.Index {
			return // The replica applies these commands again, after a restart.
		}
		if now-newest.First < AppliedPointMillis {
			// The newest point is recent, so extend it instead of beginning another.
			newest.Index, newest.Revision = index, revision
			newest.Last = max(now, newest.Last)
			return
		}
	}
	if len(b.appliedPoints) == maxAppliedPoints {
		b.appliedPoints = thinned(b.appliedPoints)
	}
	b.appliedPoints = append(b.appliedPoints, AppliedPoint{index, revision, now, now})
}

// thinned joins neighbouring applied points until about half are left. It prefers short points, so
// that the results cover similar lengths of time.
func thinned(appliedPoints []AppliedPoint) []AppliedPoint {
	// longest is the longest time that a joined point may cover. It divides the whole time into
	// maxAppliedPoints/4 = 256 parts. Any two neighbours in the result cover more than one part
	// together, or they would have been joined. So at most about 512 points are left.
	longest := (appliedPoints[len(appliedPoints)-1].Last - appliedPoints[0].First) / (maxAppliedPoints / 4)
	kept := appliedPoints[:1]
	for _, point := range appliedPoints[1:] {
		if last := &kept[len(kept)-1]; point.Last-last.First <= longest || longest <= 0 {
			point.First = last.First
			*last = point
		} else {
			kept = append(kept, point)
		}
	}
	return kept
}

// Merge updates the known positions with those that are further ahead. It does nothing if series is
// not the present one.
func (t *tracker) Merge(series uint64, positions []Position) {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	if series != t.ofSeries {
		return
	}

	for _, p := range positions {
		// A position has two parts that advance independently: how far the changes are shipped
		// (Index), and the newest base (BaseAt). Keep the newer of each.
		old, known := t.Positions[p.Group]
		if known && p.Index <= old.Index && p.BaseAt <= old.BaseAt {
			continue
		}
		if known && p.Index < old.Index {
			p.Index = old.Index
			p.Revision = old.Revision
			p.Shipped = old.Shipped
		}
		if known && p.BaseAt < old.BaseAt {
			p.Name = old.Name
			p.BaseAt = old.BaseAt
			p.SinceBase = old.SinceBase
		}

		t.Positions[p.Group] = p
		t.counts.changes++
		if !known || p.Name != old.Name {
			t.counts.beginnings++
		}
		if b := t.backlogs[p.Group]; b != nil {
			b.dropShipped(p)
		}
	}
}

// dropShipped removes the commands up to the position p from the backlog.
func (b *backlog) dropShipped(p Position) {
	b.appliedPoints = slices.DeleteFunc(b.appliedPoints, func(point AppliedPoint) bool {
		return point.Index <= p.Index
	})
	if len(b.appliedPoints) > 0 {
		b.since = b.appliedPoints[0].First
	}
	b.caughtUp = len(b.appliedPoints) == 0 && !p.IsMissingBase()
}

// PositionAndPoints returns the position and the applied points of a group.
func (t *tracker) PositionAndPoints(g flotilla.GroupID) (p Position, known bool, appliedPoints []AppliedPoint) {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	if b := t.backlogs[g]; b != nil {
		appliedPoints = slices.Clone(b.appliedPoints)
	}
	p, known = t.Positions[g]
	return p, known, appliedPoints
}

// Position returns the position of a group. since is the time from which its local replica has had
// something to ship, or 0 if the group is not pending.
func (t *tracker) Position(g flotilla.GroupID) (p Position, known bool, since int64) {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	p, known = t.Positions[g]
	if b := t.backlogs[g]; b != nil {
		since = b.since
	}
	return p, known, since
}

// PendingGroups returns the groups that may have something to ship.
func (t *tracker) PendingGroups() []flotilla.GroupID {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	return slices.Collect(maps.Keys(t.backlogs))
}

// MarkIdle removes a group from the pending ones, unless it has applied a command after index or a
// base is being uploaded.
func (t *tracker) MarkIdle(g flotilla.GroupID, index flotilla.Index) {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	b := t.backlogs[g]
	if b == nil || b.hasPendingBase {
		return
	}
	if n := len(b.appliedPoints); n == 0 || b.appliedPoints[n-1].Index <= index {
		delete(t.backlogs, g)
	}
}

// Forget drops the positions of the groups for which gone returns true.
func (t *tracker) Forget(gone func(flotilla.GroupID) bool) {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	maps.DeleteFunc(t.Positions, func(g flotilla.GroupID, _ Position) bool { return gone(g) })
}

// SetPendingBase records that the upload of a base at index has begun, or, if on is false, that it
// has ended.
func (t *tracker) SetPendingBase(g flotilla.GroupID, index flotilla.Index, on bool) {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	if b := t.backlogs[g]; b != nil {
		b.pendingBase, b.hasPendingBase = index, on
	}
}

// NeededAfter returns the index after which the log of a group has yet to be shipped, and so must
// be kept. It returns false if the position is not known. It also does so for a group that is not a
// keyspace, because the log of such a group is never shipped.
func (t *tracker) NeededAfter(g flotilla.GroupID) (flotilla.Index, bool) {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	if b := t.backlogs[g]; b != nil && b.hasPendingBase {
		return b.pendingBase, true
	}
	p, known := t.Positions[g]
	return p.Index, known && p.Name != ""
}

// All returns the series and its positions.
func (t *tracker) All() (series uint64, positions []Position) {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	return t.ofSeries, slices.Collect(maps.Values(t.Positions))
}

// Version returns a value that changes when the positions do.
func (t *tracker) Version() trackerVersion {
	t.Mu.Lock()
	defer t.Mu.Unlock()
	return t.counts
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
