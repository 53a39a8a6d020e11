package timeline

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

// A recovery may be told where the backup is (`cluster recover --from`). That can mean two things:
//
//   - The command's machine reaches the cluster's own location under another name.
//   - The survivors' settings are of no use. The backup was moved or begun while they were down, or
//     only a copy of it is left.
//
// The timelines that the command saw tell the two apart. A node never compares with a location that
// is missing something that the command saw.

// locate returns the settings with which to read the backup for a recovery. elsewhere is false if
// they are the cluster's own.
func (cr *Comparer) locate(
	ctx context.Context,
	own catalog.Backup,
	named ops.BackupLocation,
) (_ catalog.Backup, elsewhere bool, _ error) {
	if !named.IsNamed() {
		return own, false, nil
	}
	// The cluster's own location comes first, because a copy of it may be incomplete.
	if !own.IsZero() {
		if _, err := cr.findSeenTimeline(ctx, own, named.Timelines); err == nil {
			return own, false, nil
		}
	}

	// The command's file of credentials need not exist here.
	credentials := []string{""}
	if bucket.IsS3(named.URL) {
		credentials = slices.Compact([]string{named.Credentials, own.Credentials, ""})
	}
	var failure error
	for _, c := range credentials {
		b := catalog.Backup{To: named.URL, Endpoint: named.Endpoint, Region: named.Region, Credentials: c}
		timeline, err := cr.findSeenTimeline(ctx, b, named.Timelines)
		if err == nil {
			b.Timeline = timeline.String()
			return b, true, nil
		}
		failure = cmp.Or(failure, err)
	}
	return own, false, fmt.Errorf("node %d cannot read %s, and knows no other location of that backup: %w",
		cr.Host.NodeID(), named.URL, failure)
}

// findSeenTimeline checks that the location of b contains all that the command saw, and returns the
// timeline there that continues the survivors' history. It returns in time even if a directory
// hangs.
func (cr *Comparer) findSeenTimeline(
	ctx context.Context,
	b catalog.Backup,
	seen []ops.SeenTimeline,
) (wire.ClusterID, error) {
	ctx, cancel := context.WithTimeout(ctx, ReachTimeout)
	defer cancel()
	var timeline wire.ClusterID
	done := make(chan error, 1)
	go func() {
		done <- cr.Guard.Do(guard.NoGroup, local.PanicLabel, func() error {
			t, err := cr.Open(b)
			if err != nil {
				return err
			}
			defer t.Close()
			timeline, err = cr.chooseSeenTimeline(ctx, t, seen)
			return err
		})
	}()
	select {
	case err := <-done:
		return timeline, err
	case <-ctx.Done():
		return wire.ClusterID{}, errors.New("it does not answer in time")
	}
}

func (cr *Comparer) chooseSeenTimeline(
	ctx context.Context,
	t *local.Target,
	seen []ops.SeenTimeline,
) (none wire.ClusterID, _ error) {
	found, err := contents.FindTimelines(ctx, t.Bucket)
	if err != nil {
		return none, err
	}
	maps.DeleteFunc(found, func(id wire.ClusterID, _ contents.FoundTimeline) bool {
		return !slices.ContainsFunc(seen, func(l ops.SeenTimeline) bool { return l.ID == id.String() })
	})
	timelines, err := contents.DescribeTimelines(ctx, t.Bucket, found)
	if err != nil {
		return none, err
	}
	for _, theirs := range seen {
		if !slices.ContainsFunc(timelines, func(l contents.Timeline) bool { return hasAllOf(l, theirs) }) {
			return none, fmt.Errorf("the node sees less of timeline %s there than the command does", theirs.ID)
		}
	}

	// A copy contains the timeline to which this node uploaded. After a move, only the times can
	// tell.
	var followed contents.FoundTimeline
	for _, timeline := range found {
		wasJoined := slices.ContainsFunc(timeline.Series, func(series uint64) bool {
			return slices.Contains(cr.positions.JoinedSeries(), series)
		})
		if wasJoined && timeline.Began > followed.Began {
			followed = timeline
		}
	}
	if followed.Began != 0 {
		return followed.ID, nil
	}
	latest, isClear, err := contents.LatestOf(ctx, t.Bucket, timelines)
	if err == nil && !isClear {
		err = fmt.Errorf("none of its timelines is clearly the last of this cluster: %s",
			contents.FormatTimelines(timelines))
	}
	return latest, err
}

// hasAllOf reports whether l is the timeline that the command saw, and reaches at least as far.
func hasAllOf(l contents.Timeline, seen ops.SeenTimeline) bool {
	if l.ID != seen.ID {
		return false
	}
	return seen.Began == 0 || (l.Began.UnixMilli() == seen.Began && l.Last.UnixMilli() >= seen.Last)
}
