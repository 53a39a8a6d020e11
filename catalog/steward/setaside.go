package steward

import (
	"context"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// retirer is the optional part of a Restorer that stops and allows the writes of a keyspace which
// is set aside, by commands in the keyspace's own log.
type retirer interface {
	Retire(context.Context, wire.GroupID) bool
	Unretire(context.Context, wire.GroupID) error
}

// SetKeyspaceAside frees the name of a keyspace, and deletes nothing. The keyspace is kept,
// suspended, under the name that is returned, until somebody deletes it. It loses its trusted CAs,
// and a link that it has stops. It needs no quorum of the keyspace.
//
// A keyspace that was replaced already keeps its name, and no longer expires. The cluster must have
// upgrade level 8.
func (a *Admin) SetKeyspaceAside(ctx context.Context, name string) (newName string, _ error) {
	if err := a.RequireLevel(ctx, level.Version08, "setting a keyspace aside"); err != nil {
		return "", err
	}
	if err := a.checkCanChangeKeyspaces(); err != nil {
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
		holder, hasMoved := a.nextHolder(ctx, name, id)
		if !hasMoved || wire.CodeOf(err) != wire.CodeConflict {
			return "", err
		}
		id = holder // A restore has moved the name meanwhile.
	}
}

// setAsideForGood sets the keyspace id aside without an expiry, and returns its name afterwards.
func (a *Admin) setAsideForGood(ctx context.Context, id wire.GroupID, name string) (string, error) {
	if g, _ := a.s.cfg.Meta.View().FindGroup(id); g.Name == name && g.Until != 0 {
		return name, a.KeepKeyspace(ctx, id)
	}
	newName := derivedName(name, catalog.ReplacedSuffix(id))
	return newName, a.setAside(ctx, id, name, newName, catalog.Forever)
}

// setAside takes name from the keyspace id, which is then kept as newName up to the time until.
func (a *Admin) setAside(ctx context.Context, id wire.GroupID, name, newName string, until int64) error {
	// The keyspace loses its CAs and its name, so its clients must not land in another keyspace.
	if err := a.beforeDelete(ctx, id); err != nil {
		return err
	}

	g, _ := a.s.cfg.Meta.View().FindGroup(id)
	err := a.whileSealed(ctx, &g, func() error {
		r, err := a.s.propose(ctx, catalog.SetAside{ID: id, Name: name, NewName: newName, Until: until})
		switch {
		case err != nil || !r.Outcome.Refused():
			return err
		case r.Outcome == catalog.RefusedName:
			return &wire.Error{Code: wire.CodeConflict, Group: id, Detail: "another keyspace has the name " + newName}
		}
		return nameMoved(id)
	})
	if err != nil {
		return err
	}

	// If the keyspace could not be sealed, a node that is cut off from group 0 would go on taking
	// writes under the old name. If retiring fails too, the keyspace does not expire, so such
	// writes are kept.
	if keyspaces, ok := a.s.restorer.(retirer); ok {
		keyspaces.Retire(ctx, id)
	}
	return nil
}

// KeepKeyspace ends the expiry of a keyspace that is set aside, so that only an operator deletes
// it. It does nothing below upgrade level 8, where a keyspace is kept by not retiring it. It is
// exported for flotilla's own packages.
func (a *Admin) KeepKeyspace(ctx context.Context, id wire.GroupID) error {
	if a.s.cfg.Meta.View().Level() < level.Version08 {
		return nil
	}
	return a.decideAndPropose(ctx, func(*catalog.View) (catalog.Change, error) {
		return catalog.Keep{ID: id}, nil
	})
}

// keepBelowLevel8 ends the expiry of g, if it is a replaced keyspace, before its suspension
// changes. From upgrade level 8 on, the command SetSuspended does that itself.
//
// Below that level the catalog cannot record it, and an older version may lead group 0. But no
// version lets a keyspace expire that is not retired, so the retirement is undone.
func (a *Admin) keepBelowLevel8(ctx context.Context, g *catalog.Group) error {
	keyspaces, ok := a.s.restorer.(retirer)
	if !ok || g.FormerName == "" || a.s.cfg.Meta.View().Level() >= level.Version08 {
		return nil
	}
	return keyspaces.Unretire(ctx, g.ID)
}
