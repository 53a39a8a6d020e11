package steward

import (
	"context"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/remarks"
	"flotilla/internal/format/level"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// A deleted keyspace can be restored from the backup, so its replicas stay until the backup has all
// its changes (ADR 0067). If the backup lags, a deletion only sets the keyspace aside, as
// NAME-deleted-GROUP. Package server/backup goes on uploading it, and then calls DiscardKeyspace.

const (
	// backupWait is how long a deletion waits for a backup that lags but does not fail, before it
	// returns and leaves the rest to the background. backupPoll is the pause between its attempts.
	backupWait = 5 * time.Second
	backupPoll = 250 * time.Millisecond
)

// BackupLag says whether the continuous backup has all changes of a keyspace. It is zero if the
// cluster has no backup. It is exported for flotilla's own packages.
type BackupLag struct {
	// Lacks describes the changes that a replica has and the backup lacks, or is "".
	Lacks string
	// Confirmed says that the answer is that of the keyspace's leader, which has a quorum.
	// Otherwise the backup may lack more.
	Confirmed bool
	// Electing says that no leader has answered, although a majority of the voters is in service.
	// NoQuorum says that such a majority may exist, but has not answered. Unseen says that no
	// replica in service has answered.
	Electing, NoQuorum, Unseen bool
	// Omitted says that the backup will never get the keyspace, because that was set aside before
	// the backup began or moved.
	Omitted bool
	// Failing says that the uploads fail, so the backup will not catch up soon.
	Failing bool
}

// backupLag lets the backup upload what it lacks of group id, if that is quick, and returns what
// remains.
func (s *Steward) backupLag(ctx context.Context, id wire.GroupID) BackupLag {
	// BackupLag is an optional method of the Restorer. Without it there is no backup.
	keyspaces, ok := s.restorer.(interface {
		BackupLag(context.Context, wire.GroupID) BackupLag
	})
	if !ok || s.cfg.Meta.View().NameOf(id) == "" {
		return BackupLag{}
	}
	return keyspaces.BackupLag(ctx, id)
}

// mayLack reports whether the backup lacks changes, or too few replicas have answered to tell.
func (lag BackupLag) mayLack() bool {
	return lag.Lacks != "" || lag.Electing || lag.NoQuorum || lag.Unseen
}

// mustWait reports whether a deletion that is not forced must keep the replicas. It does not wait
// for an upload that will never come.
func (lag BackupLag) mustWait(v *catalog.View) bool {
	mayLack := lag.mayLack() && !lag.Omitted
	return mayLack && v.Level() >= level.Version08
}

// deleteAfterBackup frees the name of the keyspace g, whose backup lags. It deletes the keyspace if
// the backup catches up in a moment, and otherwise remarks that the keyspace is kept.
func (a *Admin) deleteAfterBackup(ctx context.Context, g *catalog.Group, lag BackupLag) error {
	// Config.Close would refuse this too, unless the quorum returned just then, with unshipped
	// writes.
	if lag.NoQuorum {
		return &wire.Error{
			Code:  wire.CodeUnsafe,
			Group: g.ID,
			Detail: "it has no leader, and unreachable replicas could go on taking writes; " +
				"bring its nodes back, or delete it by force (--unsafe-force) if they are stopped for good",
		}
	}
	// A keyspace that is set aside already has no name to free.
	if g.Until != 0 {
		return &wire.Error{
			Code:  wire.CodeConflict,
			Group: g.ID,
			Detail: "the backup " + lag.describe() +
				": repeat this once it has caught up, or give them up with --unsafe-force",
		}
	}

	keptAs := derivedName(g.Name, catalog.DeletedSuffix(g.ID))
	if err := a.setAside(ctx, g.ID, g.Name, keptAs, deletionTime(a.s.cfg.Meta.View(), g.Name)); err != nil {
		return err
	}
	if !lag.Failing && a.discardSoon(ctx, g.ID) {
		return nil
	}
	remarks.Add(ctx, fmt.Sprintf(
		"the backup of %s %s, so the nodes keep the keyspace, suspended, as %s until they are uploaded",
		g.Name, lag.describe(), keptAs,
	))
	return nil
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

// discardSoon tries for a while to finish the deletion of keyspace id, and reports whether it has.
func (a *Admin) discardSoon(ctx context.Context, id wire.GroupID) bool {
	wait := backupWait
	if deadline, ok := ctx.Deadline(); ok {
		// The deletion has succeeded, so leave time to say so.
		wait = min(wait, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()

	for a.DiscardKeyspace(ctx, id) != nil {
		if syncutil.Sleep(ctx, backupPoll) != nil {
			return false
		}
	}
	return true
}

// checkBackedUp returns an error unless the backup has all changes that the deleted keyspace id
// will ever have. A backup that was stopped proves nothing, since it may be about to be moved.
func (s *Steward) checkBackedUp(ctx context.Context, id wire.GroupID) error {
	retired := s.isRetired(ctx, id)
	if keyspaces, ok := s.restorer.(retirer); ok && !retired {
		retired = keyspaces.Retire(ctx, id)
	}
	if !retired {
		return &wire.Error{Code: wire.CodeConflict, Group: id, Detail: "it may still take writes"}
	}
	if lag := s.backupLag(ctx, id); !lag.Confirmed || lag.Lacks != "" {
		return &wire.Error{Code: wire.CodeConflict, Group: id, Detail: "the backup " + lag.describe()}
	}
	return nil
}

// describe says what the backup lacks, as the rest of a sentence whose subject is the backup.
func (lag BackupLag) describe() string {
	if lag.Lacks == "" {
		return "may lack the last changes"
	}
	return "lacks " + lag.Lacks
}

// remarkOnLoss says what the backup lacks of the keyspace name, which has been deleted without
// waiting.
func (lag BackupLag) remarkOnLoss(ctx context.Context, name string, how Removal) {
	if lag.Lacks == "" {
		return
	}
	fate := "they are lost if the nodes restart or the backup moves before they are uploaded"
	if how == Force || lag.Omitted {
		fate = "they may be lost for good"
	}
	remarks.Add(ctx, fmt.Sprintf("the backup of %s %s: %s", name, lag.describe(), fate))
}
