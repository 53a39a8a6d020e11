package read

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// Plan says from which stored pieces each group is rebuilt when the whole cluster is restored to a
// moment. The zero moment stands for the latest state. ClusterRestore.Saved hands out its groups
// one by one.
//
// NewPlan makes a plan in three steps:
//  1. It finds the saved catalog of the moment, which says which groups existed.
//  2. It finds a chain for each keyspace, and a snapshot for each other group. It skips keyspaces
//     with a temporary name. The restore of a single keyspace gives such
//     names to the new group before the swap, and to the old group after it.
//  3. It adds remarks on what may be missing.
//
// A group of the catalog that is in neither Keyspaces nor Snapshots is left out, and counts as
// deleted.
type Plan struct {
	Account  *contents.Account
	replayer *Replayer
	moment   contents.Moment

	Catalog   contents.SavedCatalog // the catalog at the moment; SavedAt is when it was stored
	Keyspaces map[wire.GroupID]*keyspaceSource
	Snapshots map[wire.GroupID]contents.Piece
	// Held holds the content of some of those snapshots, and heldBytes is its size.
	Held      map[contents.PieceID]contents.OpenedPiece
	heldBytes int
	// laterKeyspaces are the histories of keyspaces that got their names after the catalog was
	// saved. adopted lists the ones that the plan includes.
	laterKeyspaces []*contents.History
	adopted        []records.HistoryID
	Remarks        []remark
}

// remark is a sentence that tells the operator what is missing from the restore. It is about one
// group, or about wholeCluster. A remark with a fault marks the restore as incomplete, and one
// without is only a warning.
type remark struct {
	group wire.GroupID
	text  string
	fault error
}

// wholeCluster is the group of a remark that concerns no single group.
const wholeCluster wire.GroupID = 0

func (p *Plan) addWarning(id wire.GroupID, format string, args ...any) {
	p.Remarks = append(p.Remarks, remark{id, fmt.Sprintf(format, args...), nil})
}

func (p *Plan) addFault(id wire.GroupID, err error) {
	p.Remarks = append(p.Remarks, remark{id, err.Error(), err})
}

// AboutCluster is the question of a restore of the whole cluster to a time, which may be zero.
func AboutCluster(at time.Time) contents.Question {
	return contents.Question{
		Names:     contents.EveryName,
		AllGroups: true,
		Moment:    contents.Moment{Time: at},
		Need:      contents.NewestState,
		Waits:     true,
	}
}

// NewPlan finds the catalog of the account's moment, and the pieces of each group in that catalog.
func NewPlan(ctx context.Context, a *contents.Account, replayer *Replayer) (*Plan, error) {
	p := &Plan{
		Account:   a,
		replayer:  replayer,
		moment:    a.Moment,
		Keyspaces: map[wire.GroupID]*keyspaceSource{},
		Snapshots: map[wire.GroupID]contents.Piece{},
		Held:      map[contents.PieceID]contents.OpenedPiece{},
	}
	if err := p.findCatalog(ctx); err != nil {
		return nil, err
	}
	p.reportUnreadablePacks()
	// A note that cannot be read must not keep the cluster from being restored.
	if warning, _ := p.Account.Reader.Moved(ctx); warning != "" {
		p.addWarning(wholeCluster, "%s", warning)
	}

	// Leave out the keyspaces whose folder is "mixed": it contains pieces from two diverging
	// histories of the cluster. mixed holds an error for each such name.
	histories, mixed := a.Reader.DropMixedNames(ctx, a.Histories, p.moment)
	for _, name := range slices.Sorted(maps.Keys(mixed)) {
		id, _ := p.Catalog.Keyspace(name)
		p.addFault(id, fmt.Errorf("keyspace %s is left out: %w", name, mixed[name]))
	}

	byName := p.groupByName(histories)
	for g := range p.Catalog.Live() {
		if contents.IsPermanentKeyspace(g) && mixed[g.Name] == nil {
			p.findKeyspace(g.ID, g.Name, byName[g.Name])
		} else if g.IsKept() && g.Stage().HasLostName() {
			p.addWarning(wholeCluster, "the backup leaves out keyspace %s, which was set aside: %s",
				g.Name, p.adviceForKept(ctx, g))
		} else if g.Name == "" && g.ID != wire.MetadataGroup {
			if err := p.findSnapshot(ctx, g.ID); err != nil {
				return nil, err
			}
		}
	}
	// The moment is before the backup began if no keyspace and no catalog was saved by then.
	at := p.moment.Time
	savedByThen := contents.CountSavedBy(p.Account.StoredSnapshots(wire.MetadataGroup), at)
	if !at.IsZero() && len(p.Keyspaces) == 0 && savedByThen == 0 {
		return nil, fmt.Errorf("%w: it has nothing as early as %s",
			contents.ErrNoMoment, contents.FormatTime(at.UnixMilli()))
	}

	// Add remarks for chains that end too early, for packs that may hold missing writes, and for
	// snapshots whose times are in doubt.
	p.checkEnds()
	p.checkUnreadablePacks()
	p.checkSnapshotTimes()
	return p, nil
}

// adviceForKept says how to restore the last state of g, a keyspace that is set aside for good. The
// backup stores it under its former name, which later keyspaces may use too.
func (p *Plan) adviceForKept(ctx context.Context, g *catalog.Group) string {
	r := p.Account.Reader
	q := contents.Question{Names: []string{g.FormerName}, Group: g.ID, Need: contents.NewestState}
	a, err := r.ReadAccount(ctx, q)
	if err != nil {
		return fmt.Sprintf("look for group %d in `flotilla backup list %s`", g.ID, g.FormerName)
	}
	if len(a.Histories) == 0 {
		return "this backup does not have it"
	}

	command := textutil.Command{"flotilla", "keyspace", "restore", g.FormerName, "--from", r.URL}
	command = append(command, "--life", r.Timeline(), "--group", fmt.Sprint(g.ID))
	name := stage.WithSuffix(g.FormerName, fmt.Sprint("-kept-", g.ID))
	return fmt.Sprintf("`%s` brings it back", append(command, "--as", name))
}

// reportUnreadablePacks adds a remark for each pack whose table of contents could not be read. One
// that the bucket did not deliver is always a fault. For the others, checkUnreadablePacks decides
// later whether they matter.
func (p *Plan) reportUnreadablePacks() {
	for _, key := range slices.Sorted(maps.Keys(p.Account.Reader.Unreadable)) {
		if err := p.Account.Reader.Unreadable[key]; errors.Is(err, contents.ErrUndelivered) {
			p.addFault(wholeCluster, err)
		} else {
			p.addWarning(wholeCluster, "%v", err)
		}
	}
}

// checkUnreadablePacks adds a fault if a pack whose table of contents cannot be read may have
// writes that a keyspace needs for the moment.
func (p *Plan) checkUnreadablePacks() {
	at := p.moment.Time
	for g := range p.Catalog.Live() {
		if !contents.IsPermanentKeyspace(g) {
			continue
		}
		// complete is the time up to which the chain is known to have all writes. It stays zero for
		// a keyspace that is left out, whose base may be in any pack.
		var complete time.Time
		if k := p.Keyspaces[g.ID]; k != nil {
			complete, _ = p.Account.CompleteUntil(k.chain) // checkEnds reports the error.
		}
		err := p.Account.Reader.UnreadableSince(complete.UnixMilli())
		if err != nil && (at.IsZero() || at.After(complete)) {
			p.addFault(wholeCluster, fmt.Errorf("keyspace %s, and any other, "+
				"may be missing writes that were in a pack: %w",
				g.Name, err))
			return
		}
	}
}

// groupByName groups the histories by the name of the keyspace that they may restore. It adds a
// warning for each history that the catalog does not account for, and collects the later ones in
// p.laterKeyspaces.
func (p *Plan) groupByName(histories []*contents.History) map[string][]*contents.History {
	byName := map[string][]*contents.History{}
	for _, history := range histories {
		// e holds the history's group and name. toPastTime says that the moment is not the latest
		// state.
		e, toPastTime := history.Pieces[0].Extent, !p.moment.Time.IsZero()
		g, _ := p.Catalog.FindGroup(e.Group)
		// The history is used if it has the group's permanent name. For an earlier moment, it may
		// also have the name that the group had before a restore replaced it. This excludes a
		// history that was uploaded under a temporary name.
		hasPermanentName := g.Name == e.Name && contents.IsPermanentKeyspace(&g)
		hadLostName := g.Last.Ended != 0 && p.moment.Time.UnixMilli() > g.Last.Ended
		hasFormerName := toPastTime && g.Stage().HasLostName() && g.FormerName == e.Name && !hadLostName &&
			p.isOfOwnersTenant(&g)
		switch {
		case hasPermanentName || hasFormerName:
			byName[e.Name] = append(byName[e.Name], history)
		case !p.existedByMoment(history):
			// The history begins after the moment, so its absence needs no warning.
		case contents.OwnershipOf(p.Catalog.View, history.ID()) == contents.LaterOwner:
			p.laterKeyspaces = append(p.laterKeyspaces, history)
			p.addWarning(e.Group, "keyspace %s was created or restored after the catalog was last saved: "+
				"restore it by itself into the new cluster",
				e.Name)
		case toPastTime && contents.IsDeleted(p.Catalog.View, e.Group) && p.mayHaveExisted(history):
			p.addWarning(wholeCluster, "keyspace %s (group %d) was deleted before %s: "+
				"if it is wanted, restore it by itself",
				e.Name, e.Group, contents.FormatTime(p.Catalog.SavedAt))
		}
	}
	return byName
}

// isOfOwnersTenant reports whether the keyspace g may stand in for the one that owns its former
// name in the catalog. The data would get that one's policy, so no date may decide this. Below
// upgrade level 5 a restore does not pass the tenant id on, but only a restore takes a name.
func (p *Plan) isOfOwnersTenant(g *catalog.Group) bool {
	owner, _ := p.Catalog.Keyspace(g.FormerName)
	return !passesTenantIDsOn(p.Catalog.View) || p.Catalog.TenantOf(owner) == p.Catalog.TenantOf(g.ID)
}

// existedByMoment reports whether history contains a piece from the moment or before.
func (p *Plan) existedByMoment(history *contents.History) bool {
	return p.moment.Time.IsZero() ||
		slices.ContainsFunc(history.Pieces, func(x contents.Piece) bool {
			return x.First <= p.moment.Time.UnixMilli()
		})
}

// mayHaveExisted reports whether a keyspace that p.Catalog records as deleted may still have
// existed at the moment. That is so if the catalog was saved after the moment, and no marker of the
// keyspace's end (records.KindEnded) shows that it was deleted by then.
func (p *Plan) mayHaveExisted(history *contents.History) bool {
	at := p.moment.Time.UnixMilli()
	endedBefore := func(marker contents.Piece) bool { return marker.Last <= at }
	return p.Catalog.SavedAt > at && !slices.ContainsFunc(history.OfKind(records.KindEnded), endedBefore)
}

// findKeyspace adds a keyspace's chain to the plan, or a remark that says why it has none.
//
// A missing chain is only a warning if the keyspace's first base was never uploaded. If the records
// have it, or if there are bases or changes, then the keyspace's state of that moment is lost,
// which is a fault. It is also only a warning if the keyspace's backup begins after the moment.
// That can happen because the catalog that is used may have been saved after the moment.
//
// Gap: the backup does not record when a keyspace was created. Its first base only bounds that
// time, from the round before (First) to the round that captured the base (Last). For a moment
// between the two, the keyspace may have existed and taken writes, so it is reported as lost, even
// if it was in fact created a few seconds later.
func (p *Plan) findKeyspace(id wire.GroupID, name string, histories []*contents.History) {
	if len(histories) > 0 && !slices.ContainsFunc(histories, p.existedByMoment) {
		p.addWarning(id, "keyspace %s is left out: its backup begins after that time", name)
		return
	}

	c, err := p.chainOf(histories)
	now, _ := p.Account.Newest.FindGroup(id)
	wasUploaded := p.Account.Marks[id].To > 0 || p.Account.Vanished[records.HistoryID{Name: name, Group: id}]
	waitsForBase := now.Name == name && !wasUploaded && !slices.ContainsFunc(histories, (*contents.History).HasData)
	switch {
	case err != nil && waitsForBase:
		p.addWarning(id, "keyspace %s is left out: it has no base snapshot", name)
		return
	case err != nil:
		p.addFault(id, fmt.Errorf("keyspace %s is left out: %w", name, explainTimes(histories, p.moment, err)))
		return
	case c.AfterGap != nil && p.moment.Time.IsZero():
		// The backup contains later changes, but some before them are missing. Restore up to the
		// gap.
		p.addFault(id, fmt.Errorf("keyspace %s ends early: %w", name, c.GapError()))
	}

	// A wrong clock may hide that a later keyspace had the name at the moment.
	if err := checkSuccessors(histories, c, p.moment.Time); err != nil {
		p.addFault(id, err)
	}
	// The chain's objects exist now, so a later listing without them shows a loss.
	p.Account.Marks.Add(records.Watermark{Group: c.Base.Group, To: c.End.To})
	p.Keyspaces[id] = new(sourceOf(p.Account, histories, c))
}

// chainOf returns the chain with which to restore the moment. For the latest state, that is the
// chain from the newest base, even if it ends at a gap. Otherwise ChooseChain decides, which
// accepts no such gap.
func (p *Plan) chainOf(histories []*contents.History) (contents.Chain, error) {
	if p.moment.Time.IsZero() && len(histories) > 0 {
		if c, found := histories[0].NewestChain(); found {
			return c, nil
		}
	}
	return contents.ChooseChain(histories, p.moment)
}

// findSnapshot adds to the plan the last intact snapshot of a group up to the moment, or the first
// snapshot if all are later.
func (p *Plan) findSnapshot(ctx context.Context, id wire.GroupID) error {
	snapshots := p.Account.SnapshotsOf(ctx, id)
	if len(snapshots) == 0 {
		p.addWarning(id, "group %d is left out: it was never saved", id)
		return nil
	}

	savedByMoment := contents.CountSavedBy(snapshots, p.moment.Time)
	for i, s := range slices.Backward(snapshots[:max(savedByMoment, 1)]) {
		if err := p.checkSnapshot(ctx, s); contents.IsPieceError(err) {
			p.addFault(id, fmt.Errorf("group %d cannot be restored to its state of %s: %w",
				id, contents.FormatTime(s.Last), err))
			continue
		} else if err != nil {
			return err
		}
		p.Snapshots[id] = s
		// Say from when the state is, unless this is the newest snapshot and is not after
		// the moment.
		if savedByMoment == 0 || i+1 < len(snapshots) {
			p.addWarning(id, "group %d, which is not a keyspace, is as it was at %s", id, contents.FormatTime(s.Last))
		}
		return nil
	}
	p.addWarning(id, "group %d is left out: none of its snapshots can be used", id)
	return nil
}

// checkEnds checks the plan p of a restore for truncated keyspaces. It compares the end of each
// chain that the restore will replay with the keyspace's watermark, and adds a fault for each
// truncated keyspace. It also adds one warning that names all keyspaces which are not known to be
// complete up to the requested time.
func (p *Plan) checkEnds() {
	var uncertain []string
	// at is the requested time, or zero if none was given. earliest becomes the time up to which
	// all keyspaces are complete.
	at, earliest := p.moment.Time, p.moment.Time
	for _, id := range slices.Sorted(maps.Keys(p.Keyspaces)) {
		c := p.Keyspaces[id].chain
		if c.AfterGap != nil {
			// The chain ends at a hole. That is not the end of the keyspace, so the watermark says
			// nothing about it.
			continue
		}
		// until is the time up to which the chain is known to have every write. err says that the
		// keyspace is truncated.
		until, err := p.Account.CompleteUntil(c)
		switch {
		case !at.IsZero() && !at.After(until):
			// The chain contains every write up to the requested time.
		case err != nil:
			p.addFault(id, fmt.Errorf("keyspace %s ends early: %w", c.Base.Name, err))
		case !at.IsZero():
			// The requested time is after until, so writes in between may be missing.
			uncertain = append(uncertain, c.Base.Name)
			if until.Before(earliest) {
				earliest = until
			}
		}
	}

	if len(uncertain) > 0 {
		p.addWarning(wholeCluster, "the backup of %s is known to be complete only up to %s: "+
			"a later write may be missing",
			contents.AbbreviateNames(uncertain), contents.FormatTime(earliest.UnixMilli()))
	}
}
