package keyspaces

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/format/stage"
	"flotilla/internal/host/hooks"
	"flotilla/internal/host/steward"
	"flotilla/internal/inside"
	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/ticks"
	"flotilla/raft/wire"
)

// A keyspace is deleted in two steps, and group 0 checks each by name and group
// (catalog/DESIGN.md#names-and-tenants):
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

// Delete deletes a keyspace, or cancels its import. The contract is that of
// flotilla.Admin.DeleteKeyspace. With steward.Force, it needs no quorum of the keyspace, and does
// not wait for the backup. The warning says what the backup lacks, and is normally empty.
func (lc *Lifecycle) Delete(ctx context.Context, name string, how steward.Removal) (warning string, _ error) {
	id, err := lc.admin.FindNameOwner(ctx, name)
	if err == nil {
		return lc.deleteTenant(ctx, id, name, how)
	}
	if g, found := lc.beingDeleted(name, err); found && how == steward.Gently {
		return lc.awaitDeletion(ctx, &g)
	}
	// The lookup has failed, perhaps because group 0 did not answer. An earlier attempt may have
	// closed the keyspace already, and the error should say so. Take the group's id from the local
	// catalog for that.
	if last, known := lc.admin.View().NameOwner(name); known {
		return "", lc.admin.CorrectErrorIfClosed(last, err)
	}
	return "", err
}

// deleteTenant deletes the keyspace id, which had the name when the operator's command arrived. The
// operator means its tenant. So if a restore or a new copy takes the name first, deleteTenant goes
// on with the successor, and leaves the replaced group alone.
func (lc *Lifecycle) deleteTenant(ctx context.Context, id wire.GroupID, name string, how steward.Removal) (warning string, _ error) {
	tenant := lc.admin.View().TenantOf(id)
	wasSetAside := lc.admin.View().StageOf(id).IsSetAside()
	for {
		warning, err := lc.deleteByID(ctx, id, name, how)
		err = lc.admin.CorrectErrorIfClosed(id, err)
		if !errors.Is(err, steward.ErrNameMoved) {
			// After a success, group 0 has checked that id had the name, so any owner came later.
			return warning, err
		}
		v := lc.admin.View()
		switch owner, isTaken := v.Keyspace(name); {
		case isTaken && owner != id && v.TenantOf(owner) == tenant:
			id = owner
		case wasSetAside && isTaken:
			return "", err // A resumption has given the name to a copy.
		case isDeletedOrDeleting(v, id):
			return "", nil // Another deletion was first.
		default:
			return "", err
		}
	}
}

// deleteByID deletes group id. If the group has lost the given name, the error is ErrNameMoved.
func (lc *Lifecycle) deleteByID(ctx context.Context, id wire.GroupID, name string, how steward.Removal) (warning string, _ error) {
	if err := lc.admin.CheckCanDelete(ctx, how); err != nil {
		return "", err
	}
	g, _ := lc.admin.View().FindGroup(id)
	if g.Name == "" { // It is still being imported, or is deleted already.
		return "", lc.admin.DeleteUnnamed(ctx, id, name, how)
	}
	return lc.deleteNamed(ctx, &g, name, how)
}

// DeleteGroup deletes the keyspace id, for a flotilla.Admin.DeleteGroup that has met it.
func (lc *Lifecycle) DeleteGroup(ctx context.Context, id wire.GroupID, force bool) error {
	g, _ := lc.admin.View().FindGroup(id)
	how := steward.Gently
	if force {
		how = steward.Force
	}
	if g.Name == "" { // Another deletion was first.
		return lc.admin.DeleteUnnamed(ctx, id, steward.AnyName, how)
	}
	_, err := lc.deleteNamed(ctx, &g, steward.AnyName, how)
	return err
}

// deleteNamed deletes the keyspace g, which must still have the given name.
func (lc *Lifecycle) deleteNamed(ctx context.Context, g *catalog.Group, name string, how steward.Removal) (warning string, _ error) {
	v := lc.admin.View()
	if err := cmp.Or(steward.CheckDeletable(v, g.ID), steward.CheckStillNamed(v, g.ID, name)); err != nil {
		return "", err
	}
	switch {
	case how == steward.Force:
		return lc.deleteByForce(ctx, g)
	case g.Stage() == stage.Building:
		return "", lc.admin.Discard(ctx, catalog.Discard{ID: g.ID, Name: g.Name})
	case g.Stage() == stage.Deleting && !v.Backup().IsZero():
		return lc.awaitDeletion(ctx, g)
	}

	// A deletion that waits for a backup which was stopped comes here too. Beginning it again is
	// how an operator ends that wait.
	if err := lc.admin.CheckClosable(ctx, g.ID); err != nil {
		return "", err
	}
	if err := lc.beginDeletion(ctx, g); err != nil {
		return "", err
	}
	deleting, _ := lc.admin.View().FindGroup(g.ID)
	return lc.awaitDeletion(ctx, &deleting)
}

// deleteByForce deletes g at once. The backup first gets one chance to save its last writes and its
// last access.
func (lc *Lifecycle) deleteByForce(ctx context.Context, g *catalog.Group) (warning string, _ error) {
	if err := lc.admin.CheckMayAct(ctx); err != nil {
		return "", err
	}
	if err := lc.admin.BeforeDelete(ctx, g.ID); err != nil {
		return "", err
	}
	lag := lc.backupLag(ctx, g.ID)
	err := lc.whileSealed(ctx, g, func() error {
		return lc.admin.Discard(ctx, catalog.Discard{ID: g.ID, Name: g.Name, Force: true})
	})
	if err != nil {
		return "", err
	}
	return lag.warnOfLoss(g.OwnName()), nil
}

// beginDeletion takes the first step for the keyspace g.
func (lc *Lifecycle) beginDeletion(ctx context.Context, g *catalog.Group) error {
	newName := steward.FreeNameFor(lc.admin.View(), g.ID, g.OwnName(), stage.DeletedSuffix(g.ID))
	return lc.takeName(ctx, g, newName, time.Now().Unix())
}

// withLastRevisions adds the keyspace's revisions to a command that begins its deletion. Once the
// keyspace is gone, only they show whether the bucket has lost its last uploads. A deletion must
// also work for a keyspace that does not answer, so the command then goes without them.
func (lc *Lifecycle) withLastRevisions(ctx context.Context, c catalog.SetAside) catalog.SetAside {
	v := lc.admin.View()
	awaitsBackup := c.Until != catalog.Forever && !v.Backup().IsZero()
	if !awaitsBackup || v.Level() < level.Version11 || !lc.node.reachesMajority(c.ID) {
		return c
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	if last, err := hooks.ReadSummary(ctx, inside.Unheld(lc.host.Group(c.ID))); err == nil {
		c.Revision, c.AuthRevision = last.Revision, last.AuthRevision
	}
	return c
}

// awaitDeletion tries for a while to finish the deletion of g. If the backup does not catch up in
// that time, it succeeds with a warning.
func (lc *Lifecycle) awaitDeletion(ctx context.Context, g *catalog.Group) (warning string, _ error) {
	if g.Last.NeedsNoBackup {
		return "", lc.finishWithoutBackup(ctx, g)
	}

	waiting, cancel := withBackupWait(ctx)
	defer cancel()
	var known BackupLag
	for {
		lag, err := lc.finishAfterBackup(waiting, g.ID)
		if err == nil {
			return "", nil
		}
		// An attempt that the timeout has cut short knows less than the one before it.
		if waiting.Err() == nil || known.Lacks == "" {
			known = lag
		}
		isStopped := lc.admin.View().Backup().IsZero()
		if lag.Failing || isStopped || syncutil.Sleep(waiting, backupPoll) != nil {
			break
		}
	}
	if lc.admin.View().StageOf(g.ID) == stage.Deleting {
		return known.warnOfWait(g), nil
	}
	return "", nil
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
func (lc *Lifecycle) finishAfterBackup(ctx context.Context, id wire.GroupID) (BackupLag, error) {
	g, _ := lc.admin.View().FindGroup(id)
	if g.Deleted {
		return BackupLag{}, nil
	} else if g.Stage() != stage.Deleting {
		return BackupLag{}, steward.NameMoved(id)
	}

	isRetired := lc.Retired(ctx, id)
	if !isRetired {
		// The check opens the reserve of a full disk. The lag says what it would say.
		_ = lc.admin.CheckClosable(ctx, id)
	}
	isRetired = isRetired || lc.Retire(ctx, id)
	lag := lc.backupLag(ctx, id)
	if !lag.Confirmed || lag.Lacks != "" {
		return lag, &wire.Error{Code: wire.CodeConflict, Group: id, Detail: "the backup " + lag.describe()}
	}
	// A full disk takes no retirement, but has a reserve for the entry that closes a group. If the
	// seal has failed too, a node with a stale catalog could get a write in before that entry. The
	// backup would lack it.
	if !isRetired {
		if err := lc.admin.CloseGroup(ctx, id); err != nil {
			return lag, err
		}
	}
	return lag, lc.admin.Discard(ctx, catalog.Discard{ID: id, Name: g.Name})
}

// finishWithoutBackup takes the second step for a keyspace whose deletion awaits no backup.
func (lc *Lifecycle) finishWithoutBackup(ctx context.Context, g *catalog.Group) error {
	if err := lc.admin.CloseGroup(ctx, g.ID); err != nil {
		return &wire.Error{
			Code:  wire.CodeUnknownOutcome,
			Group: g.ID,
			Cause: err,
			Detail: "its name is free, but no quorum has confirmed its deletion, " +
				"so it stays as " + g.Name + " until one does: " +
				"bring its nodes back; if they are lost for good, `flotilla cluster recover` continues " +
				"from a surviving replica, while --unsafe-force erases that too",
		}
	}
	return lc.admin.DeleteClosed(ctx, g.ID)
}

// finishDeletionsLoop finishes the interrupted deletions that await no backup, while this node
// leads group 0. After a failure the next pass tries again.
func (lc *Lifecycle) finishDeletionsLoop(ctx context.Context) {
	for ticks.Sleep(ctx, finishInterval) == nil {
		if !lc.leadsCatalog() {
			continue
		}
		for g := range lc.admin.View().Live() {
			if g.Last.NeedsNoBackup {
				bounded, cancel := context.WithTimeout(ctx, backgroundTimeout)
				_ = lc.finishWithoutBackup(bounded, g)
				cancel()
			}
		}
	}
}

// beingDeleted returns the keyspace that was deleted under name, and is not gone yet. lookup is the
// error with which that name was not found.
func (lc *Lifecycle) beingDeleted(name string, lookup error) (last catalog.Group, found bool) {
	if !errors.Is(lookup, steward.ErrNoKeyspace) {
		return last, false
	}
	for g := range lc.admin.View().Live() {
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

// DeleteAndRevoke deletes a keyspace as Delete does. It then revokes all certificates that have
// been issued for its name so far. If only the deletion succeeds, the error has CodeUnknownOutcome,
// and says so. If there is too little space for the revocation, it deletes nothing, and the error
// has CodeConflict.
//
// An interrupted deletion finishes by itself, but its revocation does not. So if the keyspace is
// deleted already, and its certificates are not revoked, a repeated call revokes them.
func (lc *Lifecycle) DeleteAndRevoke(ctx context.Context, name string, how steward.Removal) (warning string, err error) {
	revocation := catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: name}
	_, err = lc.admin.FindNameOwner(ctx, name)
	if errors.Is(err, steward.ErrNoKeyspace) && lc.admin.View().HadTenant(name) {
		if err := steward.CheckRoomToRevokeName(lc.admin.View(), name); err != nil {
			return "", err
		}
		return "", lc.admin.RevokeName(ctx, revocation)
	} else if _, isRepeated := lc.beingDeleted(name, err); err != nil && !isRepeated {
		return "", err
	}

	revocation.Name = nameInCertificates(lc.admin.View(), name)
	if err := steward.CheckRoomToRevokeName(lc.admin.View(), revocation.Name); err != nil {
		return "", err
	}
	warning, err = lc.Delete(ctx, name, how)
	if err != nil {
		return "", err
	}
	if err := lc.admin.RevokeName(ctx, revocation); err != nil {
		return "", &wire.Error{Code: wire.CodeUnknownOutcome, Detail: fmt.Sprintf(
			"it is deleted, but its certificates may not be revoked: run `flotilla cert revoke keyspace:%s` (%v)",
			revocation.Name,
			err,
		)}
	}
	return warning, nil
}

// nameInCertificates returns the name by which the certificates of the keyspace name know it. That
// is the former name of one that is set aside, for as long as no other keyspace has had it.
func nameInCertificates(v *catalog.View, name string) string {
	id, _ := v.Keyspace(name)
	g, _ := v.FindGroup(id)
	if last, found := v.LastOwner(g.FormerName); found && last.ID == id {
		return g.FormerName
	}
	return name
}
