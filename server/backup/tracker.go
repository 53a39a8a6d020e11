package backup

import (
	"maps"
	"slices"
	"sort"
	"sync"

	"flotilla"
	"flotilla/internal/format/mvccwire"
)

const (
	// appliedPointMillis is the longest time between the first and the last command of one
	// appliedPoint. Points become longer only when they are thinned out.
	appliedPointMillis = 100
	// maxAppliedPoints bounds the number of applied points of a group. A long outage of the bucket
	// can reach that number, and neighbouring points are then joined (thinned).
	maxAppliedPoints = 1024
)

// position says how far the backup of one group has come. It travels between nodes, so its fields
// keep their order.
type position struct {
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

// appliedPoint records when a run of commands was applied. The run begins after the previous point
// and ends at index. It was applied between the times first and last, in Unix milliseconds, and
// left the keyspace at revision.
type appliedPoint struct {
	index       flotilla.Index
	revision    int64
	first, last int64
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
	mu sync.Mutex
	// ofSeries identifies the present run of the backup, and comes from the backup's settings. It is
	// 0 while there is no backup. Positions of another series are ignored.
	ofSeries  uint64
	positions map[flotilla.GroupID]position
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
	appliedPoints []appliedPoint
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

// reset forgets everything, and begins a series.
func (t *tracker) reset(series uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ofSeries = series
	t.positions = map[flotilla.GroupID]position{}
	t.backlogs = map[flotilla.GroupID]*backlog{}
	t.counts.changes++
}

func (t *tracker) backlogLocked(g flotilla.GroupID, now int64) *backlog {
	if t.backlogs[g] == nil {
		t.backlogs[g] = &backlog{since: now}
	}
	return t.backlogs[g]
}

// markPending makes a group pending, so that the next round checks it. If nothing of the group has
// been shipped yet, its backup counts as lagging from the time since, or from earlier.
func (t *tracker) markPending(g flotilla.GroupID, since int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	b := t.backlogLocked(g, since)
	if _, known := t.positions[g]; !known {
		b.since = min(b.since, since)
	}
}

// takeOver makes this node ship a group although another node leads it. That lasts for the duration
// followerCheckAfter, during which hasTakenOver is true.
func (t *tracker) takeOver(g flotilla.GroupID, now int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.backlogLocked(g, now).askedAt = now
}

func (t *tracker) hasTakenOver(g flotilla.GroupID, now int64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.backlogs[g] != nil && now-t.backlogs[g].askedAt <= followerCheckAfter.Milliseconds()
}

// applied records that the local replica has applied the commands up to index at the time now, and
// has reached revision.
func (t *tracker) applied(g flotilla.GroupID, index flotilla.Index, revision, now int64) {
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
		if index <= newest.index {
			return // The replica applies these commands again, after a restart.
		}
		if now-newest.first < appliedPointMillis {
			// The newest point is recent, so extend it instead of beginning another.
			newest.index, newest.revision = index, revision
			newest.last = max(now, newest.last)
			return
		}
	}
	if len(b.appliedPoints) == maxAppliedPoints {
		b.appliedPoints = thinned(b.appliedPoints)
	}
	b.appliedPoints = append(b.appliedPoints, appliedPoint{index, revision, now, now})
}

// thinned joins neighbouring applied points until about half are left. It prefers short points, so
// that the results cover similar lengths of time.
func thinned(appliedPoints []appliedPoint) []appliedPoint {
	// longest is the longest time that a joined point may cover. It divides the whole time into
	// maxAppliedPoints/4 = 256 parts. Any two neighbours in the result cover more than one part
	// together, or they would have been joined. So at most about 512 points are left.
	longest := (appliedPoints[len(appliedPoints)-1].last - appliedPoints[0].first) / (maxAppliedPoints / 4)
	kept := appliedPoints[:1]
	for _, point := range appliedPoints[1:] {
		if last := &kept[len(kept)-1]; point.last-last.first <= longest || longest <= 0 {
			point.first = last.first
			*last = point
		} else {
			kept = append(kept, point)
		}
	}
	return kept
}

// timeOf returns the time of a command: when its leader proposed it, or when the local replica
// applied it if that is earlier. The local time matters if the leader's clock was ahead, or if the
// leader did not know of the backup yet and gave the command no time.
func timeOf(c flotilla.Command, appliedPoints []appliedPoint, now int64) int64 {
	i := sort.Search(len(appliedPoints), func(i int) bool {
		return appliedPoints[i].index >= c.Index
	})
	if i < len(appliedPoints) {
		now = appliedPoints[i].last
	}
	if proposedAt, found := mvccwire.ReadTime(c.Data); found {
		return min(proposedAt, now)
	}
	return now
}

// merge updates the known positions with those that are further ahead. It does nothing if series is
// not the present one.
func (t *tracker) merge(series uint64, positions []position) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if series != t.ofSeries {
		return
	}

	for _, p := range positions {
		// A position has two parts that advance independently: how far the changes are shipped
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
func (b *backlog) dropShipped(p position) {
	b.appliedPoints = slices.DeleteFunc(b.appliedPoints, func(point appliedPoint) bool {
		return point.index <= p.Index
	})
	if len(b.appliedPoints) > 0 {
		b.since = b.appliedPoints[0].first
	}
	b.caughtUp = len(b.appliedPoints) == 0 && !p.isMissingBase()
}

// positionAndPoints returns the position and the applied points of a group.
func (t *tracker) positionAndPoints(g flotilla.GroupID) (p position, known bool, appliedPoints []appliedPoint) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b := t.backlogs[g]; b != nil {
		appliedPoints = slices.Clone(b.appliedPoints)
	}
	p, known = t.positions[g]
	return p, known, appliedPoints
}

// position returns the position of a group. since is the time from which its local replica has had
// something to ship, or 0 if the group is not pending.
func (t *tracker) position(g flotilla.GroupID) (p position, known bool, since int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p, known = t.positions[g]
	if b := t.backlogs[g]; b != nil {
		since = b.since
	}
	return p, known, since
}

// pendingGroups returns the groups that may have something to ship.
func (t *tracker) pendingGroups() []flotilla.GroupID {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.backlogs))
}

// markIdle removes a group from the pending ones, unless it has applied a command after index or a
// base is being uploaded.
func (t *tracker) markIdle(g flotilla.GroupID, index flotilla.Index) {
	t.mu.Lock()
	defer t.mu.Unlock()
	b := t.backlogs[g]
	if b == nil || b.hasPendingBase {
		return
	}
	if n := len(b.appliedPoints); n == 0 || b.appliedPoints[n-1].index <= index {
		delete(t.backlogs, g)
	}
}

// forget drops the positions of the groups for which gone returns true.
func (t *tracker) forget(gone func(flotilla.GroupID) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.positions, func(g flotilla.GroupID, _ position) bool { return gone(g) })
}

// setPendingBase records that the upload of a base at index has begun, or, if on is false, that it
// has ended.
func (t *tracker) setPendingBase(g flotilla.GroupID, index flotilla.Index, on bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b := t.backlogs[g]; b != nil {
		b.pendingBase, b.hasPendingBase = index, on
	}
}

// neededAfter returns the index after which the log of a group has yet to be shipped, and so must
// be kept. It returns false if the position is not known. It also does so for a group that is not a
// keyspace, because the log of such a group is never shipped.
func (t *tracker) neededAfter(g flotilla.GroupID) (flotilla.Index, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b := t.backlogs[g]; b != nil && b.hasPendingBase {
		return b.pendingBase, true
	}
	p, known := t.positions[g]
	return p.Index, known && p.Name != ""
}

// all returns the series and its positions.
func (t *tracker) all() (series uint64, positions []position) {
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
