package backup

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
)

const (
	// incarnationsFolder has an entry for each series of each incarnation.
	incarnationsFolder = "lives/"
	// maxNameBytes bounds what is read of a cluster's name.
	maxNameBytes = 1024
)

// LatestLife is the Source.Life that stands for the incarnation which began last, among those that
// have any objects.
const LatestLife = "latest"

// Life is one incarnation of a cluster, with a folder of its own in the backup. A cluster that is
// bootstrapped again with the same settings and CA, or whose disks are all reverted, keeps its id
// and begins another incarnation.
type Life struct {
	// ID and Cluster are in hexadecimal. They are alike for the first incarnation at a location.
	ID      string `json:"life"`
	Cluster string `json:"cluster_id"`
	Name    string `json:"name"`
	// Began is when the incarnation's backup was configured. Last is about when it was last written
	// to. Either is zero if nothing says it.
	Began time.Time `json:"began,omitzero"`
	Last  time.Time `json:"last,omitzero"`
}

// seriesEntry says that a series of a cluster goes to the folder of an incarnation. Its key encodes
// all its fields, and its content is the cluster's name.
type seriesEntry struct {
	incarnation, cluster wire.ClusterID
	series               uint64
	time                 int64
}

func (e seriesEntry) key() string {
	return fmt.Sprintf("%s%s-%s-%d-%d", incarnationsFolder, e.incarnation, e.cluster, e.series, e.time)
}

func parseSeriesEntry(key string) (e seriesEntry, ok bool) {
	fields := strings.Split(path.Base(key), "-")
	if len(fields) != 4 {
		return e, false
	}
	e.incarnation, _ = parseID(fields[0]) // a wrong field gives another key
	e.cluster, _ = parseID(fields[1])
	e.series, _ = strconv.ParseUint(fields[2], 10, 64)
	e.time, _ = strconv.ParseInt(fields[3], 10, 64)
	return e, e.key() == key
}

func parseID(text string) (id wire.ClusterID, ok bool) {
	b, err := hex.DecodeString(text)
	if err != nil || len(b) != len(id) {
		return id, false
	}
	return wire.ClusterID(b), true
}

// foundIncarnation is an incarnation as the listings show it. Its marker or any of its entries is
// enough to find it.
type foundIncarnation struct {
	id, cluster wire.ClusterID
	// nameObject is an object that holds the cluster's name, and marked says that the one in
	// clustersFolder is there.
	nameObject bucket.Object
	hasMarker  bool
	series     []uint64
	began      int64
}

func findIncarnations(ctx context.Context, b bucket.Bucket) (map[wire.ClusterID]foundIncarnation, error) {
	incarnations := map[wire.ClusterID]foundIncarnation{}
	for _, folder := range []string{clustersFolder, incarnationsFolder} {
		for o, err := range b.List(ctx, folder) {
			if err != nil {
				return nil, err
			}
			if id, ok := parseID(strings.TrimPrefix(o.Key, clustersFolder)); ok {
				incarnations[id] = foundIncarnation{
					id:         id,
					cluster:    id,
					nameObject: o,
					hasMarker:  true,
				}
			} else if e, ok := parseSeriesEntry(o.Key); ok {
				l := incarnations[e.incarnation]
				incarnations[e.incarnation] = foundIncarnation{
					e.incarnation,
					e.cluster,
					o,
					l.hasMarker,
					append(l.series, e.series),
					min(cmp.Or(l.began, e.time), e.time),
				}
			}
		}
	}
	return incarnations, nil
}

// hasHistory reports whether anything was shipped to the folder of an incarnation.
func hasHistory(ctx context.Context, b bucket.Bucket, id wire.ClusterID) (bool, error) {
	for _, folder := range []string{groupsFolder(id), packsFolder(id), keyspacesFolder(id, "")} {
		for _, err := range b.List(ctx, folder) {
			return err == nil, err
		}
	}
	return false, nil
}

// Lives returns the incarnations of all clusters that have a backup at a location, oldest first.
func Lives(ctx context.Context, at bucket.Location) ([]Life, error) {
	b, err := bucket.Open(at, nil)
	if err != nil {
		return nil, err
	}
	defer b.Close()
	found, err := findIncarnations(ctx, b)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", at.URL, err)
	}
	return describeIncarnations(ctx, b, found)
}

func describeIncarnations(
	ctx context.Context,
	b bucket.Bucket,
	found map[wire.ClusterID]foundIncarnation,
) (incarnations []Life, _ error) {
	for _, f := range found {
		l := Life{ID: f.id.String(), Cluster: f.cluster.String(), Name: f.name(ctx, b)}
		times, err := f.times(ctx, b)
		if err != nil {
			return nil, err
		}
		if len(times) > 0 {
			l.Began, l.Last = timeAt(slices.Min(times)), timeAt(slices.Max(times))
		}
		incarnations = append(incarnations, l)
	}
	slices.SortFunc(incarnations, func(a, b Life) int {
		return cmp.Or(a.Began.Compare(b.Began), cmp.Compare(a.ID, b.ID))
	})
	return incarnations, nil
}

// name returns the cluster's name. It is only a label, so its loss stops nothing.
func (f *foundIncarnation) name(ctx context.Context, b bucket.Bucket) string {
	if f.nameObject.Size > 0 {
		if name, err := fetch(ctx, b, f.nameObject.Key, 0, min(f.nameObject.Size, maxNameBytes)); err == nil {
			return string(name)
		}
	}
	return "unknown"
}

// times returns when the objects of an incarnation were made. It leaves out the folders of the
// keyspaces, whose listing takes long.
func (f *foundIncarnation) times(ctx context.Context, b bucket.Bucket) (times []int64, _ error) {
	if f.began != 0 {
		times = append(times, f.began)
	}
	for _, folder := range []string{groupsFolder(f.id), packsFolder(f.id), watermarksFolder(f.id)} {
		for o, err := range b.List(ctx, folder) {
			if err != nil {
				return nil, fmt.Errorf("list %s: %w", folder, err)
			}
			if e, ok := parseKey(f.id, o.Key); ok {
				times = append(times, e.Last)
			} else if createdAt, ok := packTime(o.Key); ok {
				times = append(times, createdAt)
			}
		}
	}
	return times, nil
}

// chooseIncarnation returns the one incarnation that s names. It never guesses, because another
// incarnation restores just as well, to other data.
func chooseIncarnation(ctx context.Context, b bucket.Bucket, s Source) (foundIncarnation, error) {
	all, err := findIncarnations(ctx, b)
	if err != nil {
		return foundIncarnation{}, fmt.Errorf("read %s: %w", s.URL, err)
	}

	// its marker and its entries may be lost
	if id, whole := parseID(cmp.Or(s.Life, s.Cluster)); whole && all[id].id != id {
		if has, err := hasHistory(ctx, b, id); err != nil {
			return foundIncarnation{}, fmt.Errorf("read %s: %w", s.URL, err)
		} else if has {
			all[id] = foundIncarnation{id: id, cluster: id}
		}
	}
	if len(all) == 0 {
		return foundIncarnation{}, fmt.Errorf(
			"%w: %s has no backup; if it has a folder of 32 digits, give those with --life",
			ErrNoMoment,
			s.URL,
		)
	}

	fits := func(id wire.ClusterID, prefix string) bool {
		return strings.HasPrefix(id.String(), strings.ToLower(prefix))
	}
	fitting := maps.Clone(all)
	maps.DeleteFunc(fitting, func(id wire.ClusterID, l foundIncarnation) bool {
		return !fits(l.cluster, s.Cluster) && !fits(id, s.Cluster) || s.Life != LatestLife && !fits(id, s.Life)
	})
	if len(fitting) == 1 {
		return slices.Collect(maps.Values(fitting))[0], nil
	}

	offered := fitting
	problem := "several clusters, or several histories of one"
	if len(fitting) == 0 {
		offered, problem = all, "no such cluster or life"
	}

	incarnations, err := describeIncarnations(ctx, b, offered)
	if err != nil {
		return foundIncarnation{}, err
	}
	if s.Life == LatestLife && len(fitting) > 0 {
		if id, found, err := latestOf(ctx, b, incarnations); found || err != nil {
			return fitting[id], err
		}
	}

	var offers []string
	for _, l := range incarnations {
		offers = append(offers, fmt.Sprintf(
			"%s (%q, %s to %s)",
			l.ID,
			l.Name,
			l.Began.Format(time.RFC3339),
			l.Last.Format(time.RFC3339),
		))
	}
	return foundIncarnation{}, fmt.Errorf("%w: %s has %s; choose one with --life: %s",
		ErrNoMoment, s.URL, problem, strings.Join(offers, ", "))
}

// latestOf returns the last incarnation that has any objects, because a Configure that fails can
// leave an empty one. It finds none if the incarnations may be those of unrelated clusters: ones
// with different names, or that ran at the same time.
func latestOf(ctx context.Context, b bucket.Bucket, incarnations []Life) (id wire.ClusterID, found bool, _ error) {
	if slices.ContainsFunc(incarnations, func(l Life) bool { return l.Name != incarnations[0].Name }) {
		return id, false, nil
	}
	for i, last := range slices.Backward(incarnations) {
		id, _ = parseID(last.ID)
		if has, err := hasHistory(ctx, b, id); err != nil {
			return id, false, fmt.Errorf("list life %s: %w", id, err)
		} else if has {
			return id, !slices.ContainsFunc(incarnations[:i], func(l Life) bool {
				return l.Cluster != last.Cluster && l.Last.After(last.Began)
			}), nil
		}
	}
	return id, false, nil
}
