package keyspacerestore

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/status/selection"
	"flotilla/raft/wire"
)

// A question may wait for hours, and a transfer for minutes. So the request to restore says what
// the operator has confirmed, and the node checks that when the name moves (ADR 0071).

// lookUp finds out who has the name, before the question is asked.
func (a *applier) lookUp(ctx context.Context, o client.RestoreOptions) (err error) {
	if !o.Recover {
		a.holder, err = a.findHolder(ctx)
		a.isTaken = a.holder != 0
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

// findHolder returns the group that has the name now, or 0.
func (a *applier) findHolder(ctx context.Context) (holder wire.GroupID, _ error) {
	err := a.call(ctx, func(ctx context.Context) error {
		keyspaces, err := a.cluster.Keyspaces(selection.With(ctx, selection.Names(a.name)))
		for _, k := range keyspaces {
			if k.Name == a.name {
				holder = k.Group
			}
		}
		return err
	})
	return holder, err
}

// completeOptions adds to o what was confirmed, the provenance and the policy, as far as the nodes
// know those options.
func (a *applier) completeOptions(ctx context.Context, o *client.RestoreOptions) error {
	if o.Recover && a.isTaken {
		return nil
	}
	var upgrade ops.Upgrade
	err := a.call(ctx, func(ctx context.Context) (err error) {
		upgrade, err = ops.ShowUpgrade.Call(ctx, a.cluster, ops.None{})
		return err
	})
	// ErrUsage comes from a node that knows no upgrade levels.
	if err != nil && !errors.Is(err, client.ErrUsage) {
		return err
	}
	a.addProvenance(o, upgrade.Level)
	if !o.Replace {
		return nil
	}

	isOlder := func(n ops.UpgradeNode) bool { return n.Level < level.Version08 }
	switch {
	case o.Recover: // Its plan says what it expects.
	case upgrade.Level >= level.Version08 || (err == nil && !slices.ContainsFunc(upgrade.Nodes, isOlder)):
		o.Free, o.Over = !a.isTaken, a.holder
	default:
		return a.checkHolder(ctx)
	}
	if upgrade.Level >= level.Version08 && !a.isTaken {
		o.Policy = a.policyForSwap(ctx)
	}
	return nil
}

// checkHolder stands in for the check of a node before 0.8. It covers the wait at the question, but
// not the transfer.
func (a *applier) checkHolder(ctx context.Context) error {
	holder, err := a.findHolder(ctx)
	if err != nil || holder == a.holder {
		return err
	}
	return fmt.Errorf("%w: nothing was replaced, because the name %s has passed to another keyspace since the restore was confirmed: "+
		"look at it, and repeat the command if you still want to", client.ErrPrecondition, a.name)
}

// policyForSwap returns the part of the saved policy that comes together with the name, or nil. It
// records in a.withName what has become of each change of access.
func (a *applier) policyForSwap(ctx context.Context) *catalog.Policy {
	p := catalog.Policy{Tenant: a.policy.Tenant, Wishes: a.policy.Wishes}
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
