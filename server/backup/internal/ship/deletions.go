package ship

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/ticks"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/keyspaces"
)

// A deletion waits for the backup (server/keyspaces/DESIGN.md#deletion-and-expiry). The keyspace
// first only loses its name, and is then at the stage Deleting. The rounds ship it like any other,
// under its former name. The steward discards it once BackupLag finds nothing missing. If that
// takes long, finishDeletions asks the steward again. All of that follows from the catalog, so it
// continues after a restart, at another leader, and at another location.

// finishTimeout bounds one attempt to discard a deleted keyspace.
const finishTimeout = 10 * time.Second

// lagService asks a member how far the backup of a keyspace lags behind its replica.
var lagService = peerrpc.NewService("backup.lag", peerrpc.GroupID, peerrpc.Record[replicaLag](&local.Codec))

// replicaLag is the reply of lagService.
type replicaLag struct {
	// InService says that the node's replica works. Confirmed says that it leads, and has applied
	// every command that was acknowledged before the call.
	InService, Confirmed bool
	// Lags says that some of the replica's commands are missing from the backup, and Failing that
	// the node's uploads fail.
	Lags, Failing bool
	// Unused is always false. It keeps the offsets of the later fields in the record.
	Unused bool
	// Shipped is the backup's revision, or 0 if nothing is shipped. Latest is the replica's.
	Shipped, Latest int64
}

// describe names the changes that are missing from the backup, or returns "".
func (r replicaLag) describe() string {
	switch {
	case !r.Lags:
		return ""
	case r.Shipped == 0:
		return fmt.Sprintf("all writes up to revision %d", r.Latest)
	case r.Shipped < r.Latest:
		return fmt.Sprintf("the writes of revisions %d to %d", r.Shipped+1, r.Latest)
	}
	return "the last changes"
}

// deletions makes the deletion of a keyspace wait until the backup contains its last changes.
type deletions struct {
	*local.Node
	positions  *progress.Positions
	coverage   *coverage
	uploadJobs *uploadJobs
	looks      *lastLooks
	trigger    *roundTrigger

	// late names the keyspaces that this node saw waiting for LateAfter.
	late atomic.Pointer[[]string]
}

// BackupLag asks the members of a keyspace which of its changes are missing from the backup. The
// leader first tries to ship them.
func (d *deletions) BackupLag(ctx context.Context, id flotilla.GroupID) (lag keyspaces.BackupLag) {
	g, _ := d.Host.View().FindGroup(id)
	if d.positions.SyncSeries() == 0 || g.Name == "" {
		return lag
	}
	ctx, cancel := context.WithTimeout(ctx, 3*local.ShipNowTimeout)
	defer cancel()

	// The coordinator saves the catalog while the leader ships the commands.
	var isMissingRow, failsRow bool
	var saving sync.WaitGroup
	saving.Go(func() {
		defer d.Guard.Recover(id, local.PanicLabel, nil)
		isMissingRow = true // the result after a panic
		isMissingRow, failsRow = d.isMissingRow(ctx, id)
	})
	lag = d.lagOfCommands(ctx, &g)
	saving.Wait()
	if isMissingRow && lag.Lacks == "" {
		lag.Lacks = missingCatalog
		lag.Failing = lag.Failing || failsRow
	}
	return lag
}

// lagOfCommands is BackupLag without regard to the catalog.
func (d *deletions) lagOfCommands(ctx context.Context, g *catalog.Group) keyspaces.BackupLag {
	var inService []flotilla.NodeID
	mayServe := slices.Clone(g.Members.Voters)
	var furthest replicaLag
	for a := range lagService.Each(ctx, d.Host, d.ReachedMembers(g), g.ID) {
		if a.Reply.Confirmed {
			return keyspaces.BackupLag{
				Lacks:     a.Reply.describe(),
				Confirmed: true,
				Failing:   a.Reply.Failing,
			}
		}
		if a.Reply.InService {
			inService = append(inService, a.Node)
		} else if a.Err == nil {
			mayServe = slices.DeleteFunc(mayServe, func(n flotilla.NodeID) bool { return n == a.Node })
		}
		if a.Reply.Lags && a.Reply.Latest >= furthest.Latest {
			furthest = a.Reply
		}
	}
	electing := local.HasMajority(g.Members.Voters, inService)
	return keyspaces.BackupLag{
		Lacks:    furthest.describe(),
		Electing: electing,
		NoQuorum: !electing && local.HasMajority(g.Members.Voters, mayServe),
		Unseen:   len(inService) == 0,
		Failing:  furthest.Failing,
	}
}

// serveLag answers lagService. Only the commands from before the call count, or else a keyspace
// under load would always lag.
func (d *deletions) serveLag(ctx context.Context, _ flotilla.NodeID, id flotilla.GroupID) (replicaLag, error) {
	m := d.Keyspaces.Store().Lookup(id)
	r, here := d.Host.Replica(id)
	if m == nil || !here || r.Err != nil {
		return replicaLag{}, nil
	}

	lag := replicaLag{InService: true, Confirmed: d.Leads(id) && d.ReadsLatest(ctx, id)}
	index, revision := m.Latest()
	if lag.Confirmed && !d.coverage.hasShipped(id, index) {
		d.trigger.shipNow(ctx)
	}

	at, known, since := d.positions.Position(id)
	// A follower is nearly always ahead by a few commands that its leader is about to ship.
	follows := r.Leader != wire.NoNode && !d.Leads(id)
	isLeadersTurn := follows && time.Since(contents.TimeAt(since)) < local.FollowerCheckAfter
	lag.Lags = !d.coverage.hasShipped(id, index) && !isLeadersTurn
	lag.Failing = d.WorkErrors.First(local.WorkShipping, local.WorkBases) != ""
	if lag.Confirmed && known && !lag.Lags {
		err := d.looks.confirmStored(ctx, at)
		lag.Lags = err != nil
		lag.Failing = lag.Failing || isLookFailure(err)
	}
	lag.Shipped, lag.Latest = at.Revision, revision
	return lag, nil
}

// finishDeletions discards the deleted keyspaces once they are shipped, and notes which ones wait
// for long. It runs until the Shipper stops.
func (d *deletions) finishDeletions() {
	var firstSeen map[flotilla.GroupID]time.Time
	for ticks.Sleep(d.Ctx, contents.ShipInterval) == nil {
		waiting := map[flotilla.GroupID]time.Time{}
		var late []string
		for g := range d.Host.View().Live() {
			if g.Stage() != stage.Deleting || g.Last.NeedsNoBackup || d.discardIfShipped(g) {
				continue
			}
			since, seen := firstSeen[g.ID]
			if !seen {
				since = time.Now()
			}
			waiting[g.ID] = since
			if time.Since(since) >= LateAfter {
				late = append(late, g.Name)
			}
		}
		firstSeen = waiting
		d.late.Store(&late)
	}
}

// discardIfShipped discards the deleted keyspace g if this node is the one to do so, and reports
// whether it did. It wakes no keyspace while the backup lags.
func (d *deletions) discardIfShipped(g *catalog.Group) bool {
	defer d.Guard.Recover(g.ID, local.PanicLabel, nil)
	m := d.Keyspaces.Store().Lookup(g.ID)
	r, _ := d.Host.Replica(g.ID)
	// Without a leader any replica tries, since a group that sleeps elects one only on a request.
	mayAct := d.Leads(g.ID) || (r.Leader == wire.NoNode && local.HasMajority(r.Voters, d.Host.Reached()))
	if m == nil || !mayAct {
		return false
	}
	if index, _ := m.Latest(); !d.coverage.hasShipped(g.ID, index) {
		return false
	}
	if missing, _ := d.isMissingRow(d.Ctx, g.ID); missing {
		return false
	}

	// Lifecycle.Discard checks again, with a quorum. After a failure the next pass tries again.
	ctx, cancel := context.WithTimeout(d.Ctx, finishTimeout)
	defer cancel()
	return d.Keyspaces.Lifecycle().Discard(ctx, g.ID) == nil
}

// findings returns a warning if deletions wait for long. Its text names no node, so the cluster's
// status shows it once.
func (d *deletions) findings(view *catalog.View) []protocol.Finding {
	late := d.late.Load()
	if late == nil {
		return nil
	}
	var names []string
	for _, name := range *late {
		id, _ := view.Keyspace(name)
		if view.StageOf(id) == stage.Deleting {
			names = append(names, name)
		}
	}
	if names == nil {
		return nil
	}

	next := "let the backup catch up, or choose another location with `flotilla backup configure`"
	if view.Backup().IsZero() {
		next = "the backup is stopped, so start it again with `flotilla backup configure`"
	}
	return []protocol.Finding{emit.Finding(findings.DeletionWaits,
		phrase.Of("the backup is missing the last changes of the deleted %s", phrase.Keyspaces(names)),
		phrase.Next("let_backup_catch_up", next+"; the nodes keep the data until it is uploaded"))}
}
