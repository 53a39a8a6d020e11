package progress

import (
	"maps"
	"slices"
	"sync"

	"flotilla"
	"flotilla/server/backup/internal/local"
)

const (
	// AppliedPointMillis is the longest time between the first and the last command of one
	// AppliedPoint. Points become longer only when they are thinned.
	AppliedPointMillis = 100
	// maxAppliedPoints bounds the number of applied points of a group. A long outage of the bucket
	// can reach that number, and neighbouring points are then joined (thinned).
	maxAppliedPoints = 1024
)

// tracker stores how far every group is shipped (its position), and what each local replica applied
// since then (its backlog). The shipper reads both in each round, its periodic pass over the groups
// that may have something to upload.
//
// Positions belong to one series, which is a run of the backup with one location and one set of
// keys. A series begins with a base, a full copy, of every keyspace.
//
// Invariants:
//   - Within a series, a position never moves backwards.
//   - A position covers only what was stored in the bucket. If it is outdated, commands are shipped
//     twice, which is harmless.
type tracker struct {
	mu sync.Mutex
	// ofSeries is the series to which the positions belong, or 0 while there is no backup.
	ofSeries  uint64
	positions map[flotilla.GroupID]Position
	// backlogs contains the pending groups, which are the ones that the next round checks.
	backlogs map[flotilla.GroupID]*backlog
	counts   trackerVersion
}

// trackerVersion tells Positions.Store whether the positions must be written to disk, and how soon.
type trackerVersion struct {
	// changes counts all changes of the positions.
	changes uint64
	// beginnings counts the changes that give a group its first position, or the first under
	// another name. These are written at once, because losing one in a crash would leave a gap in
	// the backup. Losing any other change only ships some commands twice.
	beginnings uint64
}

// backlog describes the commands that a replica applied after its group's position. A group is in
// one of these states:
//   - Idle: it has no backlog, and rounds skip it. Applied, MarkPending and TakeOver create one.
//   - Behind: appliedPoints lists unshipped commands, or the group may need a base or a snapshot.
//   - Caught up: a new position covered all applied points. The next command puts it behind again.
//
// A round that finds nothing to ship makes the group idle (MarkIdle).
type backlog struct {
	// since is when the oldest unshipped command was applied, or when the replica was found to need
	// a base.
	since         int64
	appliedPoints []AppliedPoint
	// caughtUp says that everything is shipped. since is then out of date, and the next applied
	// command sets it.
	caughtUp bool
	// isUploadingBase says that a base at baseIndex is being uploaded, and will become the
	// position. The log after that index must be kept meanwhile, so the group cannot become idle.
	isUploadingBase bool
	baseIndex       flotilla.Index
	// askedAt is when the leader last asked this replica to ship in its stead.
	askedAt int64
}

// Reset forgets everything, and begins a series.
func (t *tracker) Reset(series uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ofSeries = series
	t.positions = map[flotilla.GroupID]Position{}
	t.backlogs = map[flotilla.GroupID]*backlog{}
	t.counts.changes++
}

func (t *tracker) backlogLocked(g flotilla.GroupID, now int64) *backlog {
	if t.backlogs[g] == nil {
		t.backlogs[g] = &backlog{since: now}
	}
	return t.backlogs[g]
}

// MarkPending makes the next round check a group. If the group was never shipped, its lag counts
// from the time since at the latest.
func (t *tracker) MarkPending(g flotilla.GroupID, since int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	b := t.backlogLocked(g, since)
	if _, known := t.positions[g]; !known {
		b.since = min(b.since, since)
	}
}

// TakeOver makes this node ship a group although another node leads it. That lasts for
// local.FollowerCheckAfter, during which HasTakenOver is true.
func (t *tracker) TakeOver(g flotilla.GroupID, now int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.backlogLocked(g, now).askedAt = now
}

// HasTakenOver reports whether this node is to ship the group in its leader's stead.
func (t *tracker) HasTakenOver(g flotilla.GroupID, now int64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.backlogs[g] != nil && now-t.backlogs[g].askedAt <= local.FollowerCheckAfter.Milliseconds()
}

// Applied records that the local replica applied the commands up to index at the time now, and
// reached revision.
func (t *tracker) Applied(g flotilla.GroupID, index flotilla.Index, revision, now int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ofSeries == 0 || index <= t.positions[g].Index {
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
	t.mu.Lock()
	defer t.mu.Unlock()
	if series != t.ofSeries {
		return
	}

	for _, p := range positions {
		// The two parts of a position advance independently: how far the changes are shipped
		// (Index), and the newest base (BaseAt). Keep the newer of each.
		old, known := t.positions[p.Group]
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

		t.positions[p.Group] = p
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
	t.mu.Lock()
	defer t.mu.Unlock()
	if b := t.backlogs[g]; b != nil {
		appliedPoints = slices.Clone(b.appliedPoints)
	}
	p, known = t.positions[g]
	return p, known, appliedPoints
}

// Position returns the position of a group. since is when the backlog of its local replica began,
// or 0 if the group is not pending.
func (t *tracker) Position(g flotilla.GroupID) (p Position, known bool, since int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p, known = t.positions[g]
	if b := t.backlogs[g]; b != nil {
		since = b.since
	}
	return p, known, since
}

// PendingGroups returns the groups that may have something to ship.
func (t *tracker) PendingGroups() []flotilla.GroupID {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.backlogs))
}

// MarkIdle removes a group from the pending ones, unless it applied a command after index or a base
// is being uploaded.
func (t *tracker) MarkIdle(g flotilla.GroupID, index flotilla.Index) {
	t.mu.Lock()
	defer t.mu.Unlock()
	b := t.backlogs[g]
	if b == nil || b.isUploadingBase {
		return
	}
	if n := len(b.appliedPoints); n == 0 || b.appliedPoints[n-1].Index <= index {
		delete(t.backlogs, g)
	}
}

// Forget drops the positions of the groups for which gone returns true.
func (t *tracker) Forget(gone func(flotilla.GroupID) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.positions, func(g flotilla.GroupID, _ Position) bool { return gone(g) })
}

// SetUploadingBase records the start of the upload of a base at index, or its end if on is false.
func (t *tracker) SetUploadingBase(g flotilla.GroupID, index flotilla.Index, on bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b := t.backlogs[g]; b != nil {
		b.baseIndex, b.isUploadingBase = index, on
	}
}

// NeededAfter returns the index after which a group's log is not yet shipped, and so must be kept.
// It returns false if the position is unknown, or if the group is not a keyspace, since only the
// logs of keyspaces are shipped.
func (t *tracker) NeededAfter(g flotilla.GroupID) (flotilla.Index, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b := t.backlogs[g]; b != nil && b.isUploadingBase {
		return b.baseIndex, true
	}
	p, known := t.positions[g]
	return p.Index, known && p.Name != ""
}

// All returns the series and its positions.
func (t *tracker) All() (series uint64, positions []Position) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.ofSeries, slices.Collect(maps.Values(t.positions))
}

// version returns a value that changes when the positions do.
func (t *tracker) version() trackerVersion {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.counts
}
