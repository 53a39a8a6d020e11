package timeline

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// When an operator moves the backup, the old data stays at the former location. It may include
// writes that the cluster lost, and the operator must still be warned of them. Some may be known
// already. Others may have been lost unnoticed while that location was down.
//
// The cluster keeps its list of such writes, the record of missing writes, at the present location
// (see missingwrites.go). To complete that record, the leader of group 0 visits each former
// location once (DESIGN.md#writes-left-behind):
//
//  1. It compares the timelines there with the cluster, including the one that the backup left.
//  2. It leaves a note there that says where the backup moved (see movednote.go).
//  3. It adds the missing writes and the progress of the visit to the record.
//
// A backup is often moved because its location is gone, so status does not warn of a failed visit.
// The visit is repeated at growing intervals for the retention period, but at least for
// local.DefaultKeep.

// FormerLocations visits and reports the locations that the backup left.
type FormerLocations struct {
	*local.Node
	heartbeats    *Heartbeats
	missingWrites *MissingWrites
	search        *lossSearch
}

// runVisits makes the visits that are due, until the node stops. It holds no lock while it reads a
// former location, which may hang.
func (l *FormerLocations) runVisits() {
	lastTry := map[uint64]time.Time{} // by the series of the former location
	for syncutil.Sleep(l.Ctx, contents.ShipInterval) == nil {
		locations := local.LocationsOf(l.Host.View())
		present := locations[len(locations)-1]
		// Begin with the newest former location. The record that is stored there says which of the
		// older locations were already visited.
		for i, former := range slices.Backward(locations[:len(locations)-1]) {
			record := l.missingWrites.shownRecordOf(present)
			if record == nil {
				break
			}
			v := record.visitOf(former.Series)
			// If the backup returned to this location later, the timelines there were compared
			// then.
			hasReturned := slices.ContainsFunc(locations[i+1:], func(b catalog.Backup) bool {
				return contents.IsAt(b, former.To, former.Endpoint)
			})
			if v.Ended || hasReturned || !isVisitDue(v, lastTry[v.Series]) {
				continue
			}
			l.tryVisit(v, former, locations[i+1], present)
			lastTry[v.Series] = time.Now()
		}
	}
}

func isVisitDue(v records.Visit, lastTry time.Time) bool {
	pause := LeftBehindInterval
	if v.FailingSince != 0 {
		pause = pauseAfter(time.Since(contents.TimeAt(v.FailingSince)))
	}
	return time.Since(lastTry) >= pause
}

// tryVisit makes one attempt at the remaining steps of v. The backup moved from the location former
// to next, and is now at present.
func (l *FormerLocations) tryVisit(v records.Visit, former, next, present catalog.Backup) {
	ctx, cancel := l.WhileFollowed(l.Ctx, present)
	defer cancel()
	found, err := l.compareAndLeaveNote(ctx, v, former, next)
	if ctx.Err() != nil {
		return
	}
	v = l.updateVisit(v, err, present)

	l.missingWrites.editIfLeading(ctx, present, func(record *missingWritesRecord) {
		if found != nil {
			record.takeOver(*found, former)
			v.Compared = true
		}
		record.setVisit(v)
	})
}

// compareAndLeaveNote does steps 1 and 2 at the location former. found holds the missing writes
// there, even if the note then failed. It is nil if the comparison failed, or was made earlier.
func (l *FormerLocations) compareAndLeaveNote(
	ctx context.Context,
	v records.Visit,
	former, next catalog.Backup,
) (found *missingWritesRecord, _ error) {
	// If the location hangs, ReadTimelines returns while visit still runs. So the result is atomic.
	var result atomic.Pointer[missingWritesRecord]
	visit := func(ctx context.Context, t *local.Target, timelines map[wire.ClusterID]contents.FoundTimeline) error {
		if !v.Compared {
			record, err := l.compareFormerLocation(ctx, t, timelines[t.TimelineID])
			if err != nil {
				return err
			}
			result.Store(&record)
		}
		return l.leaveNote(ctx, t, next)
	}
	err := l.ReadTimelines(ctx, former, ReachTimeout, visit)
	return result.Load(), err
}

// updateVisit returns v after an attempt that ended with err. It decides whether to try again.
func (l *FormerLocations) updateVisit(v records.Visit, err error, present catalog.Backup) records.Visit {
	switch {
	case err == nil:
		v.Ended = true
	case errors.Is(err, errOtherCluster):
		// Give up on another cluster's folder. A retry would write to the folder if that cluster
		// happened to be down.
		v.Ended = true
	case v.FailingSince == 0:
		v.FailingSince = time.Now().UnixMilli()
		l.Log.Warn("the backup's former location cannot be used, and is tried again later", "error", err)
	default:
		giveUpAfter := max(time.Duration(present.KeepSeconds)*time.Second, local.DefaultKeep)
		v.Ended = time.Since(contents.TimeAt(v.FailingSince)) > giveUpAfter
	}
	return v
}

// compareFormerLocation returns the missing writes at the former location t. These are the ones
// that were recorded there, and the ones in left, the cluster's last timeline at that location.
func (l *FormerLocations) compareFormerLocation(
	ctx context.Context,
	t *local.Target,
	left contents.FoundTimeline,
) (missingWritesRecord, error) {
	_, record, err := l.search.loadMissingWrites(ctx, t)
	if err != nil {
		return record, err
	}
	left.ID = t.TimelineID // The objects that announce the timeline may be lost.
	entries, err := l.search.listEnds(ctx, t, left)
	if err != nil {
		return record, err
	}
	record.add(entries...)
	err = l.search.judgeUndecided(ctx, t, &record)
	return record, err
}
