package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/host/recovery"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// When a group loses its quorum, the surviving replicas may be behind, and the lost nodes may have
// uploaded (shipped) later writes to the backup. So a recovery first compares each such group with
// the backup (internal/host/recovery/DESIGN.md#comparing-with-the-backup). The comparison reads no
// data, only listings and the indexes of objects, and so needs no private key.
//
// A timeline is one history of the cluster, with a folder of its own in the bucket. The recovery
// itself may have begun a new timeline already. A group without a quorum is not shipped to the new
// timeline, so the newest timeline that has anything of a keyspace has its newest state.
//
// A group's history is stored in pieces: full states (a base or a snapshot) and runs of commands
// (changes). A piece's extent says what it covers: To is its last log index, and Last the time of
// that. A piece is an object of its own, or a part of a pack. A timeline also has a watermark for
// each keyspace, which records up to which index it was once complete.
//
// listTimelines finds each group's end in the timelines: the piece that reaches the highest log
// index. findCopies then checks whether a survivor's log has that end. If none has, the backup's
// copy is Ahead.
//
// If group 0 was recovered too, the catalog may have lost its last changes. The catalog records
// each such recovery as a fork. The backup may then have keyspaces that the lost changes have
// created or restored, and lostKeyspaces finds those. Of two keyspaces with the same name, the one
// that has got it later is the "successor" (see nameowners.go).

const (
	// reachTimeout is how long the first listing of a comparison may take. A bucket that hangs must
	// not hold a recovery up for long.
	reachTimeout = 2 * shipInterval
	// timelinesAtOnce is the number of timelines that a comparison lists concurrently.
	timelinesAtOnce = 4
)

// groupEnd is the end of one group's history in one timeline.
type groupEnd struct {
	last piece
	// nameOwner places the group among those of its name.
	owner nameOwner
	// revision is the highest revision of all the group's pieces. deleted is true if the backup has
	// recorded that the group was deleted.
	revision int64
	deleted  bool
}

// timelineEnds records where each group's history ends in one timeline. earlier is false for the
// present timeline.
type timelineEnds struct {
	*Reader
	earlier bool
	// forks are the recoveries of group 0 that must be checked, because this timeline may have
	// catalog changes that they have lost.
	forks      []catalog.Fork
	watermarks watermarks
	// byName maps each keyspace name to the ends of the groups that have had it, oldest first.
	// Groups that are not keyspaces are under the empty name.
	byName map[string][]groupEnd
}

// survivors names a group without a quorum, and the nodes whose replicas are compared with
// the backup.
type survivors struct {
	group wire.GroupID
	name  string
	nodes []wire.NodeID
	// revision is the highest that those replicas have, or 0 if that is not known.
	revision int64
}

// hasOutlived reports whether an earlier recovery has let the group go on in place of its lost
// successor, which ends at end. That recovery has raised the group's revision to its clock. The
// group may have taken writes since, which the successor must not replace.
func (s survivors) hasOutlived(view *catalog.View, end groupEnd) bool {
	wasRaised := revisions.FromClock(s.revision) && s.revision >= revisions.Fresh(0, timeAt(end.last.Last))
	return view.Recovery().Index != 0 && wasRaised && s.revision > end.revision
}

// comparison is the listing of the backup that a recovery works from. lives has the present
// timeline first, and then the earlier ones from the newest to the oldest.
type comparison struct {
	view      *catalog.View
	timelines []*timelineEnds
	// shipped says how far each group was shipped, as this node knew it before the listing.
	shipped map[wire.GroupID]position
	// settings say which place was listed. elsewhere is true if that is not the cluster's own (see
	// namedlocation.go). All its timelines then count as earlier ones, since the cluster ships to
	// none.
	settings  catalog.Backup
	elsewhere bool
}

// Compare reports what the backup has of the given groups, which have lost their quorum, and which
// keyspaces exist only in the backup. Each group's Source is the node with its most up-to-date
// surviving replica, if there is one. Compare changes nothing, and needs no leader of group 0. An
// error means that the backup cannot be read.
//
// It reads the backup at the location named, or the cluster's own if that is zero.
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
	for _, k := range c.lostKeyspaces() {
		// k.Only is true if the cluster has no keyspace of that name. The reply can list only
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

// withTimeToAnswer returns a context that ends after three quarters of ctx's remaining time. The
// last quarter is left for answering the request.
func withTimeToAnswer(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithTimeout(ctx, time.Until(deadline)*3/4)
	}
	return context.WithCancel(ctx)
}

func (n *Node) tooSlow(b catalog.Backup) error {
	return fmt.Errorf("node %d cannot read %s in time", n.host.NodeID(), b.To)
}

// readTimelines lists the timelines of a backup, and then calls read. The listing must answer
// within listTimeout. readTimelines returns before ctx ends even if a directory hangs, so that its
// caller has time to report that the backup cannot be read. After an error, read may still be
// running.
func (n *Node) readTimelines(
	ctx context.Context,
	b catalog.Backup,
	listTimeout time.Duration,
	read func(context.Context, *target, map[wire.ClusterID]foundTimeline) error,
) error {
	return n.readLocation(ctx, b, listTimeout, func(ctx context.Context, t *target, timelines map[wire.ClusterID]foundTimeline) error {
		if _, registered := timelines[t.timelineID]; !registered && len(earlierTimelines(timelines, t.timelineID)) == 0 {
			// Neither this timeline nor an earlier one is announced in the bucket. If nothing was
			// shipped either, that is an error, since the location may be a mount point without
			// its volume.
			if has, err := hasHistory(ctx, t.bucket, t.timelineID); !has {
				return cmp.Or(err, errors.New("it has nothing of this cluster"))
			}
		}
		return read(ctx, t, timelines)
	})
}

// readLocation is readTimelines for a location that need not have anything of this cluster.
func (n *Node) readLocation(
	ctx context.Context,
	b catalog.Backup,
	listTimeout time.Duration,
	read func(context.Context, *target, map[wire.ClusterID]foundTimeline) error,
) error {
	ctx, cancel := withTimeToAnswer(ctx)
	defer cancel()
	done := make(chan error, 1)
	silence := time.NewTimer(listTimeout)
	defer silence.Stop()

	go func() {
		done <- n.guard.Do(guard.NoGroup, panicLabel, func() error {
			t, err := n.open(b)
			if err != nil {
				return err
			}
			defer t.close()

			timelines, err := findTimelines(ctx, t.bucket)
			silence.Stop()
			if err != nil {
				return err
			}
			return read(ctx, t, timelines)
		})
	}()
	select {
	case err := <-done:
		if err != nil {
			return fmt.Errorf("node %d cannot read %s: %w", n.host.NodeID(), b.To, err)
		}
		return nil
	case <-silence.C:
	case <-ctx.Done():
	}
	return n.tooSlow(b)
}

// listTimelines fills c.lives and c.shipped. found has the timelines in the bucket. It skips the
// listing of a timeline if all groups were found in newer lives and the timeline has no forks to
// check.
func (cr *Comparer) listTimelines(
	ctx context.Context,
	t *target,
	c *comparison,
	found map[wire.ClusterID]foundTimeline,
	groups []survivors,
) error {
	ids := append([]wire.ClusterID{t.timelineID}, earlierTimelines(found, t.timelineID)...)
	// The tracker knows how far each group was shipped. syncSeries first makes it catch up with any
	// change of the backup's settings, so that it reports nothing about a former destination.
	cr.positions.syncSeries()
	_, positions := cr.positions.all()
	c.shipped = map[wire.GroupID]position{}
	for _, p := range positions {
		c.shipped[p.Group] = p
	}

	forks := c.view.Recovery().Forks
	// If group 0 has no leader, it may need a recovery too. Assume the fork that such a recovery
	// would record now: the catalog is certain only up to the index that is applied here (Shared),
	// and a group of any id may stem from a lost change (FirstFree).
	if !cr.catalogHasLeader() {
		forks = append(slices.Clip(forks), catalog.Fork{
			Epoch:     wire.MaxNumber,
			Shared:    c.view.Applied,
			FirstFree: wire.MaxNumber,
		})
	}

	for i, id := range ids {
		c.timelines = append(c.timelines, &timelineEnds{
			Reader:  NewReader(t.bucket, id),
			earlier: i > 0 || c.elsewhere,
			byName:  map[string][]groupEnd{},
		})
	}
	err := eachTimelineConcurrently(ctx, c.timelines, func(ctx context.Context, timeline *timelineEnds) error {
		return timeline.findForksToCheck(ctx, forks)
	})
	if err != nil {
		return err
	}
	if err := cr.listNeededTimelines(ctx, c, groups); err != nil {
		return err
	}

	// Take a fresh catalog, which knows every keyspace that the cluster itself has shipped during
	// the listing.
	c.view = cr.host.View()
	return nil
}

// eachTimelineConcurrently calls do for each of the timelines, and returns the first error. Each
// timeline has a Reader and a folder of its own, so their requests need no order.
func eachTimelineConcurrently(ctx context.Context, timelines []*timelineEnds, do func(context.Context, *timelineEnds) error) error {
	running, ctx := errgroup.WithContext(ctx)
	running.SetLimit(timelinesAtOnce)
	for _, timeline := range timelines {
		running.Go(func() error {
			return guard.Catch(func() error { return do(ctx, timeline) })
		})
	}
	return running.Wait()
}

// findForksToCheck sets l.forks to those of forks against which the timeline must still be checked.
func (l *timelineEnds) findForksToCheck(ctx context.Context, forks []catalog.Fork) error {
	unchecked, settled, err := uncheckedForks(ctx, l.bucket, l.timelineID, forks)
	// An operator can declare that the differences between a timeline and the catalog have been
	// dealt with (see Settle). Its forks then need no check.
	if !settled {
		l.forks = unchecked
	}
	return err
}

// listNeededTimelines lists the timelines that have forks to check, and searches for the groups.
// The present timeline and the timelines with forks are needed whatever the others have, so they
// are listed concurrently. Any other timeline is listed only for the groups that no newer timeline
// has.
func (cr *Comparer) listNeededTimelines(ctx context.Context, c *comparison, groups []survivors) error {
	list := func(ctx context.Context, timeline *timelineEnds) error {
		if len(groups) == 0 && len(timeline.forks) == 0 {
			return nil
		}
		// Reuse the indexes that an earlier comparison has read, and keep them for the next one.
		// A timeline at another location may have the same id, but has its own inventory.
		if c.elsewhere {
			defer cr.indexes.share(timeline.Reader)()
		} else {
			cr.indexes.lendIndexes(timeline.Reader)
			defer cr.indexes.keepIndexes(timeline.Reader)
		}
		return timeline.list(ctx, c.view, groups)
	}
	dependsOnNewer := func(timeline *timelineEnds) bool { return timeline != c.timelines[0] && len(timeline.forks) == 0 }
	independent := slices.DeleteFunc(slices.Clone(c.timelines), dependsOnNewer)
	if err := eachTimelineConcurrently(ctx, independent, list); err != nil {
		return err
	}

	for _, timeline := range c.timelines {
		if dependsOnNewer(timeline) {
			if err := list(ctx, timeline); err != nil {
				return err
			}
		}
		groups = slices.DeleteFunc(slices.Clone(groups), func(r survivors) bool {
			_, has := timeline.endOf(c.view, r)
			return has
		})
	}
	return nil
}

// list fills byName. It lists only the folders of the given groups if they are few and the timeline
// has no forks to check. Otherwise it lists all keyspaces.
func (l *timelineEnds) list(ctx context.Context, view *catalog.View, groups []survivors) error {
	a, err := l.readAccount(ctx, aboutGroups)
	if err != nil {
		return err
	} else if a.unreadMarks != nil {
		return a.unreadMarks
	}
	l.watermarks = a.marks

	visit := func(h *History) error {
		end := h.findEnd()
		end.owner = nameOwnerOf(nil, h)
		l.byName[end.last.Name] = append(l.byName[end.last.Name], end)
		return nil
	}
	// For eachKeyspace, the empty name stands for all keyspaces.
	names := map[string]bool{"": true}
	if len(l.forks) == 0 && len(groups) <= fewNames {
		clear(names)
		for _, r := range groups {
			names[r.shippedName(view)] = true
			names[r.formerName(view)] = true
		}
		delete(names, "")
	}

	for name := range names {
		if err := l.eachKeyspace(ctx, name, newestState, visit); err != nil {
			return err
		}
	}

	// Add the groups that are not keyspaces.
	err = a.eachOtherGroup(visit)
	for name, ends := range l.byName {
		if name != "" {
			slices.SortFunc(ends, func(a, b groupEnd) int { return compareOwners(a.owner, b.owner) })
		}
	}
	return err
}

// findEnd returns the end of the history, which is the piece with the highest index. At the same
// index, changes are preferred to a base, because they have the time of the command at that index.
func (h *History) findEnd() groupEnd {
	end := groupEnd{last: h.pieces[0], deleted: len(h.ofKind(records.KindEnded)) > 0}
	for _, p := range h.pieces {
		order := cmp.Or(
			cmp.Compare(p.To, end.last.To),
			cmp.Compare(endRank[p.Kind], endRank[end.last.Kind]),
			cmp.Compare(p.Last, end.last.Last),
		)
		if order > 0 {
			end.last = p
		}
		end.revision = max(end.revision, p.Revision)
	}
	return end
}

// endRank breaks the tie between pieces that end at the same index. The higher rank wins.
var endRank = map[records.Kind]int{records.KindSnapshot: 1, records.KindBase: 1, records.KindChanges: 2}

// shippedName returns the name under which the backup has the group. A group that a restore has
// replaced keeps the folder of its former name.
func (s survivors) shippedName(view *catalog.View) string {
	if g, _ := view.FindGroup(s.group); g.Stage().HasLostName() {
		return g.FormerName
	}
	return s.name
}

// formerName returns the name that the group has lost, or "". A keyspace that the rise to the floor
// has made live (catalog.Group.WasResumed) is in that folder until it has a base under its own
// name, which it cannot get without a quorum.
func (s survivors) formerName(view *catalog.View) string {
	g, _ := view.FindGroup(s.group)
	return g.FormerName
}

// endOf returns the end of a group's history in this timeline. If a lost catalog change gave the
// group's name to a successor, it returns the end of the successor's history instead.
func (l *timelineEnds) endOf(view *catalog.View, group survivors) (groupEnd, bool) {
	name := group.shippedName(view)
	end, lost := l.lostKeyspace(view, name)
	if lost && name == group.name && end.last.Group != group.group && !group.hasOutlived(view, end) {
		return end, true
	}
	if end, has := l.ownEnd(name, group.group); has {
		return end, true
	}
	return l.ownEnd(group.formerName(view), group.group)
}

// ownEnd returns the end of the history that the group itself has under name in this timeline.
func (l *timelineEnds) ownEnd(name string, group wire.GroupID) (groupEnd, bool) {
	i := slices.IndexFunc(l.byName[name], func(end groupEnd) bool {
		return end.last.Group == group
	})
	if i < 0 {
		return groupEnd{}, false
	}
	return l.byName[name][i], true
}

// lostKeyspace returns the end of the timeline's newest keyspace with that name. It also reports
// whether that keyspace got the name through a change that the catalog has lost. That requires that
// the keyspace is not deleted, and is newer than any that has the name in the catalog view.
func (l *timelineEnds) lostKeyspace(view *catalog.View, name string) (groupEnd, bool) {
	// A keyspace that has lost the name in view has had it before any lost one, whatever the time
	// of its base.
	ends := slices.DeleteFunc(slices.Clone(l.byName[name]), func(end groupEnd) bool {
		return view.StageOf(end.last.Group).HasLostName()
	})
	if name == "" || len(ends) == 0 || isTemporaryName(l.byName, name) {
		return groupEnd{}, false
	}
	end := ends[len(ends)-1]
	owner, _ := view.Keyspace(name)
	// The catalog proves that a lost keyspace follows the owner, whatever their times say.
	if n := len(ends); n > 1 && end.last.Group == owner {
		end = ends[n-2]
	}
	isLater := recovery.GotNameAfter(view, end.last.Group, owner)
	return end, !end.deleted && isLater && l.isLost(view, end.last.Extent)
}

// isLost reports whether the piece with the extent e may stem from a catalog change that a recovery
// has lost.
func (l *timelineEnds) isLost(view *catalog.View, e records.Extent) bool {
	return slices.ContainsFunc(l.forks, func(f catalog.Fork) bool {
		return lostAt(f, view, e) != ""
	})
}

// copyOf describes a group's end in the form in which the operator's client gets it.
func (l *timelineEnds) copyOf(end groupEnd) ops.BackupCopy {
	c := ops.BackupCopy{
		Index:    end.last.To,
		Timeline: l.Timeline(),
		Earlier:  l.earlier,
		Name:     end.last.Name,
		Group:    end.last.Group,
		Time:     end.last.Last,
	}
	if c.Name != "" {
		c.Revision = end.revision
	}
	return c
}

// lostKeyspaces returns the keyspaces that lost changes of the catalog have created or restored,
// by name.
func (c *comparison) lostKeyspaces() (list []ops.BackupCopy) {
	newest := map[string]wire.GroupID{} // The newest group of each name in the lives seen so far.
	for _, timeline := range c.timelines {
		for _, name := range slices.Sorted(maps.Keys(timeline.byName)) {
			end, lost := timeline.lostKeyspace(c.view, name)
			if lost && recovery.GotNameAfter(c.view, end.last.Group, newest[name]) {
				k := timeline.copyOf(end)
				_, exists := c.view.Keyspace(name)
				k.Ahead, k.Only = true, !exists
				list = append(list, k)
			}
			newest[name] = max(newest[name], end.last.Group)
		}
	}
	return list
}

// replacedUpTo returns ops.BackupComparison.ReplacedUpTo. Only stored pieces count, and no
// watermark, because the recovery deletes the group on the strength of them.
func (c *comparison) replacedUpTo(
	groups []survivors,
	copies map[wire.GroupID]ops.BackupCopy,
) map[wire.GroupID]wire.Index {
	upTo := map[wire.GroupID]wire.Index{}
	for _, replaced := range groups {
		successor, found := copies[replaced.group]
		if !found || successor.Group == replaced.group {
			continue
		}
		for _, timeline := range c.timelines {
			if timeline.Timeline() == successor.Timeline {
				end, _ := timeline.ownEnd(successor.Name, replaced.group)
				upTo[replaced.group] = end.last.To
			}
		}
	}
	return upTo
}

// laterCatalogs returns the timelines that have a catalog with changes which a recovery may have
// lost, oldest first.
func (c *comparison) laterCatalogs() (timelines []string) {
	for _, timeline := range slices.Backward(c.timelines) {
		ends := timeline.byName[""]
		if len(ends) > 0 && ends[0].last.Group == wire.MetadataGroup && timeline.isLost(c.view, ends[0].last.Extent) {
			timelines = append(timelines, timeline.Timeline())
		}
	}
	return timelines
}

// copyIn returns the copy that one timeline has, or should have, of the group lost, and the last
// piece of that copy. exists is false if the timeline certainly never had the group.
func (c *comparison) copyIn(timeline *timelineEnds, lost survivors) (found ops.BackupCopy, last piece, exists bool) {
	end, has := timeline.endOf(c.view, lost)
	// shipped is the index that the backup should have, by the timeline's stored record (the
	// watermark) or by this node's own knowledge. It is beyond end if objects are missing.
	mark := timeline.watermarks[lost.group]
	shipped := mark.To
	if at := c.shipped[lost.group]; !timeline.earlier && at.Name != "" {
		shipped = max(shipped, at.Index)
		end.revision = max(end.revision, at.Revision)
	}
	if !has {
		end.last.Group, end.last.Name = lost.group, lost.shippedName(c.view)
	}

	found = timeline.copyOf(end)
	// A pack that cannot be read may have later changes of a keyspace, so it is in doubt where the
	// copy really ends.
	err := timeline.unreadableSince(max(end.last.Last, mark.Until))
	if err != nil && lost.name != "" {
		found.Doubt = err.Error()
	} else if !has && shipped == 0 {
		return ops.BackupCopy{}, piece{}, false
	}

	isSuccessor := found.Group != lost.group
	found.Ahead = found.Doubt != "" || isSuccessor
	if !isSuccessor {
		found.Index = max(found.Index, shipped)
	}
	return found, end.last, true
}

// findCopies returns the newest copy of each group that the backup has, or should have. It marks a
// copy as Ahead unless a survivor's log is known to hold all of it.
func (cr *Comparer) findCopies(
	ctx context.Context,
	c *comparison,
	groups []survivors,
) (map[wire.GroupID]ops.BackupCopy, error) {
	copies := map[wire.GroupID]ops.BackupCopy{}
	var toCheck []*backupEnd
	for _, lost := range groups {
		for _, timeline := range c.timelines {
			found, last, exists := c.copyIn(timeline, lost)
			if !exists {
				continue
			}
			copies[lost.group] = found
			// For a copy of the group itself, findInSurvivorLogs checks whether a survivor's log
			// has its end.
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
