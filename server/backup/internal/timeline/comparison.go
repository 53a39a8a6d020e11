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
// uploaded later writes. So a recovery first compares each such group with the backup
// (internal/host/recovery/DESIGN.md#comparing-with-the-backup). The comparison needs no private
// key.
//
// First it finds each group's end: the piece that reaches the highest log index. The recovery may
// already have begun a new timeline. But a group without a quorum uploads nothing there, so the
// newest timeline that contains a group also holds its newest state. Then it checks whether a
// survivor's log contains that end (survivorlogs.go). If none does, the backup's copy is Ahead.
//
// If group 0 was recovered too, the catalog may have lost its last changes. The backup may then
// contain keyspaces that those changes created or restored. LostKeyspaces finds them.

const (
	// ReachTimeout is how long the first listing of a comparison may take. A bucket that hangs must
	// not delay a recovery for long.
	ReachTimeout = 2 * contents.ShipInterval
	// timelinesAtOnce is the number of timelines that a comparison lists concurrently.
	timelinesAtOnce = 4
)

// Ends records where each group's history ends in one timeline.
type Ends struct {
	*contents.Reader
	// Earlier is false for the present timeline.
	Earlier bool
	// Forks are the recoveries of group 0 that must be checked, because this timeline may contain
	// catalog changes that they lost.
	Forks      []catalog.Fork
	watermarks contents.Watermarks
	// ByName maps each keyspace name to the ends of the groups that owned it, oldest first. Groups
	// that are not keyspaces are under the empty name.
	ByName map[string][]contents.GroupEnd
}

// survivors names a group without a quorum, and the nodes whose replicas are compared with
// the backup.
type survivors struct {
	group wire.GroupID
	name  string
	nodes []wire.NodeID
	// revision is the highest revision among those replicas, or 0 if it is not known.
	revision int64
}

// hasOutlived reports whether an earlier recovery let the group continue instead of its lost
// successor, which ends at end. That recovery raised the group's revision to the clock. The group
// may have taken writes since, which the successor must not replace.
func (s survivors) hasOutlived(view *catalog.View, end contents.GroupEnd) bool {
	wasRaised := revisions.FromClock(s.revision) && s.revision >= revisions.Fresh(0, contents.TimeAt(end.Last.Last))
	return view.Recovery().Index != 0 && wasRaised && s.revision > end.Revision
}

// Comparison is the listing of the backup that a recovery works from.
type Comparison struct {
	View *catalog.View
	// Timelines begins with the present timeline, followed by the earlier ones, newest first.
	Timelines []*Ends
	// shipped holds each group's position, as this node knew it before the listing.
	shipped map[wire.GroupID]progress.Position
	// settings name the location that was listed. elsewhere is true if that is not the cluster's
	// own (see namedlocation.go). All its timelines then count as earlier ones, since the cluster
	// uploads to none of them.
	settings  catalog.Backup
	elsewhere bool
}

// findForksToCheck sets Forks to the forks against which the timeline must still be checked.
func (te *Ends) findForksToCheck(ctx context.Context, forks []catalog.Fork) error {
	unchecked, settled, err := uncheckedForks(ctx, te.Bucket, te.TimelineID, forks)
	// An operator can declare the differences between a timeline and the catalog settled (see
	// RecoveryHandler.Settle). Its forks then need no check.
	if !settled {
		te.Forks = unchecked
	}
	return err
}

// List fills ByName. If the groups are few and there are no forks to check, it lists only those
// groups' folders. Otherwise it lists all keyspaces.
func (te *Ends) List(ctx context.Context, view *catalog.View, groups []survivors) error {
	a, err := te.ReadAccount(ctx, contents.AboutGroups)
	if err != nil {
		return err
	} else if a.UnreadMarks != nil {
		return a.UnreadMarks
	}
	te.watermarks = a.Marks

	visit := func(h *contents.History) error {
		end := h.FindEnd()
		end.Owner = contents.NameOwnerOf(nil, h)
		te.ByName[end.Last.Name] = append(te.ByName[end.Last.Name], end)
		return nil
	}
	// For EachKeyspace, the empty name stands for all keyspaces.
	names := map[string]bool{"": true}
	if len(te.Forks) == 0 && len(groups) <= contents.FewNames {
		clear(names)
		for _, r := range groups {
			names[r.shippedName(view)] = true
			names[r.formerName(view)] = true
		}
		delete(names, "")
	}

	for name := range names {
		if err := te.EachKeyspace(ctx, name, contents.NewestState, visit); err != nil {
			return err
		}
	}

	// Add the groups that are not keyspaces.
	err = a.EachOtherGroup(visit)
	for name, ends := range te.ByName {
		if name != "" {
			slices.SortFunc(ends, func(a, b contents.GroupEnd) int { return contents.CompareOwners(a.Owner, b.Owner) })
		}
	}
	return err
}

// shippedName returns the name under which the backup stores the group. A group that a restore
// replaced keeps the folder of its former name.
func (s survivors) shippedName(view *catalog.View) string {
	if g, _ := view.FindGroup(s.group); g.Stage().HasLostName() {
		return g.FormerName
	}
	return s.name
}

// formerName returns the name that the group lost, or "". A keyspace that an upgrade made live
// again (catalog.Group.WasResumed) stays in the folder of that name until it uploads a base under
// its own name, which takes a quorum.
func (s survivors) formerName(view *catalog.View) string {
	g, _ := view.FindGroup(s.group)
	return g.FormerName
}

// endOf returns the end of a group's history in this timeline. If a lost catalog change gave the
// group's name to a successor, it returns the end of the successor's history instead.
func (te *Ends) endOf(view *catalog.View, group survivors) (contents.GroupEnd, bool) {
	name := group.shippedName(view)
	end, lost := te.lostKeyspace(view, name)
	if lost && name == group.name && end.Last.Group != group.group && !group.hasOutlived(view, end) {
		return end, true
	}
	if end, has := te.ownEnd(name, group.group); has {
		return end, true
	}
	return te.ownEnd(group.formerName(view), group.group)
}

// ownEnd returns the end of the history that this timeline stores for the group itself under name.
func (te *Ends) ownEnd(name string, group wire.GroupID) (contents.GroupEnd, bool) {
	i := slices.IndexFunc(te.ByName[name], func(end contents.GroupEnd) bool {
		return end.Last.Group == group
	})
	if i < 0 {
		return contents.GroupEnd{}, false
	}
	return te.ByName[name][i], true
}

// lostKeyspace returns the end of the timeline's newest keyspace with that name. It also reports
// whether that keyspace got the name through a change that the catalog lost. Such a keyspace is not
// deleted, and is newer than the name's owner in view.
func (te *Ends) lostKeyspace(view *catalog.View, name string) (contents.GroupEnd, bool) {
	// A keyspace that view shows as a former owner owned the name before any lost keyspace did,
	// whatever the time of its base.
	ends := slices.DeleteFunc(slices.Clone(te.ByName[name]), func(end contents.GroupEnd) bool {
		return view.StageOf(end.Last.Group).HasLostName()
	})
	if name == "" || len(ends) == 0 || isTemporaryName(te.ByName, name) {
		return contents.GroupEnd{}, false
	}
	end := ends[len(ends)-1]
	owner, _ := view.Keyspace(name)
	// The catalog proves that a lost keyspace follows the owner, whatever their times say.
	if n := len(ends); n > 1 && end.Last.Group == owner {
		end = ends[n-2]
	}
	isLater := recovery.GotNameAfter(view, end.Last.Group, owner)
	return end, !end.Deleted && isLater && te.isLost(view, end.Last.Extent)
}

// isLost reports whether the piece with the extent e may stem from a catalog change that a recovery
// lost.
func (te *Ends) isLost(view *catalog.View, e records.Extent) bool {
	return slices.ContainsFunc(te.Forks, func(f catalog.Fork) bool {
		return lostAt(f, view, e) != ""
	})
}

// copyOf describes a group's end for the operator's client.
func (te *Ends) copyOf(end contents.GroupEnd) ops.BackupCopy {
	c := ops.BackupCopy{
		Index:    end.Last.To,
		Timeline: te.Timeline(),
		Earlier:  te.Earlier,
		Name:     end.Last.Name,
		Group:    end.Last.Group,
		Time:     end.Last.Last,
	}
	if c.Name != "" {
		c.Revision = end.Revision
	}
	return c
}

// LostKeyspaces returns the keyspaces that lost changes of the catalog created or restored. They
// are ordered by timeline, and then by name.
func (c *Comparison) LostKeyspaces() (list []ops.BackupCopy) {
	// newest holds the newest group of each name in the timelines seen so far.
	newest := map[string]wire.GroupID{}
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

// review returns what recoveries of group 0 lost.
func (c *Comparison) review() ops.BackupReview {
	return ops.BackupReview{Keyspaces: c.LostKeyspaces(), LaterCatalogs: c.laterCatalogs()}
}

// replacedUpTo returns ops.BackupComparison.ReplacedUpTo. Only stored pieces count, and no
// watermark, because the recovery relies on the result when it deletes the group.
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

// laterCatalogs returns the timelines whose saved catalog contains changes that a recovery may have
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

// copyIn returns the copy of the group lost that one timeline stores, or should store, and the last
// piece of that copy. exists is false if the timeline certainly never contained the group.
func (c *Comparison) copyIn(
	timeline *Ends,
	lost survivors,
) (found ops.BackupCopy, last contents.Piece, exists bool) {
	end, has := timeline.endOf(c.View, lost)
	// shipped is the index that the backup should reach, according to the timeline's watermark or
	// to this node's position. It is beyond end if objects are missing.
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
	// A pack that cannot be read may contain later changes of a keyspace, so the end of the copy is
	// in doubt.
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
