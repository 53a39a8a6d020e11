package steward

import (
	"context"

	"flotilla/raft/wire"
)

// changeByName calls change with the group of the keyspace called name. change must be safe to
// repeat, and must return only when this node has applied what it has proposed to group 0.
//
// An operator names a keyspace, but a command of group 0 names a group. A restore may give the name
// to another group between the lookup and the command, which then changes the keyspace that was
// replaced. So change is called again for each group that has got the name meanwhile. If the name
// moves after the command, the restore itself passes the change on.
func (a *Admin) changeByName(ctx context.Context, name string, change func(wire.GroupID) error) error {
	if err := a.CheckCanChangeKeyspaces(ctx); err != nil {
		return err
	}
	id, err := a.FindKeyspace(ctx, name)
	if err != nil {
		return err
	}

	for {
		err := change(id)
		owner, hasMoved := a.NextOwner(name, id)
		if !hasMoved || wire.CodeOf(err) == wire.CodeUnknownOutcome {
			return err
		}
		id = owner
	}
}

// NextOwner returns the group that has got name after the group id, unless that is another tenant
// than the operator has seen.
func (a *Admin) NextOwner(name string, id wire.GroupID) (_ wire.GroupID, found bool) {
	v := a.s.cfg.Meta.View()
	owner, found := v.Keyspace(name)
	return owner, found && owner != id && a.seen.Check(v, name, owner) == nil
}
