package steward

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// DeleteGroup deletes a data group and its data on all nodes.
func (a *Admin) DeleteGroup(ctx context.Context, id wire.GroupID) error {
	return a.correctErrorIfClosed(id, a.deleteGroup(ctx, id, anyName, Gently))
}

// ForceDeleteGroup deletes a group without closing it, so it also works for a group that has no
// majority.
func (a *Admin) ForceDeleteGroup(ctx context.Context, id wire.GroupID) error {
	return a.correctErrorIfClosed(id, a.deleteGroup(ctx, id, anyName, Force))
}

// ForceReplaceGroup routes the keys of a group to a new, empty group of the same kind, and returns
// the new group's id.
func (a *Admin) ForceReplaceGroup(ctx context.Context, id wire.GroupID) (wire.GroupID, error) {
	return a.SucceedGroup(ctx, id, Succession{})
}

// ForceRestoreGroup is like ForceReplaceGroup, but the new group begins with the state in r, as for
// ImportGroup.
func (a *Admin) ForceRestoreGroup(ctx context.Context, id wire.GroupID, r io.Reader) (wire.GroupID, error) {
	return a.SucceedGroup(ctx, id, Succession{State: r})
}

// Succession says how SucceedGroup replaces a group. Each field may be nil, and an error from a
// function stops the replacement.
type Succession struct {
	// State is what the successor begins with, as for ImportGroup. Without it, that is empty.
	State io.Reader
	// Prepare is called once, before the successor gets any keys.
	Prepare func(ctx context.Context, successor wire.GroupID) error
	// Confirm is called before the keys are routed to the successor, and again before the old group
	// is deleted.
	Confirm func(context.Context) error
}

// SucceedGroup creates a successor of group id, routes the keys to it, and deletes the old group.
// It is exported for the packages server and server/backup.
//
// If a step fails once the successor is confirmed, it returns its id with CodeUnknownOutcome.
func (a *Admin) SucceedGroup(ctx context.Context, id wire.GroupID, how Succession) (wire.GroupID, error) {
	v := a.s.cfg.Meta.View()
	// Before creating anything, check that the group has keys routed to it. handOverShards is
	// called only for its error.
	if _, err := handOverShards(v, id, id); err != nil {
		return 0, err
	}

	old, _ := v.FindGroup(id)
	successor, err := a.createSuccessor(ctx, old.Kind, how.State)
	if err != nil {
		return 0, err
	}

	// The old group may take writes until its keys have moved, so its replicas are set aside at
	// both steps. The second time adds nothing unless they have changed.
	confirmAndKeep := func() error {
		if how.Confirm != nil {
			if err := how.Confirm(ctx); err != nil {
				return err
			}
		}
		if a.s.cfg.KeepReplaced == nil {
			return nil
		}
		return a.s.cfg.KeepReplaced(ctx, id)
	}
	if how.Prepare != nil {
		err = how.Prepare(ctx, successor)
	}
	if err == nil {
		err = confirmAndKeep()
	}
	if err != nil {
		// No keys are routed to the successor, so it does no harm if it is left.
		_ = a.ForceDeleteGroup(ctx, successor)
		return 0, err
	}

	err = a.s.retry(ctx, func() error {
		return a.decideAndPropose(ctx, func(v *catalog.View) (catalog.Change, error) {
			return handOverShards(v, id, successor)
		})
	})
	if err == nil {
		err = confirmAndKeep()
	}
	if err == nil {
		err = a.s.retry(ctx, func() error { return a.ForceDeleteGroup(ctx, id) })
	}
	if err != nil {
		return successor, &wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Group:  id,
			Detail: fmt.Sprintf("group %d was made to replace it, but then: %v", successor, err),
		}
	}
	return successor, nil
}

func (a *Admin) createSuccessor(ctx context.Context, kind string, state io.Reader) (wire.GroupID, error) {
	if state == nil {
		return a.CreateGroup(ctx, kind, nil)
	}
	return a.ImportGroup(ctx, kind, state)
}

// handOverShards returns the change that routes all keys of one group to another. Keys are routed
// in shards, and each Claim assigns one shard. It fails if the first group has no shard.
func handOverShards(v *catalog.View, from, to wire.GroupID) (catalog.Change, error) {
	change := catalog.AssignShards{IfVersion: v.Routing.Version}
	for shard := range wire.Shard(wire.Shards) {
		if v.Routing.Shards[shard] == from {
			change.Claims = append(change.Claims, catalog.Claim{
				From:  shard,
				To:    shard + 1,
				Group: to,
			})
		}
	}
	if len(change.Claims) == 0 {
		return nil, &wire.Error{
			Code:   wire.CodeConflict,
			Group:  from,
			Detail: "no keys are routed to it, so it needs no successor: use `flotilla group delete --unsafe-force`",
		}
	}
	return change, nil
}

// DeleteKeyspace deletes a keyspace, or cancels its import. The name is free again afterwards. Like
// DeleteGroup, it needs a majority of the keyspace's voters.
//
// If the continuous backup lacks some of its changes, the nodes keep the keyspace, suspended, as
// NAME-deleted-GROUP until those are uploaded. Meanwhile a repeated call succeeds, under either
// name.
func (a *Admin) DeleteKeyspace(ctx context.Context, name string) error {
	return a.deleteKeyspace(ctx, name, Gently)
}

// ForceDeleteKeyspace deletes a keyspace as ForceDeleteGroup does. It does not wait for the backup.
func (a *Admin) ForceDeleteKeyspace(ctx context.Context, name string) error {
	return a.deleteKeyspace(ctx, name, Force)
}

// deleteKeyspace looks up the keyspace or the import that has this name (NameHolder), and deletes
// its group. how is Gently to close the group first, or Force not to.
func (a *Admin) deleteKeyspace(ctx context.Context, name string, how Removal) error {
	id, err := a.find(ctx, name, (*catalog.View).NameHolder)
	if err == nil {
		return a.deleteTenant(ctx, id, name, how)
	}
	if g, found := a.beingDeleted(name, err); found && how == Gently {
		return a.awaitDeletion(ctx, &g)
	}
	// The lookup has failed, perhaps because group 0 did not answer. An earlier attempt may have
	// closed the keyspace already, and the error should say so. Take the group's id from the local
	// catalog for that.
	if last, known := a.s.cfg.Meta.View().NameHolder(name); known {
		return a.correctErrorIfClosed(last, err)
	}
	return err
}

// deleteTenant deletes the keyspace id, which had the name when the operator's command arrived. The
// operator means its tenant. So if a restore or a new copy takes the name first, deleteTenant goes
// on with the successor, and leaves the replaced group alone.
func (a *Admin) deleteTenant(ctx context.Context, id wire.GroupID, name string, how Removal) error {
	tenant := a.s.cfg.Meta.View().TenantOf(id)
	wasSetAside := a.s.cfg.Meta.View().StageOf(id).IsSetAside()
	for {
		err := a.correctErrorIfClosed(id, a.deleteGroup(ctx, id, name, how))
		if !errors.Is(err, ErrNameMoved) {
			// After a success, group 0 has checked that id had the name, so any holder came later.
			return err
		}
		v := a.s.cfg.Meta.View()
		switch holder, isTaken := v.Keyspace(name); {
		case isTaken && holder != id && v.TenantOf(holder) == tenant:
			id = holder
		case wasSetAside && isTaken:
			return err // A resumption has given the name to a copy.
		case isDeletedOrDeleting(v, id):
			return nil // Another deletion was first.
		default:
			return err
		}
	}
}

// correctErrorIfClosed corrects err, the error of a deletion of group id. If this node's replica
// shows that an earlier attempt has closed the group, a plain refusal would wrongly suggest that
// the group goes on working. So the result is then the error of closedNotDeleted. Otherwise it
// returns err.
func (a *Admin) correctErrorIfClosed(id wire.GroupID, err error) error {
	// Keep a success, and an error that already says that the outcome for this group is unknown
	// (Ambiguous).
	if e, ok := errors.AsType[*wire.Error](err); err == nil || (ok && e.Ambiguous() && e.Group == id) {
		return err
	}
	if g, found := a.s.cfg.Meta.View().FindGroup(id); !found || g.Deleted || a.s.cfg.Close == nil {
		return err
	}
	if r, _ := a.s.cfg.Engine.Replica(id); r.Closed {
		return closedNotDeleted(id, err)
	}
	return err
}

// closedNotDeleted returns the error for a deletion that has closed the group, but has not removed
// it from the catalog. cause says why not.
func closedNotDeleted(id wire.GroupID, cause error) error {
	return &wire.Error{
		Code:   wire.CodeUnknownOutcome,
		Group:  id,
		Cause:  cause,
		Detail: "it is closed for good, and is deleted as soon as group 0 takes the change",
	}
}

// deleteGroup deletes group id. If the group has lost the given name, the error is ErrNameMoved.
func (a *Admin) deleteGroup(ctx context.Context, id wire.GroupID, name string, how Removal) error {
	if a.closesFirst(how) {
		if err := a.checkMayAct(ctx); err != nil {
			return err
		}
		// Closing cannot be undone. So first catch up with group 0, which makes sure that the
		// catalog is current, and that group 0 is able to finish the deletion.
		if err := a.s.cfg.Meta.CatchUp(ctx); err != nil {
			return err
		}
	}

	v := a.s.cfg.Meta.View()
	g, _ := v.FindGroup(id)
	if g.Name == "" {
		return a.deleteUnnamed(ctx, id, name, how)
	}
	return a.deleteNamed(ctx, &g, name, how)
}

// closesFirst reports whether a group gets a last entry in its own log before it is deleted.
func (a *Admin) closesFirst(how Removal) bool { return how != Force && a.s.cfg.Close != nil }

// deleteUnnamed deletes a group that is no keyspace, or is still being imported, or is deleted
// already. Only the first has anything to close. An import that ends at this very moment is deleted
// all the same, before any client can have used it.
func (a *Admin) deleteUnnamed(ctx context.Context, id wire.GroupID, name string, how Removal) error {
	v := a.s.cfg.Meta.View()
	if g, found := v.FindGroup(id); !found || g.Deleted || !a.closesFirst(how) {
		return a.deleteUnclosed(ctx, id, name)
	}
	if err := checkDeletable(v, id); err != nil {
		return err
	}
	if err := a.s.closeGroup(ctx, id); err != nil {
		return err
	}
	return a.deleteClosed(ctx, id)
}

// deleteUnclosed removes group id from the catalog at once.
func (a *Admin) deleteUnclosed(ctx context.Context, id wire.GroupID, name string) error {
	return a.decideAndPropose(ctx, func(v *catalog.View) (catalog.Change, error) {
		if err := cmp.Or(checkDeletable(v, id), checkStillNamed(v, id, name)); err != nil {
			return nil, err
		}
		return catalog.DeleteGroup{ID: id}, a.beforeDelete(ctx, id)
	})
}

// deleteClosed removes group id, which is closed, from the catalog.
func (a *Admin) deleteClosed(ctx context.Context, id wire.GroupID) error {
	r, err := a.s.proposeUntilDone(ctx, catalog.DeleteGroup{ID: id})
	if err != nil || r.Outcome.Refused() {
		return closedNotDeleted(id, err)
	}
	return nil
}

// closeGroup closes group id.
func (s *Steward) closeGroup(ctx context.Context, id wire.GroupID) error {
	return s.unlessCutOff(ctx, s.cfg.Close(ctx, id))
}

// unlessCutOff checks a refusal for want of a quorum. A group that seems to have none may be sound,
// if it is this node that was cut off or removed meanwhile. The operator must not be advised to use
// force then.
func (s *Steward) unlessCutOff(ctx context.Context, refusal error) error {
	if wire.CodeOf(refusal) == wire.CodeUnsafe {
		return cmp.Or(s.cfg.Meta.CatchUp(ctx), refusal)
	}
	return refusal
}

// checkDeletable returns why group id cannot be deleted, or nil.
func checkDeletable(v *catalog.View, id wire.GroupID) error {
	_, found := v.FindGroup(id)
	_, importing := v.FindImport(id)
	switch {
	case id == wire.MetadataGroup:
		return &wire.Error{
			Code:   wire.CodeConflict,
			Group:  id,
			Detail: "it holds the cluster's metadata",
		}
	case !found && !importing:
		return &wire.Error{
			Code:   wire.CodeConflict,
			Group:  id,
			Detail: "the cluster has no such group",
		}
	case slices.Contains(v.Routing.Shards[:], id):
		return &wire.Error{Code: wire.CodeConflict, Group: id, Detail: "keys are routed to it"}
	}
	return nil
}
