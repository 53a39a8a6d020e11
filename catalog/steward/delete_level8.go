package steward

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/remarks"
	"flotilla/internal/format/level"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// This file deletes keyspaces below upgrade level 9, where group 0 checks no deletion by name and
// notes no tenure. A keyspace is closed and removed at once, unless the cluster has level 8 and its
// backup lags (ADR 0067).

// deleteBelowLevel9 deletes the keyspace g, which must still have the given name.
func (a *Admin) deleteBelowLevel9(ctx context.Context, g *catalog.Group, name string, how Removal) error {
	if !a.closesFirst(how) {
		return a.deleteUnclosedBelowLevel9(ctx, g, name)
	}
	v := a.s.cfg.Meta.View()
	if err := cmp.Or(checkDeletable(v, g.ID), checkStillNamed(v, g.ID, name)); err != nil {
		return err
	}

	lag := a.s.backupLag(ctx, g.ID)
	if g.Stage().IsSetAside() {
		lag = a.awaitSlowBackup(ctx, g.ID, lag)
	}
	if lag.mustWait(v) {
		return a.deleteAfterBackup(ctx, g, lag)
	}
	if err := a.beforeDelete(ctx, g.ID); err != nil {
		return err
	}
	if err := a.whileSealed(ctx, g, func() error { return a.s.closeGroup(ctx, g.ID) }); err != nil {
		return err
	}
	if err := a.deleteClosed(ctx, g.ID); err != nil {
		return err
	}

	if lag.Omitted {
		lag.remarkOnLoss(ctx, g.Name)
	} else if lag.Lacks != "" {
		remarks.Add(ctx, fmt.Sprintf(
			"the backup of %s %s: they are lost if the nodes restart or the backup moves before they are uploaded",
			g.Name, lag.describe(),
		))
	}
	return nil
}

// deleteUnclosedBelowLevel9 deletes the keyspace g by force.
func (a *Admin) deleteUnclosedBelowLevel9(ctx context.Context, g *catalog.Group, name string) (err error) {
	lag := a.s.backupLag(ctx, g.ID)
	remove := func() error { return a.deleteUnclosed(ctx, g.ID, name) }
	if name == anyName {
		err = remove()
	} else {
		// Group 0 does not check the name, and would delete a keyspace that was just replaced.
		err = a.whileSealed(ctx, g, remove)
	}
	if err == nil {
		lag.remarkOnLoss(ctx, g.Name)
	}
	return err
}

// mustWait reports whether a deletion that is not forced must keep the replicas. It does not wait
// for an upload that will never come.
func (lag BackupLag) mustWait(v *catalog.View) bool {
	mayLack := lag.mayLack() && !lag.Omitted
	return mayLack && v.Level() >= level.Version08
}

// awaitSlowBackup gives a backup that lags, but does not fail, time to catch up with the keyspace
// id. It returns the last lag that it has learned.
func (a *Admin) awaitSlowBackup(ctx context.Context, id wire.GroupID, lag BackupLag) BackupLag {
	waiting, cancel := withBackupWait(ctx)
	defer cancel()
	for lag.mustWait(a.s.cfg.Meta.View()) && lag.Confirmed && !lag.Failing && syncutil.Sleep(waiting, backupPoll) == nil {
		if next := a.s.backupLag(waiting, id); waiting.Err() == nil {
			lag = next
		}
	}
	return lag
}

// deleteAfterBackup frees the name of the keyspace g, whose backup lags, and lets its deletion
// wait. Level 8 cannot record that for a keyspace that is set aside already.
func (a *Admin) deleteAfterBackup(ctx context.Context, g *catalog.Group, lag BackupLag) error {
	switch {
	case lag.NoQuorum:
		// Config.Close would refuse this too, unless the quorum returned just then, with unshipped
		// writes.
		return &wire.Error{
			Code:  wire.CodeUnsafe,
			Group: g.ID,
			Detail: "it has no leader, and unreachable replicas could go on taking writes; " +
				"bring its nodes back, or delete it by force (--unsafe-force) if they are stopped for good",
		}
	case g.Stage() == stage.Deleting:
		lag.remarkOnWait(ctx, g)
		return nil
	case g.Stage() == stage.Replaced && a.s.isRetired(ctx, g.ID):
		remarks.Add(ctx, fmt.Sprintf(
			"the backup of %s %s, so the nodes keep %s until they are uploaded and it has expired",
			g.FormerName, lag.describe(), g.Name,
		))
		return nil
	case g.Stage().IsSetAside():
		return &wire.Error{
			Code:  wire.CodeConflict,
			Group: g.ID,
			Detail: "the backup " + lag.describe() + ": repeat this once it has caught up, or after `" +
				level.FinalizeCommand + "`, or give them up with --unsafe-force",
		}
	}

	v := a.s.cfg.Meta.View()
	keptAs := freeNameFor(v, g.ID, g.Name, stage.DeletedSuffix(g.ID))
	if err := a.setAside(ctx, g, keptAs, deletionTime(v, g.Name)); err != nil {
		return err
	}
	deleting, _ := a.s.cfg.Meta.View().FindGroup(g.ID)
	if lag.Failing {
		lag.remarkOnWait(ctx, &deleting)
		return nil
	}
	return a.awaitDeletion(ctx, &deleting)
}

// deletionTime returns the Group.Until for a keyspace that is deleted now. That is the present time
// rounded up, but later than that of each waiting deletion of the same name. So a restore finds
// their order even if the clock was set back in between.
func deletionTime(v *catalog.View, name string) int64 {
	last := time.Now().Unix()
	for g := range v.Live() {
		if g.FormerName == name && g.AwaitsBackup() {
			last = max(last, g.Until)
		}
	}
	return last + 1
}
