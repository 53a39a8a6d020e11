package timeline

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

// lossSearch finds the writes in earlier timelines that the cluster lost. It keeps no results.
type lossSearch struct {
	*local.Node
	registry *Registry
}

// loadMissingWrites returns the record that is stored in the present timeline. next is that record
// plus the entries of each earlier timeline that it does not cover yet.
func (s *lossSearch) loadMissingWrites(
	ctx context.Context,
	t *local.Target,
) (stored, next missingWritesRecord, _ error) {
	found, err := contents.FindTimelines(ctx, t.Bucket)
	if err != nil {
		return stored, next, err
	}
	stored, exists, err := readMissingWritesRecord(ctx, t.Bucket, t.TimelineID)
	if err != nil {
		return stored, next, err
	}

	own := found[t.TimelineID]
	if own.Began == 0 {
		// The timeline is not announced yet, or the announcement is lost.
		began := s.registry.timeForSeries(ctx, t, found)
		own = contents.FoundTimeline{ID: t.TimelineID, Cluster: s.Cluster(), Began: began}
	}
	if len(found) == 0 && t.Settings.Timeline != "" {
		return stored, next, fmt.Errorf("%s holds no backup of this cluster", t.Settings.To)
	}
	since := time.Now().Add(-max(t.Keep(), local.DefaultKeep)).UnixMilli()
	retrying := contents.RetryingBucket{Bucket: t.Bucket}
	timelines, err := contents.FindLineage(ctx, retrying, found, own, s.Host.View().Identity.ClusterName, since)
	if err != nil {
		return stored, next, err
	}
	// The ids show the timelines before a recovery even if a clock was wrong.
	earlier := slices.Concat(timelines[1:], contents.EarlierTimelines(found, t.TimelineID))
	// While the right disks were away, the nodes may have run as another cluster with the same id.
	var interludes []wire.ClusterID
	byStart := func(a, b contents.FoundTimeline) int { return cmp.Compare(a.Began, b.Began) }
	for _, timeline := range slices.SortedFunc(maps.Values(found), byStart) {
		if timeline.Cluster == s.Cluster() && timeline.ID != own.ID && timeline.Began > own.Began {
			interludes = append(interludes, timeline.ID)
		}
	}

	next = stored.clone()
	if !exists {
		next, err = s.inheritMissingWrites(ctx, t, earlier)
		if err != nil {
			return stored, next, err
		}
	}
	if err := s.addLostMoves(ctx, t.Bucket, own, &next); err != nil {
		return stored, next, err
	}
	for _, id := range slices.Concat(earlier, interludes) {
		if slices.Contains(next.Covered, id) {
			continue
		}
		if err := s.addLostMoves(ctx, t.Bucket, found[id], &next); err != nil {
			return stored, next, err
		}
		entries, err := s.listEnds(ctx, t, found[id])
		if err != nil {
			return stored, next, err
		}
		next.Covered = append(next.Covered, id)
		next.add(entries...)
	}
	return stored, next, nil
}

// inheritMissingWrites returns the record of the newest earlier timeline that contains one. It
// marks the entries to be judged again, because the cluster may have got the writes back, as when
// the right disks return.
func (s *lossSearch) inheritMissingWrites(
	ctx context.Context,
	t *local.Target,
	earlier []wire.ClusterID,
) (missingWritesRecord, error) {
	for _, id := range earlier {
		record, exists, err := readMissingWritesRecord(ctx, t.Bucket, id)
		if err != nil {
			return record, err
		} else if !exists {
			continue
		}
		for i := range record.Entries {
			e := &record.Entries[i]
			e.Undecided = e.Undecided || (!e.IsOfWholeTimeline() && e.Location == "")
		}
		record.Kept = nil
		return record, nil
	}
	return missingWritesRecord{}, nil
}
