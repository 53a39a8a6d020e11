package keyspacerestore

import (
	"context"
	"errors"
	"fmt"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// A question may wait for hours, and a transfer for minutes. So the request to restore says what
// the operator has confirmed, and the node checks that when the name moves
// (server/keyspaces/DESIGN.md#seal-then-swap).

// lookUp finds out who has the name, before the question is asked.
func (a *applier) lookUp(ctx context.Context, o client.RestoreOptions) (err error) {
	if !o.Recover {
		a.owner, err = a.findOwner(ctx)
		a.isTaken = a.owner != 0
		return err
	}
	// A recovery needs no group, and may have thousands of keyspaces, so it does not list them all.
	err = a.call(ctx, func(ctx context.Context) error {
		_, err := a.cluster.KeyspaceSettings(ctx, a.name)
		return err
	})
	a.isTaken = err == nil
	if errors.Is(err, client.ErrNotFound) {
		return nil
	}
	return err
}

// findOwner returns the group that has the name now, or 0.
func (a *applier) findOwner(ctx context.Context) (owner wire.GroupID, _ error) {
	err := a.call(ctx, func(ctx context.Context) error {
		keyspaces, err := a.cluster.Keyspaces(selection.With(ctx, selection.Names(a.name)))
		for _, k := range keyspaces {
			if k.Name == a.name {
				owner = k.Group
			}
		}
		return err
	})
	return owner, err
}

// readLevel sets a.level. It refuses a cluster that nodes of an earlier release keep below
// level.MinServing, because that cannot record whose the saved state is.
func (a *applier) readLevel(ctx context.Context) error {
	return a.call(ctx, func(ctx context.Context) error {
		upgrade, err := ops.ShowUpgrade.Call(ctx, a.cluster, ops.None{})
		a.level = upgrade.Level
		if err != nil || a.level >= level.MinServing {
			return err
		}
		return &wire.Error{Code: wire.CodeUnsafe, Detail: fmt.Sprintf(
			"the cluster is at upgrade level %d, and this command needs level %d: "+
				"use the command of the nodes' version, or upgrade the nodes first", a.level, level.MinServing)}
	})
}

// completeOptions adds to o what was confirmed, the provenance, the choice of users and the policy.
func (a *applier) completeOptions(ctx context.Context, o *client.RestoreOptions) {
	if o.Recover && a.isTaken {
		return
	}
	o.Provenance = &a.provenance
	if !o.Replace {
		return
	}

	if !o.Recover { // The plan of a recovery says what it expects.
		o.Free, o.Over = !a.isTaken, a.owner
		a.chooseUsers(o)
	}
	if !a.isTaken {
		o.Policy = a.policyForSwap(ctx)
	}
}

// policyForSwap returns the part of the saved policy that comes together with the name, or nil. It
// records in a.withName what has become of each change of access.
func (a *applier) policyForSwap(ctx context.Context) *catalog.Policy {
	p := a.policy.Policy
	p.Access = catalog.Access{} // Each change of access is checked and added below.
	a.withName = map[string]error{}
	for _, it := range a.changes() {
		switch {
		case it.give == nil: // It is a setting.
		case it.widens && a.denied != nil:
			a.withName[it.what] = a.denied
		default:
			a.withName[it.what] = a.call(ctx, func(ctx context.Context) error { return it.give(ctx, &p.Access) })
		}
	}
	if p.IsZero() {
		return nil
	}
	return &p
}
