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
	return a.CorrectErrorIfClosed(id, a.deleteGroup(ctx, id, Gently))
}

// ForceDeleteGroup deletes a group without closing it, so it also works for a group that has no
// majority.
func (a *Admin) ForceDeleteGroup(ctx context.Context, id wire.GroupID) error {
	return a.CorrectErrorIfClosed(id, a.deleteGroup(ctx, id, Force))
}

// ReplaceOption is as in package flotilla.
type ReplaceOption uint8

// AcceptLoss sets Succession.AcceptLoss.
const AcceptLoss ReplaceOption = 1

// ForceReplaceGroup gives the keys or the name of a group to a new, empty group of the same kind,
// and returns the new group's id.
func (a *Admin) ForceReplaceGroup(ctx context.Context, id wire.GroupID, options ...ReplaceOption) (wire.GroupID, error) {
	return a.SucceedGroup(ctx, id, Succession{AcceptLoss: slices.Contains(options, AcceptLoss)})
}

// ForceRestoreGroup is like ForceReplaceGroup, but the new group begins with the state in r, as for
// ImportGroup.
func (a *Admin) ForceRestoreGroup(
	ctx context.Context,
	id wire.GroupID,
	r io.Reader,
	options ...ReplaceOption,
) (wire.GroupID, error) {
	return a.SucceedGroup(ctx, id, Succession{State: r, AcceptLoss: slices.Contains(options, AcceptLoss)})
}

// Succession says how SucceedGroup replaces a group. Each field may be zero, and an error from a
// function stops the replacement.
type Succession struct {
	// State is what the successor begins with, as for ImportGroup. Without it, that is empty.
	State io.Reader
	// Prepare is called once, before the successor gets any keys.
	Prepare func(ctx context.Context, successor wire.GroupID) error
	// Confirm is called before the keys are routed to the successor, and again before the old group
	// is deleted.
	Confirm func(context.Context) error
	// AcceptLoss goes on even if only the files of a program's machine hold a replica's state.
	AcceptLoss bool
}

// SucceedGroup creates a successor of group id, gives it the keys or the name, and deletes the old
// group. It is exported for the packages server and server/backup.
//
// If a step fails once the successor is confirmed, it returns its id with CodeUnknownOutcome.
func (a *Admin) SucceedGroup(ctx context.Context, id wire.GroupID, how Succession) (wire.GroupID, error) {
	v := a.s.cfg.Meta.View()
	old, _ := v.FindGroup(id)
	// Before creating anything, check that the group has a name, or keys routed to it.
	// handOverShards is called only for its error.
	if _, err := handOverShards(v, id, id); err != nil && old.PlainName == "" {
		return 0, err
	}

	keep := func() error {
		if a.s.cfg.KeepReplaced == nil {
			return nil
		}
		return a.s.cfg.KeepReplaced(ctx, id, how.AcceptLoss)
	}
	// If a replica cannot be set aside, refuse before there is a successor.
	if err := keep(); err != nil {
		return 0, err
	}

	successor, err := a.createSuccessor(ctx, old.Kind, how.State)
	if err != nil {
		return 0, err
	}

	// The old group may take writes until its keys have moved, so its replicas are set aside again
	// at both steps. That adds nothing unless they have changed.
	confirmAndKeep := func() error {
		if how.Confirm != nil {
			if err := how.Confirm(ctx); err != nil {
				return err
			}
		}
		return keep()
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

	if old.PlainName != "" {
		err = a.handOverName(ctx, &old, successor)
	} else {
		err = a.handOverKeys(ctx, id, successor, confirmAndKeep)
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

// handOverKeys routes the keys of group id to its successor, and deletes it if confirm agrees.
func (a *Admin) handOverKeys(ctx context.Context, id, successor wire.GroupID, confirm func() error) error {
	err := a.s.retry(ctx, func() error {
		return a.decideAndPropose(ctx, func(v *catalog.View) (catalog.Change, error) {
			return handOverShards(v, id, successor)
		})
	})
	if err != nil {
		return err
	}
	if err := confirm(); err != nil {
		return err
	}
	return a.s.retry(ctx, func() error { return a.ForceDeleteGroup(ctx, id) })
}

// handOverName deletes the named group old and gives its name to its successor, in one command. So
// the name is never free, and nobody creates an empty group for it.
func (a *Admin) handOverName(ctx context.Context, old *catalog.Group, successor wire.GroupID) error {
	if _, err := a.s.proposeUntilDone(ctx, catalog.DeleteGroup{ID: old.ID, Successor: successor}); err != nil {
		return err
	}
	// The command changes nothing if another call has deleted or replaced the group first.
	if err := a.CatchUp(ctx); err != nil {
		return err
	}
	if owner, _ := a.View().NamedGroup(old.PlainName); owner != successor {
		return conflictError("it did not get the name %q, because a concurrent call changed that name", old.PlainName)
	}
	return nil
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
			Code:  wire.CodeConflict,
			Group: from,
			Detail: "it has no name and no keys are routed to it, so it cannot have a successor: " +
				"if it has lost its quorum, use Host.Recover or `flotilla cluster recover`",
		}
	}
	return change, nil
}

// CorrectErrorIfClosed corrects err, the error of a deletion of group id. If this node's replica
// shows that an earlier attempt has closed the group, a plain refusal would wrongly suggest that
// the group goes on working. So the result is then the error of closedNotDeleted. Otherwise it
// returns err.
func (a *Admin) CorrectErrorIfClosed(id wire.GroupID, err error) error {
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

// deleteGroup deletes group id, or has the keyspaces do so if it is one of them.
func (a *Admin) deleteGroup(ctx context.Context, id wire.GroupID, how Removal) error {
	if err := a.CheckCanDelete(ctx, how); err != nil {
		return err
	}
	switch {
	case a.View().NameOf(id) == "":
		return a.DeleteUnnamed(ctx, id, AnyName, how)
	case a.s.cfg.Keyspaces == nil:
		return ErrProgramLacksKeyspaces
	}
	return a.s.cfg.Keyspaces.DeleteGroup(ctx, id, how == Force)
}

// CheckCanDelete precedes a deletion. Closing a group cannot be undone, so it catches up with group
// 0. That makes sure that the catalog is current, and that group 0 can finish the deletion.
func (a *Admin) CheckCanDelete(ctx context.Context, how Removal) error {
	if !a.closesFirst(how) {
		return nil
	}
	if err := a.CheckMayAct(ctx); err != nil {
		return err
	}
	return a.CatchUp(ctx)
}

// closesFirst reports whether a group gets a last entry in its own log before it is deleted.
func (a *Admin) closesFirst(how Removal) bool { return how != Force && a.s.cfg.Close != nil }

// DeleteUnnamed deletes a group that is no keyspace, or is still being imported, or is deleted
// already. Only the first has anything to close. An import that ends at this very moment is deleted
// all the same, before any client can have used it.
func (a *Admin) DeleteUnnamed(ctx context.Context, id wire.GroupID, name string, how Removal) error {
	v := a.s.cfg.Meta.View()
	if g, found := v.FindGroup(id); !found || g.Deleted || !a.closesFirst(how) {
		return a.deleteUnclosed(ctx, id, name)
	}
	if err := CheckDeletable(v, id); err != nil {
		return err
	}
	if err := a.CloseGroup(ctx, id); err != nil {
		return err
	}
	return a.DeleteClosed(ctx, id)
}

// deleteUnclosed removes group id from the catalog at once.
func (a *Admin) deleteUnclosed(ctx context.Context, id wire.GroupID, name string) error {
	return a.decideAndPropose(ctx, func(v *catalog.View) (catalog.Change, error) {
		if err := cmp.Or(CheckDeletable(v, id), CheckStillNamed(v, id, name)); err != nil {
			return nil, err
		}
		return catalog.DeleteGroup{ID: id}, a.BeforeDelete(ctx, id)
	})
}

// DeleteClosed removes group id, which is closed, from the catalog.
func (a *Admin) DeleteClosed(ctx context.Context, id wire.GroupID) error {
	r, err := a.s.proposeUntilDone(ctx, catalog.DeleteGroup{ID: id})
	if err != nil || r.Outcome.Refused() {
		return closedNotDeleted(id, err)
	}
	return nil
}

// CloseGroup makes group id commit a last entry, after which it acknowledges nothing.
func (a *Admin) CloseGroup(ctx context.Context, id wire.GroupID) error {
	return a.s.unlessCutOff(ctx, a.s.cfg.Close(ctx, id))
}

// CheckClosable returns the error with which CloseGroup would fail for lack of a quorum.
func (a *Admin) CheckClosable(ctx context.Context, id wire.GroupID) error {
	return a.s.unlessCutOff(ctx, a.s.cfg.CheckClosable(ctx, id))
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

// CheckDeletable returns why group id cannot be deleted, or nil.
func CheckDeletable(v *catalog.View, id wire.GroupID) error {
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
