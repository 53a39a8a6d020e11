package steward

import (
	"context"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
)

// SetKeyspaceAside frees the name of a keyspace, and deletes nothing. The keyspace is kept,
// suspended, under the name that is returned, until somebody deletes it. It loses its trusted CAs,
// and a link that it has stops. It needs no quorum of the keyspace.
//
// A keyspace that was replaced already keeps its name, and no longer expires.
func (a *Admin) SetKeyspaceAside(ctx context.Context, name string) (newName string, _ error) {
	if err := a.checkCanChangeKeyspaces(ctx); err != nil {
		return "", err
	}
	id, err := a.FindKeyspace(ctx, name)
	if err != nil {
		return "", err
	}

	// Unlike changeByName, this never goes on after a success: the name is free then, and its next
	// holder is another keyspace.
	for {
		newName, err := a.setAsideForGood(ctx, id, name)
		if err == nil {
			return newName, nil
		}
		holder, hasMoved := a.nextHolder(name, id)
		if !hasMoved || wire.CodeOf(err) != wire.CodeConflict {
			return "", err
		}
		id = holder // A restore has moved the name meanwhile.
	}
}

// setAsideForGood sets the keyspace id aside without an expiry, and returns its name afterwards.
func (a *Admin) setAsideForGood(ctx context.Context, id wire.GroupID, name string) (string, error) {
	v := a.s.cfg.Meta.View()
	g, _ := v.FindGroup(id)
	if g.Name != name {
		return "", nameMoved(id)
	}
	if g.Stage().IsSetAside() {
		return name, a.KeepKeyspace(ctx, id)
	}
	newName := freeNameFor(v, id, name, stage.ReplacedSuffix(id))
	return newName, a.setAside(ctx, &g, newName, catalog.Forever)
}

// freeNameFor returns the name that the keyspace id gets when it is set aside, which is name with a
// suffix. A tenant may have or have had just that name, and must not keep id from leaving.
func freeNameFor(v *catalog.View, id wire.GroupID, name, suffix string) string {
	candidate := stage.WithSuffix(name, suffix)
	for n := 2; ; n++ {
		holder, isTaken := v.NameHolder(candidate)
		if holder == id || (!isTaken && v.Reservation(candidate).State != catalog.NameReserved) {
			return candidate
		}
		candidate = stage.WithSuffix(name, fmt.Sprint("-", n, suffix))
	}
}

// setAside is takeName for a keyspace that stays for a while, and so is retired.
func (a *Admin) setAside(ctx context.Context, g *catalog.Group, newName string, until int64) error {
	if err := a.takeName(ctx, g, newName, until); err != nil {
		return err
	}
	// If the keyspace could not be sealed, a node that is cut off from group 0 would go on taking
	// writes under the old name. If retiring fails too, the keyspace does not expire, so such
	// writes are kept.
	a.s.retire(ctx, g.ID)
	return nil
}

// takeName takes the name from the keyspace g, which is then called newName, and has the given
// catalog.Group.Until.
func (a *Admin) takeName(ctx context.Context, g *catalog.Group, newName string, until int64) error {
	// The keyspace loses its CAs and its name, so its clients must not land in another keyspace.
	if err := a.beforeDelete(ctx, g.ID); err != nil {
		return err
	}
	return a.whileSealed(ctx, g, func() error {
		change := catalog.SetAside{ID: g.ID, Name: g.Name, NewName: newName, Until: until, At: time.Now().UnixMilli()}
		r, err := a.s.propose(ctx, change)
		switch {
		case err != nil || !r.Outcome.Refused():
			return err
		case r.Outcome == catalog.RefusedName:
			return &wire.Error{Code: wire.CodeConflict, Group: g.ID, Detail: "another keyspace has the name " + newName}
		}
		return nameMoved(g.ID)
	})
}

// retire ends the writes of the keyspace id, which is set aside, and reports whether it has.
func (s *Steward) retire(ctx context.Context, id wire.GroupID) bool {
	return s.restorer != nil && s.restorer.Retire(ctx, id)
}

// KeepKeyspace ends the expiry of a keyspace that is set aside, so that only an operator deletes
// it. It is exported for flotilla's own packages.
func (a *Admin) KeepKeyspace(ctx context.Context, id wire.GroupID) error {
	return a.decideAndPropose(ctx, func(*catalog.View) (catalog.Change, error) {
		return catalog.Keep{ID: id}, nil
	})
}
