package keyspaces

import (
	"context"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/internal/host/steward"
	"flotilla/raft/wire"
)

// SetAside frees the name of a keyspace, and deletes nothing. The keyspace is kept,
// suspended, under the name that is returned, until somebody deletes it. It loses its trusted CAs,
// and a link that it has stops. It needs no quorum of the keyspace.
//
// A keyspace that was replaced already keeps its name, and no longer expires.
func (lc *Lifecycle) SetAside(ctx context.Context, name string) (newName string, _ error) {
	if err := lc.admin.CheckCanChangeKeyspaces(ctx); err != nil {
		return "", err
	}
	id, err := lc.admin.FindKeyspace(ctx, name)
	if err != nil {
		return "", err
	}

	// Unlike changeByName, this never goes on after a success: the name is free then, and its next
	// owner is another keyspace.
	for {
		newName, err := lc.setAsideForGood(ctx, id, name)
		if err == nil {
			return newName, nil
		}
		owner, hasMoved := lc.admin.NextOwner(name, id)
		if !hasMoved || wire.CodeOf(err) != wire.CodeConflict {
			return "", err
		}
		id = owner // A restore has moved the name meanwhile.
	}
}

// setAsideForGood sets the keyspace id aside without an expiry, and returns its name afterwards.
func (lc *Lifecycle) setAsideForGood(ctx context.Context, id wire.GroupID, name string) (string, error) {
	v := lc.admin.View()
	g, _ := v.FindGroup(id)
	if g.Name != name {
		return "", steward.NameMoved(id)
	}
	if g.Stage().IsSetAside() {
		return name, lc.admin.KeepKeyspace(ctx, id)
	}
	newName := steward.FreeNameFor(v, id, name, stage.ReplacedSuffix(id))
	return newName, lc.keepAside(ctx, &g, newName, catalog.Forever)
}

// keepAside is takeName for a keyspace that stays for a while, and so is retired.
func (lc *Lifecycle) keepAside(ctx context.Context, g *catalog.Group, newName string, until int64) error {
	if err := lc.takeName(ctx, g, newName, until); err != nil {
		return err
	}
	// If the keyspace could not be sealed, a node that is cut off from group 0 would go on taking
	// writes under the old name. If retiring fails too, the keyspace does not expire, so such
	// writes are kept.
	lc.Retire(ctx, g.ID)
	return nil
}

// takeName takes the name from the keyspace g, which is then called newName, and has the given
// catalog.Group.Until.
func (lc *Lifecycle) takeName(ctx context.Context, g *catalog.Group, newName string, until int64) error {
	// The keyspace loses its CAs and its name, so its clients must not land in another keyspace.
	if err := lc.admin.BeforeDelete(ctx, g.ID); err != nil {
		return err
	}
	return lc.whileSealed(ctx, g, func() error {
		change := catalog.SetAside{ID: g.ID, Name: g.Name, NewName: newName, Until: until, At: time.Now().UnixMilli()}
		return lc.admin.SetAside(ctx, lc.withLastRevisions(ctx, change))
	})
}
