package timeline

import (
	"context"
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/host/recovery"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/progress"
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
	// ReachTimeout is how long the first listing of a comparison may take. A bucket that hangs must
	// not hold a recovery up for long.
	ReachTimeout = 2 * contents.ShipInterval
	// timelinesAtOnce is the number of timelines that a comparison lists concurrently.
	timelinesAtOnce = 4
)

// TimelineEnds records where each group's history ends in one timeline. earlier is false for the
// present timeline.
type TimelineEnds struct {
	*contents.Reader
	Earlier bool
	// Forks are the recoveries of group 0 that must be checked, because this timeline may have
	// catalog changes that they have lost.
	Forks      []catalog.Fork
	watermarks contents.Watermarks
	// ByName maps each keyspace name to the ends of the groups that have had it, oldest first.
	// Groups that are not keyspaces are under the empty name.
	ByName map[string][]contents.GroupEnd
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
func (s survivors) hasOutlived(view *catalog.View, end contents.GroupEnd) bool {
	wasRaised := revisions.FromClock(s.revision) && s.revision >= revisions.Fresh(0, contents.TimeAt(end.Last.Last))
	return view.Recovery().Index != 0 && wasRaised && s.revision > end.Revision
}

// Comparison is the listing of the backup that a recovery works from. lives has the present
// timeline first, and then the earlier ones from the newest to the oldest.
type Comparison struct {
	View      *catalog.View
	Timelines []*TimelineEnds
	// shipped says how far each group was shipped, as this node knew it before the listing.
	shipped map[wire.GroupID]progress.Position
	// settings say which place was listed. elsewhere is true if that is not the cluster's own (see
	// namedlocation.go). All its timelines then count as earlier ones, since the cluster ships to
	// none.
	settings  catalog.Backup
	elsewhere bool
}

// findForksToCheck sets l.forks to those of forks against which the timeline must still be checked.
func (l *TimelineEnds) findForksToCheck(ctx context.Context, forks []catalog.Fork) error {
	unchecked, settled, err := uncheckedForks(ctx, l.Bucket, l.TimelineID, forks)
	// An operator can declare that the differences between a timeline and the catalog have been
	// dealt with (see Settle). Its forks then need no check.
	if !settled {
		l.Forks = unchecked
	}
	return err
}

// List fills byName. It lists only the folders of the given groups if they are few and the timeline
// has no forks to check. Otherwise it lists all keyspaces.
func (l *TimelineEnds) List(ctx context.Context, view *catalog.View, groups []survivors) error {
	a, err := l.ReadAccount(ctx, contents.AboutGroups)
	if err != nil {
		return err
	} else if a.UnreadMarks != nil {
		return a.UnreadMarks
	}
	l.watermarks = a.Marks

	visit := func(h *contents.History) error {
		end := h.FindEnd()
		end.Owner = contents.NameOwnerOf(nil, h)
		l.ByName[end.Last.Name] = append(l.ByName[end.Last.Name], end)
		return nil
	}
	// For eachKeyspace, the empty name stands for all keyspaces.
	names := map[string]bool{"": true}
	if len(l.Forks) == 0 && len(groups) <= contents.FewNames {
		clear(names)
		for _, r := range groups {
			names[r.shippedName(view)] = true
			names[r.formerName(view)] = true
		}
		delete(names, "")
	}

	for name := range names {
		if err := l.EachKeyspace(ctx, name, contents.NewestState, visit); err != nil {
			return err
		}
	}

	// Add the groups that are not keyspaces.
	err = a.EachOtherGroup(visit)
	for name, ends := range l.ByName {
		if name != "" {
			slices.SortFunc(ends, func(a, b contents.GroupEnd) int { return contents.CompareOwners(a.Owner, b.Owner) })
		}
	}
	return err
}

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
func (l *TimelineEnds) endOf(view *catalog.View, group survivors) (contents.GroupEnd, bool) {
	name := group.shippedName(view)
	end, lost := l.lostKeyspace(view, name)
	if lost && name == group.name && end.Last.Group != group.group && !group.hasOutlived(view, end) {
		return end, true
	}
	if end, has := l.ownEnd(name, group.group); has {
		return end, true
	}
	return l.ownEnd(group.formerName(view), group.group)
}

// ownEnd returns the end of the history that the group itself has under name in this timeline.
func (l *TimelineEnds) ownEnd(name string, group wire.GroupID) (contents.GroupEnd, bool) {
	i := slices.IndexFunc(l.ByName[name], func(end contents.GroupEnd) bool {
		return end.Last.Group == group
	})
	if i < 0 {
		return contents.GroupEnd{}, false
	}
	return l.ByName[name][i], true
}

// lostKeyspace returns the end of the timeline's newest keyspace with that name. It also reports
// whether that keyspace got the name through a change that the catalog has lost. That requires that
// the keyspace is not deleted, and is newer than any that has the name in the catalog view.
func (l *TimelineEnds) lostKeyspace(view *catalog.View, name string) (contents.GroupEnd, bool) {
	// A keyspace that has lost the name in view has had it before any lost one, whatever the time
	// of its base.
	ends := slices.DeleteFunc(slices.Clone(l.ByName[name]), func(end contents.GroupEnd) bool {
		return view.StageOf(end.Last.Group).HasLostName()
	})
	if name == "" || len(ends) == 0 || isTemporaryName(l.ByName, name) {
		return contents.GroupEnd{}, false
	}
	end := ends[len(ends)-1]
	owner, _ := view.Keyspace(name)
	// The catalog proves that a lost keyspace follows the owner, whatever their times say.
	if n := len(ends); n > 1 && end.Last.Group == owner {
		end = ends[n-2]
	}
	isLater := recovery.GotNameAfter(view, end.Last.Group, owner)
	return end, !end.Deleted && isLater && l.isLost(view, end.Last.Extent)
}

// isLost reports whether the piece with the extent e may stem from a catalog change that a recovery
// has lost.
func (l *TimelineEnds) isLost(view *catalog.View, e records.Extent) bool {
	return slices.ContainsFunc(l.Forks, func(f catalog.Fork) bool {
		return lostAt(f, view, e) != ""
	})
}

// copyOf describes a group's end in the form in which the operator's client gets it.
func (l *TimelineEnds) copyOf(end contents.GroupEnd) ops.BackupCopy {
	c := ops.BackupCopy{
		Index:    end.Last.To,
		Timeline: l.Timeline(),
		Earlier:  l.Earlier,
		Name:     end.Last.Name,
		Group:    end.Last.Group,
		Time:     end.Last.Last,
	}
	if c.Name != "" {
		c.Revision = end.Revision
	}
	return c
}

// LostKeyspaces returns the keyspaces that lost changes of the catalog have created or restored,
// by name.
func (c *Comparison) LostKeyspaces() (list []ops.BackupCopy) {
	newest := map[string]wire.GroupID{} // The newest group of each name in the lives seen so far.
	for _, timeline := range c.Timelines {
		for _, name := range slices.Sorted(maps.Keys(timeline.ByName)) {
			end, lost := timeline.lostKeyspace(c.View, name)
			if lost && recovery.GotNameAfter(c.View, end.Last.Group, newest[name]) {
				k := timeline.copyOf(end)
				_, exists := c.View.Keyspace(name)
				k.Ahead, k.Only = true, !exists
				list = append(list, k)
			}
			newest[name] = max(newest[name], end.Last.Group)
		}
	}
	return list
}

// replacedUpTo returns ops.BackupComparison.ReplacedUpTo. Only stored pieces count, and no
// watermark, because the recovery deletes the group on the strength of them.
func (c *Comparison) replacedUpTo(
	groups []survivors,
	copies map[wire.GroupID]ops.BackupCopy,
) map[wire.GroupID]wire.Index {
	upTo := map[wire.GroupID]wire.Index{}
	for _, replaced := range groups {
		successor, found := copies[replaced.group]
		if !found || successor.Group == replaced.group {
			continue
		}
		for _, timeline := range c.Timelines {
			if timeline.Timeline() == successor.Timeline {
				end, _ := timeline.ownEnd(successor.Name, replaced.group)
				upTo[replaced.group] = end.Last.To
			}
		}
	}
	return upTo
}

// laterCatalogs returns the timelines that have a catalog with changes which a recovery may have
// lost, oldest first.
func (c *Comparison) laterCatalogs() (timelines []string) {
	for _, timeline := range slices.Backward(c.Timelines) {
		ends := timeline.ByName[""]
		if len(ends) > 0 && ends[0].Last.Group == wire.MetadataGroup && timeline.isLost(c.View, ends[0].Last.Extent) {
			timelines = append(timelines, timeline.Timeline())
		}
	}
	return timelines
}

// copyIn returns the copy that one timeline has, or should have, of the group lost, and the last
// piece of that copy. exists is false if the timeline certainly never had the group.
func (c *Comparison) copyIn(timeline *TimelineEnds, lost survivors) (found ops.BackupCopy, last contents.Piece, exists bool) {
	end, has := timeline.endOf(c.View, lost)
	// shipped is the index that the backup should have, by the timeline's stored record (the
	// watermark) or by this node's own knowledge. It is beyond end if objects are missing.
	mark := timeline.watermarks[lost.group]
	shipped := mark.To
	if at := c.shipped[lost.group]; !timeline.Earlier && at.Name != "" {
		shipped = max(shipped, at.Index)
		end.Revision = max(end.Revision, at.Revision)
	}
	if !has {
		end.Last.Group, end.Last.Name = lost.group, lost.shippedName(c.View)
	}

	found = timeline.copyOf(end)
	// A pack that cannot be read may have later changes of a keyspace, so it is in doubt where the
	// copy really ends.
	err := timeline.UnreadableSince(max(end.Last.Last, mark.Until))
	if err != nil && lost.name != "" {
		found.Doubt = err.Error()
	} else if !has && shipped == 0 {
		return ops.BackupCopy{}, contents.Piece{}, false
	}

	isSuccessor := found.Group != lost.group
	found.Ahead = found.Doubt != "" || isSuccessor
	if !isSuccessor {
		found.Index = max(found.Index, shipped)
	}
	return found, end.Last, true
}
