package keyspaces

import (
	"context"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/syncutil"
)

// expiryCheckInterval is how often the leader of group 0 looks for keyspaces that have expired.
const expiryCheckInterval = time.Minute

// expireLoop deletes the keyspaces whose catalog.Group.Until has passed, while this node leads
// group 0. A group is normally closed by a last log entry before it is deleted. These need none,
// because they are suspended.
func (lc *Lifecycle) expireLoop(ctx context.Context) {
	for {
		// Every node reads its clock, since the leader asks all for the clocks that they have seen.
		now := lc.admin.Clock().Now()
		if lc.leadsCatalog() && len(dueDiscards(lc.admin.View(), now)) > 0 {
			lc.discardExpired(ctx)
		}
		if syncutil.Sleep(ctx, expiryCheckInterval) != nil {
			return
		}
	}
}

// discardExpired deletes the keyspaces whose time is over by the slowest clock, unless they may
// have writes that exist nowhere else.
func (lc *Lifecycle) discardExpired(ctx context.Context) {
	// Take the catalog first, so that the clocks which have set its deadlines are among those seen.
	view := lc.admin.View()
	for _, c := range dueDiscards(view, lc.admin.Clock().Slowest(ctx, steward.ReplacedTTL)) {
		bounded, cancel := context.WithTimeout(ctx, backgroundTimeout)
		if !lc.mayHaveLaterWrites(bounded, c) {
			lc.discardIfBackedUp(bounded, c)
		}
		cancel()
	}
}

// discardIfBackedUp proposes c, unless the backup may lack the keyspace's changes. After an
// error, the next round tries again.
func (lc *Lifecycle) discardIfBackedUp(ctx context.Context, c catalog.Discard) {
	// The successor of an unfinished restore has no writes of its own.
	if lc.admin.View().StageOf(c.ID) != stage.Building && lc.backupLag(ctx, c.ID).mayLack() {
		return
	}
	_ = lc.admin.Discard(ctx, c)
}

// mayHaveLaterWrites reports whether c would delete a replaced keyspace that is not known to have
// retired, that is, to have stopped taking writes. Its majority may have been partitioned during
// the restore, and have acknowledged writes that exist nowhere else. Only an operator deletes such
// a keyspace.
func (lc *Lifecycle) mayHaveLaterWrites(ctx context.Context, c catalog.Discard) bool {
	return lc.admin.View().StageOf(c.ID) != stage.Building && !lc.Retired(ctx, c.ID)
}

// dueDiscards returns the commands that delete the keyspaces whose catalog.Group.Until has passed.
// A deleted keyspace that awaits the backup is not among them, because no time ends that wait.
func dueDiscards(v *catalog.View, now time.Time) (due []catalog.Discard) {
	for g := range v.Live() {
		if at := g.Stage(); (at == stage.Building || at == stage.Replaced) && g.Until < now.Unix() {
			due = append(due, catalog.Discard{ID: g.ID, Name: g.Name})
		}
	}
	return due
}
