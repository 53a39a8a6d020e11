package steward

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
)

// NothingReplaced returns the error of a replacement that cause has stopped, or nil if that is nil.
func NothingReplaced(cause error) error {
	if cause == nil {
		return nil
	}
	// A client gets the Cause only if there is no Detail.
	return &wire.Error{Code: wire.CodeConflict, Cause: fmt.Errorf("nothing was replaced: %w", cause)}
}

// AbandonSuccessor makes sure that the group id does not get a name that it has not got yet. After
// that, the keyspace that was to be replaced may serve again if it still has its name.
//
// The successor is discarded, unless it is from before a recovery of group 0. That may have lost
// the swap, and the successor then has acknowledged writes, so it is kept.
func (a *Admin) AbandonSuccessor(ctx context.Context, id wire.GroupID) error {
	v := a.s.cfg.Meta.View()
	g, _ := v.FindGroup(id)
	// Any other group has had the name, and may have writes of its own, or is given up already.
	if !g.Stage().AwaitsName() || g.Until == catalog.Forever {
		return nil
	}
	mayHaveServed := slices.ContainsFunc(v.Recovery().Forks, func(f catalog.Fork) bool { return id < f.FirstFree })
	var change catalog.Change = catalog.Discard{ID: id, Name: g.Name}
	if g.IsKept() || mayHaveServed {
		change = catalog.Keep{ID: id}
	}
	r, err := a.s.propose(ctx, change)
	if err == nil && r.Outcome.Refused() {
		return conflictError("the successor has changed meanwhile: %v", r.Outcome)
	}
	return err
}

// SetTenant stores a keyspace's tenant id, which identifies it across restores.
func (a *Admin) SetTenant(ctx context.Context, id wire.GroupID, tenant uint64) error {
	return a.decideAndPropose(ctx, func(*catalog.View) (catalog.Change, error) {
		return catalog.SetTenant{ID: id, Tenant: tenant}, nil
	})
}

// SetLineage stores the lineage of the follower id, which is that of its source.
func (a *Admin) SetLineage(ctx context.Context, id wire.GroupID, lineage uint64) error {
	v := a.s.cfg.Meta.View()
	if g, _ := v.FindGroup(id); g.Lineage == lineage {
		return nil
	}
	return a.decideAndPropose(ctx, func(v *catalog.View) (catalog.Change, error) {
		return catalog.SetTenant{ID: id, Tenant: v.TenantOf(id), Lineage: lineage}, nil
	})
}

// ImportSuccessor stores state on this node, and imports it under temporaryName, as the
// successor of the keyspace called name. The successor gets that keyspace's settings, and the call
// waits for its voters. If id is not 0, the successor exists even after an error. It expires unless
// Swap gives it the name.
func (a *Admin) ImportSuccessor(ctx context.Context, name, temporaryName string, state io.Reader) (id wire.GroupID, _ error) {
	staged, err := a.s.cfg.Keyspaces.StageState(ctx, state)
	if err != nil {
		return 0, stageError(err)
	}
	successor := catalog.Import{Kind: catalog.KeyspaceKind, Name: temporaryName}
	prepare := func(ctx context.Context, id wire.GroupID) error { return a.s.prepareSwap(ctx, id, name) }
	return a.importStaged(ctx, successor, a.s.replacedUntil(ctx), staged, prepare)
}

// Swap describes the command that gives a name to a successor.
type Swap struct {
	Name string
	// Old is the group that must still have the name, or 0 if the name must be free.
	Old, Successor wire.GroupID
	// Policy comes to the successor with the name.
	Policy catalog.Policy
	// Resumes says that Old is set aside, and that the successor is its copy. See
	// catalog.Swap.Resumes.
	Resumes bool
	// Provenance says whose data the successor holds.
	Provenance catalog.Provenance
}

// Swap moves a name to a successor, and renames the old keyspace, in one command. It returns that
// keyspace's new name, and notes for the operator.
func (a *Admin) Swap(ctx context.Context, q Swap) (oldName string, notes []string, err error) {
	notes, err = a.admitNameAgain(ctx, q.Name, q.Provenance)
	if err != nil {
		return "", nil, err
	}
	swap := a.s.newSwap(ctx, q)
	// The command passes on only the tenant id that the old keyspace has stored, and one that an
	// early release has created has none. So it gets its id first.
	v := a.View()
	if g, _ := v.FindGroup(q.Old); q.Old != 0 && g.Tenant != v.TenantOf(q.Old) {
		if err := a.SetTenant(ctx, q.Old, v.TenantOf(q.Old)); err != nil {
			return "", nil, err
		}
	}
	oldName, err = a.s.swap(ctx, swap, q.Policy)
	return oldName, notes, err
}

// prepareSwap gives the group id, a successor, the settings of the keyspace called name. It then
// waits until all of the successor's voters that are up have a replica, and these are a majority.
func (s *Steward) prepareSwap(ctx context.Context, id wire.GroupID, name string) error {
	_, err := s.proposeUntilDone(ctx, catalog.PrepareSwap{ID: id, Name: name})
	if err == nil {
		err = s.retry(ctx, func() error {
			v, alive := s.cfg.Meta.View(), s.alive()
			g, _ := v.FindGroup(id)
			if g.Deleted || lacksOnlyDownVoters(v, &g, alive) || placement.Placed(v, &g) {
				return nil
			}
			return &wire.Error{
				Code:   wire.CodeNoLeader,
				Group:  id,
				Detail: "too few nodes have received the restored keyspace",
			}
		})
	}
	if err == nil {
		return nil
	}
	// whileCatalogInReach ends ctx with this code. err is then only that of the last attempt.
	if cause := context.Cause(ctx); wire.CodeOf(cause) == wire.CodeNoLeader {
		return &wire.Error{Code: wire.CodeNoLeader, Cause: cause, Detail: "nothing was replaced"}
	}
	return NothingReplaced(err)
}

// lacksOnlyDownVoters reports whether the imported keyspace g has a majority of its voters, but not
// yet its wanted members, and all the wanted voters that it lacks are down. Waiting cannot help
// then.
func lacksOnlyDownVoters(v *catalog.View, g *catalog.Group, alive func(wire.NodeID) bool) bool {
	if g.Settled() || v.AwaitsVoters(g) {
		return false
	}
	awaited := func(n wire.NodeID) bool { return alive(n) && !g.Members.IsVoter(n) }
	return !slices.ContainsFunc(g.Voters, awaited)
}

// newSwap returns the command that r describes.
func (s *Steward) newSwap(ctx context.Context, r Swap) catalog.Swap {
	v, id, old := s.cfg.Meta.View(), r.Successor, r.Old
	swap := catalog.Swap{
		ID:      id,
		Old:     old,
		Name:    r.Name,
		OldName: FreeNameFor(v, old, r.Name, stage.ReplacedSuffix(old)),
		Until:   s.replacedUntil(ctx),
		At:      time.Now().UnixMilli(),

		Provenance: s.withPolicyOfNames(r.Provenance),
	}
	if r.Resumes {
		// The name of the old keyspace may have the suffix of a deletion already.
		swap.OldName = FreeNameFor(v, id, r.Name, stage.DeletedSuffix(old))
		swap.Until, swap.Resumes = time.Now().Unix(), true
	}
	return swap
}

// swap proposes a swap, and returns the new name of the old keyspace.
func (s *Steward) swap(ctx context.Context, swap catalog.Swap, p catalog.Policy) (oldName string, _ error) {
	id, old, name := swap.ID, swap.Old, swap.Name
	// A successor has settings only from the keyspace that had the name when it was prepared. If
	// that is gone, they are another tenant's.
	if g, _ := s.cfg.Meta.View().FindGroup(id); old == 0 && !g.Settings.IsZero() {
		return "", NothingReplaced(ErrNameMoved)
	}

	var change catalog.Change = swap
	if !p.IsZero() {
		change = catalog.SwapWithPolicy{Swap: swap, Policy: p}
	}
	var r catalog.Result
	tries := 0
	err := s.retry(ctx, func() (err error) {
		tries++
		r, err = s.propose(ctx, change)
		return err
	})
	// A try whose answer was lost may have been applied. The next one is then refused if another
	// command has taken the name from the successor meanwhile.
	mayBeOvertaken := tries > 1 && r.Outcome.Refused() && mayHaveHadName(s.cfg.Meta.View(), id, old, name)
	switch {
	case err != nil || mayBeOvertaken:
		return "", &wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Group:  id,
			Cause:  err,
			Detail: "it is not known whether the keyspace was replaced",
		}
	case r.Outcome == catalog.RefusedReserved:
		return "", nameReserved(name)
	case r.Outcome.Refused():
		return "", &wire.Error{
			Code:   wire.CodeConflict,
			Detail: "nothing was replaced, because the keyspaces have changed meanwhile: " + r.Outcome.String(),
		}
	case old == 0:
		return "", nil
	}
	return swap.OldName, nil
}

// mayHaveHadName reports whether the successor id, which does not have name now, may have taken it
// from old earlier.
func mayHaveHadName(v *catalog.View, id, old wire.GroupID, name string) bool {
	g, _ := v.FindGroup(id)
	return g.Stage().HasLostName() || (g.Deleted && v.NameOf(old) != name)
}
