package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// plan says from which stored pieces each group is rebuilt when the whole cluster is restored to a
// moment. Assemble turns a plan into an archive, and Saved hands out its groups one by one. A group
// of the catalog that is in neither keyspaces nor snapshots is left out, and counts as deleted.
type plan struct {
	*Reader
	moment    Moment
	catalog   savedCatalog // The catalog at the moment.
	newest    savedCatalog
	keyspaces map[wire.GroupID]*keyspaceSource
	snapshots map[wire.GroupID]piece
	// later are the histories of keyspaces that have got their names after the catalog was saved.
	later      []*keyspaceHistory
	watermarks watermarks
	remarks    []remark
}

// remark is a sentence for Assembled.Lacking. It is about one group, or about the cluster if group
// is 0. A remark with a fault makes the archive partial, and one without is only a warning.
type remark struct {
	group wire.GroupID
	text  string
	fault error
}

// keyspaceSource is where a keyspace's state comes from. For an earlier moment, the source may be a
// group that the keyspace has since replaced.
type keyspaceSource struct {
	history *keyspaceHistory
	chain   chain
	// inventoried says that history is what the inventory has, and not yet a listing.
	inventoried bool
}

func (p *plan) addWarning(id wire.GroupID, format string, args ...any) {
	p.remarks = append(p.remarks, remark{id, fmt.Sprintf(format, args...), nil})
}

func (p *plan) addFault(id wire.GroupID, err error) {
	p.remarks = append(p.remarks, remark{id, err.Error(), err})
}

// newPlan finds the catalog of a time, or the latest, and the pieces of each group in it.
func (r *Reader) newPlan(ctx context.Context, at time.Time, need scope) (*plan, error) {
	p := &plan{
		Reader:    r,
		moment:    Moment{Time: at},
		keyspaces: map[wire.GroupID]*keyspaceSource{},
		snapshots: map[wire.GroupID]piece{},
	}
	snapshots, err := r.allSnapshots(ctx)
	if err == nil {
		err = p.findCatalog(ctx, snapshots[wire.MetadataGroup])
	}
	if err != nil {
		return nil, err
	}

	// An error is tolerated: without watermarks, less of the backup counts as complete.
	p.watermarks, _, _ = readWatermarks(ctx, r.bucket, r.cluster)
	r.tookInventory = false
	histories, err := r.historiesFor(ctx, "", need)
	if err != nil {
		return nil, err
	}

	for _, key := range slices.Sorted(maps.Keys(r.unreadable)) {
		if err := r.unreadable[key]; errors.Is(err, errUndelivered) {
			p.addFault(0, err)
		} else {
			p.addWarning(0, "%v", err)
		}
	}

	histories, mixed := r.withoutMixed(ctx, histories, p.moment)
	for _, name := range slices.Sorted(maps.Keys(mixed)) {
		id, _ := p.catalog.Keyspace(name)
		p.addFault(id, fmt.Errorf("keyspace %s is left out: %w", name, mixed[name]))
	}

	byName := p.byName(histories)
	for g := range p.catalog.Live() {
		if g.Name != "" && g.Until == 0 && mixed[g.Name] == nil {
			p.findKeyspace(g.ID, g.Name, byName[g.Name], p.watermarks[g.ID].To)
		} else if g.Name == "" && g.ID != wire.MetadataGroup {
			if err := p.findSnapshot(ctx, g.ID, snapshots[g.ID]); err != nil {
				return nil, err
			}
		}
	}
	if !at.IsZero() && len(p.keyspaces) == 0 && savedBy(snapshots[wire.MetadataGroup], at) == 0 {
		return nil, fmt.Errorf("%w: it has nothing as early as %s", ErrNoMoment, formatTime(at.UnixMilli()))
	}

	p.checkEnds()
	p.checkUnreadablePacks()
	p.checkSnapshotTimes(snapshots)
	return p, nil
}

// checkUnreadablePacks adds a fault if a pack whose index cannot be read may have writes that a
// keyspace needs for the moment.
func (p *plan) checkUnreadablePacks() {
	at := p.moment.Time
	for g := range p.catalog.Live() {
		if g.Name == "" || g.Until != 0 {
			continue
		}
		// This stays zero for a keyspace that is left out, whose base may be in any pack.
		var complete time.Time
		if k := p.keyspaces[g.ID]; k != nil {
			complete, _ = p.watermarks.completeUntil(k.chain) // checkEnds reports the error.
		}
		if err := p.unreadableSince(complete.UnixMilli()); err != nil && (at.IsZero() || at.After(complete)) {
			p.addFault(0, fmt.Errorf("keyspace %s, and any other, may lack writes that were in a pack: %w",
				g.Name, err))
			return
		}
	}
}

// findCatalog sets p.newest, and p.catalog to the catalog of the moment. Access rules are not
// rolled back with the catalog, so that revoked certificates and distrusted CAs stay out.
func (p *plan) findCatalog(ctx context.Context, catalogs []piece) error {
	newest, faults, err := p.lastCatalog(ctx, catalogs)
	for _, fault := range faults {
		p.addFault(
			0,
			fmt.Errorf("keyspaces, trust and revocations are those of %s, because a later catalog cannot be used: %w",
				formatTime(newest.saved), fault),
		)
	}

	p.catalog, p.newest = newest, newest
	if err != nil || p.moment.Time.IsZero() || newest.saved <= p.moment.Time.UnixMilli() {
		return err
	}

	p.catalog, faults, err = p.catalogAt(ctx, catalogs, p.moment.Time)
	if err != nil {
		return err
	}

	for _, fault := range faults {
		p.addFault(0, fmt.Errorf("the keyspaces are those of %s, because a nearer catalog cannot be used: %w",
			formatTime(p.catalog.saved), fault))
	}

	for i := range p.catalog.Groups {
		g := &p.catalog.Groups[i]
		if now, _ := newest.FindGroup(g.ID); g.ID == wire.MetadataGroup || now.Name == g.Name && !g.Deleted {
			g.Access = now.Access
		} else if g.Name != "" && g.Until == 0 {
			last, err := p.lastPolicy(ctx, catalogs, newest, g.Name, g.ID)
			if err != nil {
				p.addFault(0, fmt.Errorf("keyspace %s has lost its trust: %w", g.Name, err))
			}
			g.Access = intersectAccess(g.Access, last.Access)
			if owner, exists := newest.Keyspace(g.Name); exists {
				now, _ = newest.FindGroup(owner)
				g.Access = intersectAccess(g.Access, now.Access)
			}
		}
	}
	fitAccessToLevel(p.catalog.View, newest.View)
	return nil
}

// fitAccessToLevel makes the catalog v valid again after it has received the access rules of
// newest, which may date from after an upgrade. v keeps its upgrade level, so that the version of
// that moment can run the restored cluster. The level rises only if that version could not hold all
// revocations.
func fitAccessToLevel(v, newest *catalog.View) {
	if v.Level() >= level.Version05 {
		return
	}
	all := slices.Clone(v.Revocations())
	if len(all) > catalog.MaxRevocations {
		v.Finalized = newest.Finalized
		return
	}
	for i := range all {
		all[i].Origin = 0
	}
	for i := range v.Groups {
		v.Groups[i].Access.Issuers = nil
	}
	meta := &v.Groups[wire.MetadataGroup].Access
	meta.Revoked, meta.RevokedNames = all, nil
}

// byName returns the histories that can have the state of each keyspace of the catalog, and warns
// of those that the catalog does not know.
func (p *plan) byName(histories []*keyspaceHistory) map[string][]*keyspaceHistory {
	byName := map[string][]*keyspaceHistory{}
	for _, history := range histories {
		e, earlier := history.pieces[0].extent, !p.moment.Time.IsZero()
		switch g, _ := p.catalog.FindGroup(e.Group); {
		case g.Name == e.Name && g.Until == 0, earlier && g.FormerName == e.Name:
			// This excludes a history that was shipped under a temporary name.
			byName[e.Name] = append(byName[e.Name], history)
		case !p.existedByMoment(history):
		case isLater(e, p.catalog.View):
			p.later = append(p.later, history)
			p.addWarning(e.Group, "keyspace %s was created or restored after the catalog was last saved: restore it by itself into the new cluster",
				e.Name)
		case earlier && isDeleted(p.catalog.View, e.Group) && p.mayHaveExisted(history):
			p.addWarning(0, "keyspace %s (group %d) was deleted before %s: if it is wanted, restore it by itself",
				e.Name, e.Group, formatTime(p.catalog.saved))
		}
	}
	return byName
}

// isLater reports whether the group of e got its name after the catalog view was saved.
func isLater(e extent, view *catalog.View) bool {
	if isDeleted(view, e.Group) {
		return false
	}
	_, known := view.FindGroup(e.Group)
	owner, exists := view.Keyspace(e.Name)
	return !known || exists && owner < e.Group
}

func (p *plan) existedByMoment(history *keyspaceHistory) bool {
	return p.moment.Time.IsZero() ||
		slices.ContainsFunc(history.pieces, func(x piece) bool {
			return x.First <= p.moment.Time.UnixMilli()
		})
}

// mayHaveExisted reports whether nothing shows that a deleted keyspace had ended by the moment.
func (p *plan) mayHaveExisted(history *keyspaceHistory) bool {
	at := p.moment.Time.UnixMilli()
	endedBefore := func(marker piece) bool { return marker.Last <= at }
	return p.catalog.saved > at && !slices.ContainsFunc(history.ofKind(kindEnded), endedBefore)
}

// findKeyspace adds a keyspace's chain to the plan, or a remark that says why it has none. shipped
// is an index that the backup is known to have had, so a backup with less has lost objects. Changes
// without a base show a loss too, even before an audit has seen them.
//
// A keyspace that still waits for its first base is no loss. That also holds for an earlier moment,
// whose catalog may have keyspaces that were created afterwards.
func (p *plan) findKeyspace(id wire.GroupID, name string, histories []*keyspaceHistory, shipped wire.Index) {
	if len(histories) > 0 && !slices.ContainsFunc(histories, p.existedByMoment) {
		p.addWarning(id, "keyspace %s is left out: its backup begins after that time", name)
		return
	}

	c, err := p.chainOf(histories)
	hasChanges := func(history *keyspaceHistory) bool { return len(history.ofKind(kindChanges)) > 0 }
	now, _ := p.newest.FindGroup(id)
	waitsForBase := now.Name == name && shipped == 0 && !slices.ContainsFunc(histories, hasChanges)
	switch {
	case err != nil && waitsForBase:
		p.addWarning(id, "keyspace %s is left out: it has no base snapshot", name)
		return
	case err != nil:
		p.addFault(id, fmt.Errorf("keyspace %s is left out: %w", name, explainTimes(histories, p.moment, err)))
		return
	case c.afterGap != nil && p.moment.Time.IsZero():
		p.addFault(id, fmt.Errorf("keyspace %s ends early: %w", name, c.gapError()))
	}

	if err := checkSuccessors(histories, c, p.moment.Time); err != nil {
		p.addFault(id, err)
	}
	p.keyspaces[id] = &keyspaceSource{historyOf(histories, c), c, p.tookInventory}
}

// chainOf is like chooseChain, but for the latest state it also accepts a chain that ends at a gap.
func (p *plan) chainOf(histories []*keyspaceHistory) (chain, error) {
	if p.moment.Time.IsZero() && len(histories) > 0 {
		if c, found := histories[0].newestChain(); found {
			return c, nil
		}
	}
	return chooseChain(histories, p.moment)
}

// newestChain returns the chain from the newest base, if there is one.
func (history *keyspaceHistory) newestChain() (chain, bool) {
	bases := history.ofKind(kindBase)
	if len(bases) == 0 {
		return chain{}, false
	}
	return history.chainFrom(bases[len(bases)-1]), true
}

// findSnapshot adds to the plan the last intact snapshot of a group up to the moment, or the first
// snapshot if all are later.
func (p *plan) findSnapshot(ctx context.Context, id wire.GroupID, snapshots []piece) error {
	if len(snapshots) == 0 {
		p.addWarning(id, "group %d is left out: it was never saved", id)
		return nil
	}

	until := savedBy(snapshots, p.moment.Time)
	for i, s := range slices.Backward(snapshots[:max(until, 1)]) {
		if err := p.readPieces(ctx, []piece{s}, discard); isPieceError(err) {
			p.addFault(id, fmt.Errorf("group %d lacks its state of %s: %w", id, formatTime(s.Last), err))
			continue
		} else if err != nil {
			return err
		}
		p.snapshots[id] = s
		if until == 0 || i+1 < len(snapshots) {
			p.addWarning(id, "group %d, which is not a keyspace, is as it was at %s", id, formatTime(s.Last))
		}
		return nil
	}
	p.addWarning(id, "group %d is left out: none of its snapshots can be used", id)
	return nil
}

// leftOut returns the groups of the catalog that the archive omits. A catalog must route the keys
// of kv somewhere, so if all groups of kv are lost, one of them stays, empty.
func (p *plan) leftOut() (ids []wire.GroupID) {
	for g := range p.catalog.Live() {
		if _, saved := p.snapshots[g.ID]; !saved && p.keyspaces[g.ID] == nil && g.ID != wire.MetadataGroup {
			ids = append(ids, g.ID)
		}
	}
	shards := p.catalog.Routing.Shards[:]
	if !slices.ContainsFunc(shards, func(id wire.GroupID) bool { return !slices.Contains(ids, id) }) {
		return slices.DeleteFunc(ids, func(id wire.GroupID) bool { return id == shards[0] })
	}
	return ids
}
