package timeline

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"flotilla/catalog"
	"flotilla/internal/admin/heartbeat"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
)

// comparisonAnswer is the result of a comparison that runs as a local.ListingJobs job.
type comparisonAnswer struct {
	listing *Comparison
	copies  map[wire.GroupID]ops.BackupCopy
}

// Comparer compares the backup with the replicas that survived the loss of a quorum, to find out
// which of them holds the later state.
type Comparer struct {
	*local.Node
	positions  *progress.Positions
	gone       *GoneNodes
	heartbeats *Heartbeats

	jobs local.ListingJobs[comparisonAnswer]
}

// Compare reports what the backup stores of the given groups, which lost their quorum, and which
// keyspaces exist only in the backup. Each group's Source is the node with its most up-to-date
// surviving replica, if there is one. Compare changes no data, and needs no leader of group 0. An
// error means that the backup cannot be read.
//
// It reads the backup at the location named, or at the cluster's own if named is zero.
func (cr *Comparer) Compare(
	ctx context.Context,
	named ops.BackupLocation,
	groups []ops.Remains,
) (ops.BackupComparison, error) {
	var list []survivors
	for _, g := range groups {
		r := survivors{group: g.Group, name: g.Keyspace, revision: g.Revision}
		if g.Source != wire.NoNode {
			r.nodes = []wire.NodeID{g.Source}
		}
		list = append(list, r)
	}

	c, copies, err := cr.compare(ctx, named, list)
	if err != nil {
		return ops.BackupComparison{}, err
	}

	result := ops.BackupComparison{
		Copies:       copies,
		ReplacedUpTo: c.replacedUpTo(list, copies),
		Elsewhere:    c.elsewhere,
	}
	for _, k := range c.LostKeyspaces() {
		// k.Only is true if no keyspace of the cluster uses that name. The reply can list only
		// MaxGroupsPerRequest of them. The operator finds the others by running the recovery again.
		if k.Only && len(result.OnlyInBackup) < ops.MaxGroupsPerRequest {
			result.OnlyInBackup = append(result.OnlyInBackup, ops.GroupRecovery{
				Group:    k.Group,
				Keyspace: k.Name,
				From:     ops.FromBackup,
				Backup:   k,
			})
		}
	}
	return result, nil
}

// HandleShowHeartbeat reads the heartbeat for a recovery or a purge. It reports the cluster's own
// beat too, because that may merely be the last one that the survivors heard of before they were
// cut off.
func (cr *Comparer) HandleShowHeartbeat(ctx context.Context, named ops.BackupLocation) (none ops.Heartbeat, _ error) {
	own := cr.Host.View().Backup()
	if own.IsZero() && !named.IsNamed() {
		return none, nil
	}
	// look may outlast ReadLocation, so it hands its result over through a channel.
	found := make(chan contents.Sighting, 1)
	look := func(ctx context.Context, t *local.Target, _ map[wire.ClusterID]contents.FoundTimeline) error {
		seen, err := cr.heartbeats.lookAtHeartbeat(ctx, t)
		found <- seen
		return err
	}
	settings, _, err := cr.locate(ctx, own, named)
	if err == nil {
		err = cr.ReadLocation(ctx, settings, ReachTimeout, look)
	}
	if err != nil {
		return ops.Heartbeat{Error: err.Error()}, nil
	}

	seen := <-found
	reply := ops.Heartbeat{IsExcluded: seen.Exclusion() == heartbeat.ByCluster}
	if !seen.IsStill() {
		reply.Beat, reply.Node = seen.Beat.Token, seen.Beat.Node
		reply.IsOwn = seen.Last().Origin == heartbeat.Own
	}
	return reply, nil
}

// compare returns the listing of the backup, and the backup's copy of each of the groups. It
// returns a little before ctx ends. If the job is still running then, the error is an
// *ops.StillListing, and the caller should call again.
func (cr *Comparer) compare(
	ctx context.Context,
	named ops.BackupLocation,
	groups []survivors,
) (*Comparison, map[wire.GroupID]ops.BackupCopy, error) {
	view := cr.Host.View()
	if view.Backup().IsZero() && !named.IsNamed() {
		return &Comparison{View: view}, nil, nil
	}

	// The question includes everything that the result depends on, so a job is reused only if none
	// of that changed.
	question := fmt.Sprint(view.Backup(), named, view.Recovery().Index, cr.CatalogHasLeader(), groups)
	work := func(ctx context.Context) (comparisonAnswer, error) {
		return cr.listAndCompare(ctx, view, named, groups)
	}
	forMessages := catalog.Backup{To: cmp.Or(named.URL, view.Backup().To)}
	answer, err := cr.jobs.Await(ctx, cr.Node, forMessages, question, work)
	return answer.listing, answer.copies, err
}

// listAndCompare lists the backup's timelines, and finds the groups' copies in them.
func (cr *Comparer) listAndCompare(
	ctx context.Context,
	view *catalog.View,
	named ops.BackupLocation,
	groups []survivors,
) (_ comparisonAnswer, err error) {
	c := &Comparison{View: view}
	c.settings, c.elsewhere, err = cr.locate(ctx, view.Backup(), named)
	if err != nil {
		return comparisonAnswer{}, err
	}
	var copies map[wire.GroupID]ops.BackupCopy
	read := func(ctx context.Context, t *local.Target, found map[wire.ClusterID]contents.FoundTimeline) (err error) {
		// Mark the gone nodes before the listing. Whatever they upload is then either compared, or
		// known to be late. A bucket that refuses the markers can still be compared, and the upload
		// rounds report the failure.
		_, _ = cr.gone.markGone(ctx, t.WithCheck(cr.heartbeats.CheckHeartbeat))
		err = cr.listTimelines(ctx, t, c, found, groups)
		if err == nil {
			copies, err = cr.findCopies(ctx, c, groups)
		}
		return err
	}
	if err := cr.ReadTimelines(ctx, c.settings, ReachTimeout, read); err != nil {
		return comparisonAnswer{}, err
	}
	return comparisonAnswer{c, copies}, nil
}

// listTimelines fills c.Timelines and c.shipped. found holds the timelines in the bucket.
func (cr *Comparer) listTimelines(
	ctx context.Context,
	t *local.Target,
	c *Comparison,
	found map[wire.ClusterID]contents.FoundTimeline,
	groups []survivors,
) error {
	ids := append([]wire.ClusterID{t.TimelineID}, contents.EarlierTimelines(found, t.TimelineID)...)
	// Catch up with any change of the backup's settings first, so that no position refers to a
	// former location.
	cr.positions.SyncSeries()
	_, positions := cr.positions.All()
	c.shipped = map[wire.GroupID]progress.Position{}
	for _, p := range positions {
		c.shipped[p.Group] = p
	}

	forks := c.View.Recovery().Forks
	// Without a leader, group 0 may need a recovery too. Assume the fork that such a recovery would
	// record now: the catalog is certain only up to the index that is applied here (Shared), and a
	// group of any id may stem from a lost change (FirstFree).
	if !cr.CatalogHasLeader() {
		forks = append(slices.Clip(forks), catalog.Fork{
			Epoch:     wire.MaxNumber,
			Shared:    c.View.Applied,
			FirstFree: wire.MaxNumber,
		})
	}

	for i, id := range ids {
		c.Timelines = append(c.Timelines, &Ends{
			Reader:  contents.NewReader(t.Bucket, id),
			Earlier: i > 0 || c.elsewhere,
			ByName:  map[string][]contents.GroupEnd{},
		})
	}
	err := eachTimelineConcurrently(ctx, c.Timelines, func(ctx context.Context, timeline *Ends) error {
		return timeline.findForksToCheck(ctx, forks)
	})
	if err != nil {
		return err
	}
	if err := cr.ListNeededTimelines(ctx, c, groups); err != nil {
		return err
	}

	// Take a fresh catalog, which knows every keyspace that the cluster itself uploaded during the
	// listing.
	c.View = cr.Host.View()
	return nil
}

// eachTimelineConcurrently calls do for each of the timelines, and returns the first error.
// Timelines share neither a Reader nor a folder, so their requests need no order.
func eachTimelineConcurrently(
	ctx context.Context,
	timelines []*Ends,
	do func(context.Context, *Ends) error,
) error {
	running, ctx := errgroup.WithContext(ctx)
	running.SetLimit(timelinesAtOnce)
	for _, timeline := range timelines {
		running.Go(func() error {
			return guard.Catch(func() error { return do(ctx, timeline) })
		})
	}
	return running.Wait()
}

// ListNeededTimelines searches the timelines of c for the groups, and for lost catalog changes.
//
// The present timeline and those with forks to check are always needed, so they are listed
// concurrently. Any other timeline is listed only for the groups that were not found in a newer
// one.
func (cr *Comparer) ListNeededTimelines(ctx context.Context, c *Comparison, groups []survivors) error {
	list := func(ctx context.Context, timeline *Ends) error {
		if len(groups) == 0 && len(timeline.Forks) == 0 {
			return nil
		}
		// Reuse the indexes that an earlier comparison read, and keep them for the next one. A
		// timeline at another location may share the id, but not the inventory.
		if c.elsewhere {
			defer cr.Indexes.Share(timeline.Reader)()
		} else {
			cr.Indexes.LendIndexes(timeline.Reader)
			defer cr.Indexes.KeepIndexes(timeline.Reader)
		}
		return timeline.List(ctx, c.View, groups)
	}
	dependsOnNewer := func(timeline *Ends) bool {
		return timeline != c.Timelines[0] && len(timeline.Forks) == 0
	}
	independent := slices.DeleteFunc(slices.Clone(c.Timelines), dependsOnNewer)
	if err := eachTimelineConcurrently(ctx, independent, list); err != nil {
		return err
	}

	for _, timeline := range c.Timelines {
		if dependsOnNewer(timeline) {
			if err := list(ctx, timeline); err != nil {
				return err
			}
		}
		groups = slices.DeleteFunc(slices.Clone(groups), func(r survivors) bool {
			_, found := timeline.endOf(c.View, r)
			return found
		})
	}
	return nil
}

// findCopies returns the newest copy of each group that the backup stores, or should store. It
// marks a copy as Ahead unless a survivor's log is known to contain all of it.
func (cr *Comparer) findCopies(
	ctx context.Context,
	c *Comparison,
	groups []survivors,
) (map[wire.GroupID]ops.BackupCopy, error) {
	copies := map[wire.GroupID]ops.BackupCopy{}
	var toCheck []*backupEnd
	for _, lost := range groups {
		for _, timeline := range c.Timelines {
			found, last, exists := c.copyIn(timeline, lost)
			if !exists {
				continue
			}
			copies[lost.group] = found
			// A successor's copy is always ahead. The group's own is checked against the survivors'
			// logs.
			if found.Group == lost.group {
				toCheck = append(toCheck, &backupEnd{
					survivors:   lost,
					reader:      timeline.Reader,
					last:        last,
					shippedUpTo: found.Index,
				})
			}
			break
		}
	}

	err := cr.findInSurvivorLogs(ctx, toCheck)
	for _, x := range toCheck {
		found := copies[x.group]
		found.Ahead = found.Ahead || !x.held
		copies[x.group] = found
	}
	return copies, err
}
