package keyspaces

import (
	"context"
	"io"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/host/recovery"
	"flotilla/internal/sys/crashpoint"
	"flotilla/raft/wire"
)

// succeedLost makes a keyspace from what produce writes, as the successor of a keyspace that has
// lost its quorum. It gives it the name, and deletes the old keyspace if there is one.
//
// Another run of the recovery may bring the old keyspace back at any moment, and it then takes
// writes. So it must be in the planned state before the transfer, before the name moves, and before
// it is deleted.
func (lc *Lifecycle) succeedLost(ctx context.Context, plan *restorePlan, produce producer) (flotilla.Imported, error) {
	name, planned := plan.name, plan.For
	old, exists := lc.host.View().Keyspace(name)
	var lost recovery.RestoreGuard
	var err error
	if exists {
		lost, err = recovery.GuardRestore(ctx, lc.host, old, planned)
	} else {
		lost, err = recovery.GuardFreeName(lc.host, name, &lc.shared.deletedNames, planned)
	}
	if err != nil {
		return flotilla.Imported{}, err
	}
	policy := plan.policy()
	if exists {
		// The swap would pass the old keyspace's tenant id on. With a wrong one, the standby of
		// this tenant would stop, and that of the old one would take this tenant's data for its
		// own.
		policy = catalog.Policy{Tenant: planned.Tenant}
	}
	// The old keyspace has no quorum, and so gets no seal.
	confirm := func(ctx context.Context, _, _ flotilla.GroupID) error { return lost.Check(ctx) }

	install := func(ctx context.Context, r io.Reader) (imported flotilla.Imported, err error) {
		imported, _, err = lc.Replace(ctx, Replacement{
			Name:       name,
			State:      r,
			Old:        &old,
			Policy:     policy,
			Provenance: plan.FullProvenance(),
			Confirm:    confirm,
		})
		if err != nil {
			return imported, err
		}

		crashpoint.Here(crashpoint.RescueSucceeded)
		lc.node.log.Info("a keyspace was recovered from the backup", "keyspace", name, "group", imported.Group)
		ctx = context.WithoutCancel(ctx)
		lc.awaitCatalogAtAllNodes(ctx)
		if exists {
			err = lc.discardLost(ctx, old, lost)
		}
		return imported, err
	}
	return lc.createWith(ctx, name, lc.node.tenants.scheduler.Share(), produce, install)
}

// discardLost deletes the keyspace old, whose name has passed to a successor, unless it has come
// back meanwhile. The nodes must know of the successor, so that no write follows the check. They
// first set their replicas of it aside, in case the check or the plan is wrong.
//
// A keyspace that is spared must not be retired. Without that it never expires, and status warns of
// it until an operator deletes it (replacedFindings).
func (lc *Lifecycle) discardLost(ctx context.Context, old flotilla.GroupID, lost recovery.RestoreGuard) error {
	ctx, cancel := context.WithTimeout(ctx, swapTimeout)
	defer cancel()
	err := lost.Check(ctx)
	if err == nil {
		err = recovery.KeepReplaced(ctx, lc.host, old)
	}
	if err == nil {
		// No leader can confirm an upload, but the successor was made from the backup's copy.
		err = lc.DiscardUploaded(ctx, old)
	}
	if err != nil {
		return &wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Group:  old,
			Cause:  err,
			Detail: "it is restored, but the old group may be left",
		}
	}
	lc.awaitCatalogAtAllNodes(ctx)
	return nil
}
