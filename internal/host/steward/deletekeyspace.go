package steward

import (
	"cmp"
	"context"
	"errors"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/ticks"
	"flotilla/raft/wire"
)

// A keyspace is deleted in two steps, and group 0 checks each by name and group (ADR 0077):
//
//  1. SetAside frees the name, and notes the tenure. The keyspace is NAME-deleted-GROUP from then
//     on, and the deletion has succeeded.
//  2. Discard removes it, once it takes no more writes, and the backup has its commands and its
//     row. A cluster without a backup waits only for the first.
//
// The row is the only state in between, so any node can take the second step later: package
// server/backup does so after an upload, and finishDeletionsLoop where no upload is awaited.
//
// Force goes straight to the second step. For a replaced keyspace that expires, or that a recovery
// has restored, the swap was the first.

const (
	// backupWait is how long a deletion waits for a backup that lags but does not fail, before it
	// returns and leaves the rest to the background. backupPoll is the pause between its attempts.
	backupWait = 5 * time.Second
	backupPoll = 100 * time.Millisecond
	// finishInterval is how often the leader of group 0 looks for deletions that were interrupted.
	finishInterval = 5 * time.Second
)

// deleteNamed deletes the keyspace g, which must still have the given name.
func (a *Admin) deleteNamed(ctx context.Context, g *catalog.Group, name string, how Removal) error {
	v := a.s.cfg.Meta.View()
	if err := cmp.Or(checkDeletable(v, g.ID), checkStillNamed(v, g.ID, name)); err != nil {
		return err
	}
	switch {
	case how == Force:
		return a.deleteByForce(ctx, g)
	case g.Stage() == stage.Building:
		return a.s.discard(ctx, catalog.Discard{ID: g.ID, Name: g.Name})
	case g.Stage() == stage.Deleting && !v.Backup().IsZero():
		return a.awaitDeletion(ctx, g)
	}

	// A deletion that waits for a backup which was stopped comes here too. Beginning it again is
	// how an operator ends that wait.
	if check := a.s.cfg.CheckClosable; check != nil {
		if err := a.s.unlessCutOff(ctx, check(ctx, g.ID)); err != nil {
			return err
		}
	}
	if err := a.beginDeletion(ctx, g); err != nil {
		return err
	}
	deleting, _ := a.s.cfg.Meta.View().FindGroup(g.ID)
	return a.awaitDeletion(ctx, &deleting)
}

// deleteByForce deletes g at once. The backup first gets one chance to save its last writes and its
// last access.
func (a *Admin) deleteByForce(ctx context.Context, g *catalog.Group) error {
	if err := a.checkMayAct(ctx); err != nil {
		return err
	}
	if err := a.beforeDelete(ctx, g.ID); err != nil {
		return err
	}
	lag := a.s.backupLag(ctx, g.ID)
	err := a.whileSealed(ctx, g, func() error {
		return a.s.discard(ctx, catalog.Discard{ID: g.ID, Name: g.Name, Force: true})
	})
	if err == nil {
		lag.remarkOnLoss(ctx, g.OwnName())
	}
	return err
}

// beginDeletion takes the first step for the keyspace g.
func (a *Admin) beginDeletion(ctx context.Context, g *catalog.Group) error {
	newName := freeNameFor(a.s.cfg.Meta.View(), g.ID, g.OwnName(), stage.DeletedSuffix(g.ID))
	return a.takeName(ctx, g, newName, time.Now().Unix())
}

// discardAfterBackup deletes the replaced keyspace g, unless an operator has kept it meanwhile.
// Nobody waits for that, so it leaves the second step to the backup.
func (a *Admin) discardAfterBackup(ctx context.Context, g *catalog.Group) error {
	newName := freeNameFor(a.s.cfg.Meta.View(), g.ID, g.FormerName, stage.DeletedSuffix(g.ID))
	change := catalog.SetAside{ID: g.ID, Name: g.Name, NewName: newName, Until: time.Now().Unix(), SparesKept: true}
	r, err := a.s.propose(ctx, change)
	if err == nil && r.Outcome.Refused() {
		return nameMoved(g.ID)
	}
	return err
}

// awaitDeletion tries for a while to finish the deletion of g. If the backup does not catch up in
// that time, it remarks on that, and succeeds.
func (a *Admin) awaitDeletion(ctx context.Context, g *catalog.Group) error {
	if g.Last.NeedsNoBackup {
		return a.finishWithoutBackup(ctx, g)
	}

	waiting, cancel := withBackupWait(ctx)
	defer cancel()
	var known BackupLag
	for {
		lag, err := a.s.finishAfterBackup(waiting, g.ID)
		if err == nil {
			return nil
		}
		// An attempt that the timeout has cut short knows less than the one before it.
		if waiting.Err() == nil || known.Lacks == "" {
			known = lag
		}
		isStopped := a.s.cfg.Meta.View().Backup().IsZero()
		if lag.Failing || isStopped || syncutil.Sleep(waiting, backupPoll) != nil {
			break
		}
	}
	if a.s.cfg.Meta.View().StageOf(g.ID) == stage.Deleting {
		known.remarkOnWait(ctx, g)
	}
	return nil
}

// withBackupWait bounds the time for which a deletion waits for the backup.
func withBackupWait(ctx context.Context) (context.Context, context.CancelFunc) {
	wait := backupWait
	if deadline, ok := ctx.Deadline(); ok {
		// The deletion has succeeded, so leave time to say so.
		wait = min(wait, time.Until(deadline)/2)
	}
	return context.WithTimeout(ctx, wait)
}

// finishAfterBackup takes the second step for the keyspace id, if the backup has all changes that
// it will ever have. A backup that was stopped proves nothing, since it may be about to be moved.
func (s *Steward) finishAfterBackup(ctx context.Context, id wire.GroupID) (BackupLag, error) {
	g, _ := s.cfg.Meta.View().FindGroup(id)
	if g.Deleted {
		return BackupLag{}, nil
	} else if g.Stage() != stage.Deleting {
		return BackupLag{}, nameMoved(id)
	}

	isRetired := s.isRetired(ctx, id)
	if !isRetired && s.cfg.CheckClosable != nil {
		// The check opens the reserve of a full disk. The lag says what it would say.
		_ = s.cfg.CheckClosable(ctx, id)
	}
	isRetired = isRetired || s.retire(ctx, id)
	lag := s.backupLag(ctx, id)
	if !lag.Confirmed || lag.Lacks != "" {
		return lag, &wire.Error{Code: wire.CodeConflict, Group: id, Detail: "the backup " + lag.describe()}
	}
	// A full disk takes no retirement, but has a reserve for the entry that closes a group. If the
	// seal has failed too, a node with a stale catalog could get a write in before that entry. The
	// backup would lack it.
	if !isRetired && s.cfg.Close != nil {
		if err := s.closeGroup(ctx, id); err != nil {
			return lag, err
		}
	}
	return lag, s.discard(ctx, catalog.Discard{ID: id, Name: g.Name})
}

// finishWithoutBackup takes the second step for a keyspace whose deletion awaits no backup.
func (a *Admin) finishWithoutBackup(ctx context.Context, g *catalog.Group) error {
	if a.s.cfg.Close == nil {
		return a.s.discard(ctx, catalog.Discard{ID: g.ID, Name: g.Name})
	}
	if err := a.s.closeGroup(ctx, g.ID); err != nil {
		return &wire.Error{
			Code:  wire.CodeUnknownOutcome,
			Group: g.ID,
			Cause: err,
			Detail: "its name is free, but no quorum has confirmed its end, so it stays as " + g.Name + " until one does: " +
				"bring its nodes back, or delete that by force (--unsafe-force) if they are stopped for good",
		}
	}
	return a.deleteClosed(ctx, g.ID)
}

// finishDeletionsLoop finishes the interrupted deletions that await no backup, while this node
// leads group 0. After a failure the next pass tries again.
func (s *Steward) finishDeletionsLoop(ctx context.Context) {
	for ticks.Sleep(ctx, finishInterval) == nil {
		if meta, _ := s.cfg.Engine.Replica(wire.MetadataGroup); !meta.Leads || s.belowFloor() {
			continue
		}
		for g := range s.cfg.Meta.View().Live() {
			if g.Last.NeedsNoBackup {
				bounded, cancel := context.WithTimeout(ctx, taskTimeout)
				_ = s.Admin().finishWithoutBackup(bounded, g)
				cancel()
			}
		}
	}
}

// discard proposes c. It succeeds if the keyspace is deleted afterwards, also by another command.
func (s *Steward) discard(ctx context.Context, c catalog.Discard) error {
	r, err := s.propose(ctx, c)
	if err == nil && r.Outcome.Refused() && s.cfg.Meta.View().StageOf(c.ID) != stage.Deleted {
		return nameMoved(c.ID)
	}
	s.Wake()
	return err
}

// beingDeleted returns the keyspace that was deleted under name, and is not gone yet. lookup is the
// error with which that name was not found.
func (a *Admin) beingDeleted(name string, lookup error) (last catalog.Group, found bool) {
	if !errors.Is(lookup, ErrNoKeyspace) {
		return last, false
	}
	for g := range a.s.cfg.Meta.View().Live() {
		if g.Stage() != stage.Deleting {
			continue
		}
		hadNameLast := g.FormerName == name && g.Last.Next == 0
		if hadNameLast || name == stage.WithSuffix(g.FormerName, stage.ReplacedSuffix(g.ID)) {
			last, found = *g, true
		}
	}
	return last, found
}

func isDeletedOrDeleting(v *catalog.View, id wire.GroupID) bool {
	return v.StageOf(id) == stage.Deleted || v.StageOf(id) == stage.Deleting
}
