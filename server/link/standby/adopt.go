package standby

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
	"flotilla/server/link"
	"flotilla/server/link/source"
)

// A link that came with a restored cluster never fences its source, because the restore may be a
// drill. But a drill gets no declaration without --not-a-drill. A cluster that has one is the real
// standby, so its loop adopts those links, and they fence again
// (server/link/DESIGN.md#inherited-links).

// adoptable returns the names of the keyspaces here whose inherited links the declaration d adopts,
// sorted. Those are the links with its addresses, and those of the keyspaces in linked, which the
// source's ids show to lead there by whatever address.
func adoptable(d catalog.Standby, here map[string]*side, linked []pair) (names []string) {
	isLinked := map[string]bool{}
	for _, p := range linked {
		isLinked[p.name] = true
	}
	for name, k := range here {
		leadsThere := isLinked[name] || linkwire.ShareAMember(k.link.Endpoints, d.Of)
		if k.link.MayBeAdopted() && d.Covers(name) && leadsThere {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// adoptable is the function of that name for a source that has been read.
func (c *comparison) adoptable() []string {
	return adoptable(c.declared, c.keyspacesHere, slices.Concat(c.copies, c.needFence))
}

// adoptableNow leaves out the links that have none of the declared addresses yet. Adopted now, they
// would fence whatever runs at their own, which the declaration does not name.
func (c *comparison) adoptableNow() []string {
	return adoptable(c.declared, c.keyspacesHere, nil)
}

// newFences returns the keyspaces that the declaration lets fence with no further command, sorted.
// They have taken over, and their links are adopted or get a new address. In both cases this may be
// a drill and the original be production's, because a restored source keeps its tenant ids.
func (c *comparison) newFences() []string {
	names := switchedAmong(c.adoptable(), c.keyspacesHere)
	// An original that is fenced counts too, because only one of the addresses has been asked.
	for name, k := range c.keyspacesHere {
		hasTakenOver := k.link.State == linkwire.Switched && k.isLinkedToTenantOf(c.keyspacesThere[name])
		isNew := func(address string) bool {
			return !linkwire.ShareAMember(k.link.Endpoints, []string{address})
		}
		if hasTakenOver && c.declared.Covers(name) && slices.ContainsFunc(c.declared.Of, isNew) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// withLaterAdoptions adds to adopts the keyspaces that d may adopt later, with no further command:
// those whose inherited link is busy with a copy, and in a restored cluster without a declaration,
// those that do not answer.
func withLaterAdoptions(adopts []string, d catalog.Standby, here map[string]*side, view *catalog.View) []string {
	awaitsDeclaration := bootstrap.IsRestored(view) && view.Standby().IsZero()
	for name, k := range here {
		isBusy := k.link.IsInherited() && k.link.Follows() && linkwire.ShareAMember(k.link.Endpoints, d.Of)
		if d.Covers(name) && (isBusy || awaitsDeclaration && !k.Known) {
			adopts = append(adopts, name)
		}
	}
	slices.Sort(adopts)
	return slices.Compact(adopts)
}

// switchedAmong returns those of the named keyspaces that have taken over from their originals.
func switchedAmong(names []string, here map[string]*side) (switched []string) {
	for _, name := range names {
		if here[name].link.State == linkwire.Switched {
			switched = append(switched, name)
		}
	}
	return switched
}

// adoptLinks adopts the links of the named keyspaces.
func (k *Keeper) adoptLinks(ctx context.Context, here map[string]*side, names []string) error {
	// A keyspace without a quorum must not delay the next pass for long.
	ctx, cancel := context.WithTimeout(ctx, pollInterval)
	defer cancel()
	var adopting errgroup.Group
	adopting.SetLimit(maxCopies)
	for _, name := range names {
		adopting.Go(func() error { return guard.Catch(func() error { return k.adopt(ctx, here[name].Group) }) })
	}
	return adopting.Wait()
}

func (k *Keeper) adopt(ctx context.Context, id wire.GroupID) error {
	const anyTerm = 0
	change := linkwire.Change{Step: linkwire.Adopt, Attempt: link.NewAttemptID(k.host.View(), id)}
	_, _, err := k.cfg.Keyspaces.ChangeLink(ctx, id, anyTerm, change)
	return err
}

// adoptByAddress adopts the links that have the addresses of the declaration d, and reports whether
// none can be left. It needs no answer from the source. A standby that was restored in the disaster
// that took its source must fence that source as soon as it returns.
func (k *Keeper) adoptByAddress(ctx context.Context, d catalog.Standby) (isDone bool) {
	here, err := k.readSides(ctx)
	if err != nil || k.adoptLinks(ctx, here, adoptable(d, here, nil)) != nil {
		return false
	}
	for _, keyspace := range here {
		if !keyspace.Known {
			return false
		}
	}
	return true
}

// readSides returns the keyspaces of this cluster.
func (k *Keeper) readSides(ctx context.Context) (map[string]*side, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	site, err := k.cfg.Keyspaces.Site(ctx, k.cfg.Port(), nil)
	if err != nil {
		return nil, err
	}
	return sidesOf(site), nil
}

// planAdoption adds to p, whose source does not answer, the links that its declaration would adopt.
// If there are inherited links with other addresses only, it names those of one.
func (k *Keeper) planAdoption(ctx context.Context, p *ops.StandbyPlan) {
	here, err := k.readSides(ctx)
	if err != nil {
		return // The plan has its failure already.
	}
	p.Adopts = adoptable(p.Declared, here, nil)
	p.Fences = switchedAmong(p.Adopts, here)
	for _, name := range slices.Sorted(maps.Keys(here)) {
		l := here[name].link
		if len(p.Adopts) == 0 && l.MayBeAdopted() && p.Declared.Covers(name) {
			addresses, _ := source.CutKeyspace(l.Endpoints)
			p.Failure = fmt.Sprintf("the source does not answer, so a restored standby must declare it as its links name it: %.300s",
				strings.Join(addresses, ","))
			return
		}
	}
}
