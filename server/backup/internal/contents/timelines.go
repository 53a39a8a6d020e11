package contents

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

const (
	// maxNameBytes bounds what is read of a cluster's name.
	maxNameBytes = 1024
	// handOverTime is how long the nodes of a cluster may continue to write to a timeline after it
	// began the next one.
	handOverTime = 2 * ShipInterval
)

// LatestTimeline is a special value of Source.Timeline. It selects the timeline that began last,
// among those that have any data.
const LatestTimeline = "latest"

// Timeline is one history of a cluster, with a folder of its own in the backup.
//
// A cluster that is bootstrapped again with the same settings and CA keeps its id. So does one
// whose disks are all reverted to older copies. Its new data does not continue the old backup, so
// it begins another timeline. One bucket can thus hold several timelines of a cluster, and the
// timelines of several clusters. A restore must choose exactly one. This file lists the timelines
// (FindTimelines), and picks the one that the operator's Source selects (ChooseTimeline).
type Timeline struct {
	// ID and Cluster are in hexadecimal. A cluster's first timeline at a location has the cluster's
	// id as its ID.
	ID      string `json:"life"`
	Cluster string `json:"cluster_id"`
	Name    string `json:"name"`
	// Began is when the timeline's backup was configured. Last is roughly when the backup was last
	// written to. Both are zero if the bucket contains no object that shows a time.
	Began time.Time `json:"began,omitzero"`
	Last  time.Time `json:"last,omitzero"`

	// setBack is how much later than Began the timeline stands among the others (see
	// timeForSeries).
	setBack time.Duration
}

// sortTime returns the time by which the timeline is put in order.
func (l Timeline) sortTime() time.Time { return l.Began.Add(l.setBack) }

// FoundTimeline is a timeline as the listings of the bucket show it. Two kinds of object announce a
// timeline, and either is enough to find it:
//
//   - Its marker is an object in records.ClustersFolder that is named by the timeline's id. A
//     timeline that has only a marker is taken to have the id of its cluster.
//   - Its series entries are in records.TimelinesFolder, and give the ids of both the timeline and
//     the cluster.
//
// Both kinds hold the cluster's name.
type FoundTimeline struct {
	ID, Cluster wire.ClusterID
	// nameObject is an object that holds the cluster's name. HasMarker says that the timeline has
	// its object in records.ClustersFolder.
	nameObject bucket.Object
	HasMarker  bool
	// Series holds the numbers from the timeline's series entries.
	Series []uint64
	// Began is the time of the earliest series entry, or 0 if there is none.
	Began int64
	// Latest is the series entry with the latest time, or zero.
	Latest records.SeriesEntry
}

// FindTimelines lists the timelines in a bucket, by id.
func FindTimelines(ctx context.Context, b bucket.Bucket) (map[wire.ClusterID]FoundTimeline, error) {
	timelines := map[wire.ClusterID]FoundTimeline{}
	for _, folder := range []string{records.ClustersFolder, records.TimelinesFolder} {
		for o, err := range b.List(ctx, folder) {
			if err != nil {
				return nil, err
			}
			if id, ok := records.ParseID(strings.TrimPrefix(o.Key, records.ClustersFolder)); ok {
				timelines[id] = FoundTimeline{
					ID:         id,
					Cluster:    id,
					nameObject: o,
					HasMarker:  true,
				}
			} else if e, ok := records.ParseSeriesEntry(o.Key); ok {
				l := timelines[e.Timeline]
				if e.Time >= l.Latest.Time {
					l.Latest = e
				}
				timelines[e.Timeline] = FoundTimeline{
					ID:         e.Timeline,
					Cluster:    e.Cluster,
					nameObject: o,
					HasMarker:  l.HasMarker,
					Series:     append(l.Series, e.Series),
					// Keep the earlier time. l.Began is 0 at the first entry
					Began:  min(cmp.Or(l.Began, e.Time), e.Time),
					Latest: l.Latest,
				}
			}
		}
	}
	return timelines, nil
}

// HasHistory reports whether the folder of the timeline id contains any backed-up data.
func HasHistory(ctx context.Context, b bucket.Bucket, id wire.ClusterID) (bool, error) {
	folders := []string{records.GroupsFolder(id), records.PacksFolder(id), records.KeyspacesFolder(id, "")}
	for _, folder := range folders {
		// The first result of the listing decides.
		for _, err := range b.List(ctx, folder) {
			return err == nil, err
		}
	}
	return false, nil
}

// Timelines returns the timelines of all clusters that have a backup at a location, oldest first.
func Timelines(ctx context.Context, at bucket.Location) ([]Timeline, error) {
	b, err := bucket.Open(at, nil)
	if err != nil {
		return nil, err
	}
	defer b.Close()
	found, err := FindTimelines(ctx, b)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", at.URL, err)
	}
	return DescribeTimelines(ctx, b, found)
}

// DescribeTimelines reads the name and the times of each found timeline, and returns the timelines
// oldest first.
func DescribeTimelines(
	ctx context.Context,
	b bucket.Bucket,
	found map[wire.ClusterID]FoundTimeline,
) (timelines []Timeline, _ error) {
	for _, f := range found {
		l := Timeline{ID: f.ID.String(), Cluster: f.Cluster.String(), Name: f.Name(ctx, b)}
		times, err := f.Times(ctx, b)
		if err != nil {
			return nil, err
		}
		if len(times) > 0 {
			l.Began, l.Last = TimeAt(slices.Min(times)), TimeAt(slices.Max(times))
		}
		if f.Began != 0 {
			l.setBack = TimeAt(f.Began).Sub(l.Began)
		}
		timelines = append(timelines, l)
	}
	slices.SortFunc(timelines, func(a, b Timeline) int {
		return cmp.Or(a.sortTime().Compare(b.sortTime()), cmp.Compare(a.ID, b.ID))
	})
	return timelines, nil
}

// Name returns the cluster's name, or "unknown" if it cannot be read. The name is only shown to the
// operator, so a failure is no error.
func (f *FoundTimeline) Name(ctx context.Context, b bucket.Bucket) string {
	if f.nameObject.Size > 0 {
		if name, err := Fetch(ctx, b, f.nameObject.Key, 0, min(f.nameObject.Size, maxNameBytes)); err == nil {
			return string(name)
		}
	}
	return "unknown"
}

// Times returns the times that the names of a timeline's objects contain, in no order. It leaves
// out the folders of the keyspaces, whose listing takes long.
func (f *FoundTimeline) Times(ctx context.Context, b bucket.Bucket) (times []int64, _ error) {
	if f.Began != 0 {
		times = append(times, f.Began)
	}
	sorted := ReadSortedUpTo(ctx, b, f.ID).Sorted
	if sorted > f.Began {
		times = append(times, sorted)
	}
	packs, err := ListPacksFrom(ctx, b, f.ID, sorted)
	if err != nil {
		return nil, err
	}
	for _, o := range packs {
		createdAt, _ := records.PackTime(o.Key)
		times = append(times, createdAt)
	}

	for _, folder := range []string{records.GroupsFolder(f.ID), records.WatermarksFolder(f.ID)} {
		for o, err := range b.List(ctx, folder) {
			if err != nil {
				return nil, fmt.Errorf("list %s: %w", folder, err)
			}
			if e, ok := records.ParseKey(f.ID, o.Key); ok {
				times = append(times, e.Last)
			} else if createdAt, ok := records.PackTime(o.Key); ok {
				times = append(times, createdAt)
			}
		}
	}
	return times, nil
}

// ChooseTimeline returns the one timeline that s selects. If there is none or several, the error
// wraps ErrNoMoment and lists the candidates. It never guesses, because a restore from the wrong
// timeline would succeed, but with the wrong data.
func ChooseTimeline(ctx context.Context, b bucket.Bucket, s Source) (FoundTimeline, error) {
	all, err := FindTimelines(ctx, b)
	if err != nil {
		return FoundTimeline{}, fmt.Errorf("read %s: %w", s.URL, err)
	}

	// If the operator gave a whole id and not only a prefix, the timeline can be found even if its
	// marker and its series entries are lost. So if that id is not in all, look into the timeline's
	// folder.
	if id, isFullID := records.ParseID(cmp.Or(s.Timeline, s.Cluster)); isFullID && all[id].ID != id {
		if has, err := HasHistory(ctx, b, id); err != nil {
			return FoundTimeline{}, fmt.Errorf("read %s: %w", s.URL, err)
		} else if has {
			all[id] = FoundTimeline{ID: id, Cluster: id}
		}
	}
	if len(all) == 0 {
		return FoundTimeline{}, fmt.Errorf(
			"%w: %s has no backup; if it has a folder of 32 digits, give those with --life",
			ErrNoMoment,
			s.URL,
		)
	}

	fitting := maps.Clone(all)
	maps.DeleteFunc(fitting, func(_ wire.ClusterID, l FoundTimeline) bool { return !l.fits(s) })
	if len(fitting) == 1 {
		return slices.Collect(maps.Values(fitting))[0], nil
	}

	// No timeline fits, or several do. If LatestTimeline cannot choose among them, the error lists
	// the candidates.
	offered := fitting
	problem := "several clusters, or several timelines of one"
	if len(fitting) == 0 {
		offered, problem = all, "no such cluster or timeline"
	}

	timelines, err := DescribeTimelines(ctx, b, offered)
	if err != nil {
		return FoundTimeline{}, err
	}
	if s.Timeline == LatestTimeline && len(fitting) > 0 {
		if id, found, err := LatestOf(ctx, b, timelines); found || err != nil {
			return fitting[id], err
		}
	}

	return FoundTimeline{}, fmt.Errorf("%w: %s has %s; choose one with --life: %s",
		ErrNoMoment, s.URL, problem, FormatTimelines(timelines))
}

// fits reports whether both s.Cluster and s.Timeline match the timeline. They are prefixes of ids,
// so an empty one matches all. s.Cluster may match the cluster's id or the timeline's.
func (f *FoundTimeline) fits(s Source) bool {
	hasPrefix := func(id wire.ClusterID, prefix string) bool {
		return strings.HasPrefix(id.String(), strings.ToLower(prefix))
	}
	clusterFits := hasPrefix(f.Cluster, s.Cluster) || hasPrefix(f.ID, s.Cluster)
	timelineFits := s.Timeline == LatestTimeline || hasPrefix(f.ID, s.Timeline)
	return clusterFits && timelineFits
}

// FormatTimelines lists the id, the name and the period of each timeline, for an error message.
func FormatTimelines(timelines []Timeline) string {
	var offers []string
	for _, l := range timelines {
		began, last := l.Began.Format(time.RFC3339), l.Last.Format(time.RFC3339)
		offers = append(offers, fmt.Sprintf("%s (%q, %s to %s)", l.ID, l.Name, began, last))
	}
	return strings.Join(offers, ", ")
}

// LatestOf returns the last of timelines that contains any data. timelines are sorted oldest first.
// A timeline without data is left behind if configuring the backup fails. found is false if the
// timelines have different names or ran at the same time. They may then belong to unrelated
// clusters, or to a cluster and a clone of its disks.
func LatestOf(ctx context.Context, b bucket.Bucket, timelines []Timeline) (id wire.ClusterID, found bool, _ error) {
	if slices.ContainsFunc(timelines, func(l Timeline) bool { return l.Name != timelines[0].Name }) {
		return id, false, nil
	}
	for i, last := range slices.Backward(timelines) {
		id, _ = records.ParseID(last.ID)
		has, err := HasHistory(ctx, b, id)
		if err != nil {
			return id, false, fmt.Errorf("list timeline %s: %w", id, err)
		}
		if !has {
			continue
		}
		for _, earlier := range timelines[:i] {
			if alongside, err := ranAlongside(ctx, b, earlier, last); alongside || err != nil {
				return id, false, err
			}
		}
		return id, true, nil
	}
	return id, false, nil
}

// ranAlongside reports whether the timeline earlier was still being written to after later began.
//
// After a recovery, the running nodes may write to the earlier timeline for up to handOverTime,
// which does not count. A cluster that starts from reverted or cloned disks writes only to the
// later timeline. So any write to the earlier timeline then shows that the original cluster still
// runs.
func ranAlongside(ctx context.Context, b bucket.Bucket, earlier, later Timeline) (bool, error) {
	earlierID, _ := records.ParseID(earlier.ID)
	laterID, _ := records.ParseID(later.ID)
	// Timeline.Last omits the packs that were just sorted, but the inventory lists their times.
	recorded, err := NewReader(b, earlierID).ReadInventory(ctx)
	if err != nil && !errors.Is(err, ErrInventoryUnusable) {
		return false, err
	}
	if sorted := TimeAt(recorded.lastChange()); sorted.After(earlier.Last) {
		earlier.Last = sorted
	}

	if !earlier.Last.After(later.sortTime()) {
		return false, nil
	}
	isSuccessor := earlier.Cluster == later.Cluster && records.DescendsFrom(laterID, earlierID)
	if !isSuccessor || earlier.Last.After(later.sortTime().Add(handOverTime)) {
		return true, nil
	}
	// A cluster that was ever recovered gives the id of a successor also after a revert.
	return WasLeftAfterRevert(ctx, b, earlierID)
}

// EarlierTimelines returns the ids of the timelines in found from which the timeline descendant
// arose by one or more recoveries, newest first.
func EarlierTimelines(found map[wire.ClusterID]FoundTimeline, descendant wire.ClusterID) (ids []wire.ClusterID) {
	distance := func(id wire.ClusterID) int8 { return records.RecoveriesBetween(id, descendant) }
	for id := range found {
		if records.DescendsFrom(descendant, id) {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b wire.ClusterID) int {
		return cmp.Or(cmp.Compare(distance(a), distance(b)), cmp.Compare(found[a].Began, found[b].Began))
	})
	return ids
}

// WasLeftAfterRevert reports whether a cluster found another history in the folder of timeline,
// although the folder had agreed with its last recovery.
func WasLeftAfterRevert(ctx context.Context, b bucket.Bucket, timeline wire.ClusterID) (bool, error) {
	markers := map[string]bool{}
	isForked := false
	for _, folder := range []string{records.ForksFolder(timeline), records.RecoveriesFolder(timeline)} {
		for o, err := range b.List(ctx, folder) {
			if err != nil {
				return false, err
			}
			markers[strings.TrimPrefix(o.Key, records.RecoveriesFolder(timeline))] = true
			isForked = isForked || folder == records.ForksFolder(timeline)
		}
	}
	for name := range markers {
		if recovery, isLeft := strings.CutPrefix(name, records.LeftPrefix); isLeft && !markers[recovery] {
			return false, nil
		}
	}
	return isForked, nil
}
