package backup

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
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/stage"
	"flotilla/internal/inside"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/ticks"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/server/keyspaces"
)

// A deletion waits for the backup (server/keyspaces/DESIGN.md#deletion-and-expiry). The keyspace
// first only loses its name, and is then at the stage Deleting. The rounds ship it like any other,
// under its former name. The steward discards it once BackupLag finds nothing lacking. If that
// takes long, finishDeletions asks the steward again. All of that follows from the catalog, so it
// goes on after a restart, at another leader, and at another location.

// finishTimeout bounds one attempt to discard a deleted keyspace.
const finishTimeout = 10 * time.Second

// lagService asks a member how far the backup of a keyspace lags behind its replica.
var lagService = peerrpc.NewService("backup.lag", peerrpc.GroupID, peerrpc.Record[replicaLag](&codec))

// replicaLag is the reply of lagService.
type replicaLag struct {
	// InService says that the node has a replica that works. Confirmed says that this leads, and
	// has every command that was acknowledged before the call.
	InService, Confirmed bool
	// Lags says that the backup lacks some of the replica's commands, and Failing that the node's
	// uploads fail.
	Lags, Failing bool
	// Unused holds a location in the record, and is false.
	Unused bool
	// Shipped is the revision that the backup has, or 0 if it has nothing. Latest is the replica's.
	Shipped, Latest int64
}

// describe names the changes that the backup lacks, or returns "".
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

// BackupLag asks the members of a keyspace what the backup lacks of it. The leader first tries to
// ship that.
func (o keyspaceObserver) BackupLag(ctx context.Context, id flotilla.GroupID) (lag keyspaces.BackupLag) {
	g, _ := o.host.View().FindGroup(id)
	if o.syncSeries() == 0 || g.Name == "" {
		return lag
	}
	ctx, cancel := context.WithTimeout(ctx, 3*shipNowTimeout)
	defer cancel()

	// The coordinator saves the catalog while the leader ships the commands.
	var isMissingRow, failsRow bool
	var saving sync.WaitGroup
	saving.Go(func() {
		defer o.guard.Recover(id, panicLabel, nil)
		isMissingRow = true // the result after a panic
		isMissingRow, failsRow = o.isMissingRow(ctx, id)
	})
	lag = o.lagOfCommands(ctx, &g)
	saving.Wait()
	if isMissingRow && lag.Lacks == "" {
		lag.Lacks = isMissingCatalog
		lag.Failing = lag.Failing || failsRow
	}
	return lag
}

// lagOfCommands is BackupLag without regard to the catalog.
func (s *Shipper) lagOfCommands(ctx context.Context, g *catalog.Group) keyspaces.BackupLag {
	var inService []flotilla.NodeID
	mayServe := slices.Clone(g.Members.Voters)
	var furthest replicaLag
	for a := range lagService.Each(ctx, s.host, s.reachedMembers(g), g.ID) {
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
	electing := hasMajority(g.Members.Voters, inService)
	return keyspaces.BackupLag{
		Lacks:    furthest.describe(),
		Electing: electing,
		NoQuorum: !electing && hasMajority(g.Members.Voters, mayServe),
		Unseen:   len(inService) == 0,
		Failing:  furthest.Failing,
	}
}

// serveLag answers lagService. Only the commands from before the call count, or else a keyspace
// under load would always lag.
func (s *Shipper) serveLag(ctx context.Context, _ flotilla.NodeID, id flotilla.GroupID) (replicaLag, error) {
	m := s.node.Store().Lookup(id)
	r, here := s.host.Replica(id)
	if m == nil || !here || r.Err != nil {
		return replicaLag{}, nil
	}

	lag := replicaLag{InService: true, Confirmed: s.leads(id) && s.readsLatest(ctx, id)}
	index, revision := m.Latest()
	if lag.Confirmed && !s.hasShipped(id, index) {
		s.shipNow(ctx)
	}

	at, known, since := s.tracker.position(id)
	// A follower nearly always has commands that its leader is just about to ship.
	isLeadersTurn := r.Leader != wire.NoNode && !s.leads(id) && time.Since(timeAt(since)) < followerCheckAfter
	lag.Lags = !s.hasShipped(id, index) && !isLeadersTurn
	lag.Failing = s.workErrors.first(workShipping, workBases) != ""
	if lag.Confirmed && known && !lag.Lags {
		err := s.confirmStored(ctx, at)
		lag.Lags = err != nil
		lag.Failing = lag.Failing || (err != nil && err != errLookPending && err != errMissingAtLocation)
	}
	lag.Shipped, lag.Latest = at.Revision, revision
	return lag, nil
}

// readsLatest makes a linearizable read of a keyspace, and reports whether it has succeeded. A
// leader then has every command that was acknowledged before the call.
func (s *Shipper) readsLatest(ctx context.Context, id flotilla.GroupID) bool {
	ctx, cancel := context.WithTimeout(ctx, shipNowTimeout)
	defer cancel()
	_, err := inside.Unheld(s.host.Group(id)).Query(ctx, mvccwire.Request(mvccwire.OpSummary, nil))
	return err == nil
}

// hasShipped reports whether the backup at its present location has all that it is to have of a
// keyspace, up to index. It goes by the node's memory, and confirmStored asks the location.
func (s *Shipper) hasShipped(id flotilla.GroupID, index flotilla.Index) bool {
	s.syncSeries()
	g, _ := s.host.View().FindGroup(id)
	at, known, _ := s.tracker.position(id)
	if !known {
		// Only the successor of an unfinished restore has nothing that the backup should have.
		return g.Stage().AwaitsName()
	}
	return !s.isUnverified(id) && s.isFullyShipped(id, &g, at, index)
}

// waitingDeletions is what a node knows of the deletions that await the backup.
type waitingDeletions struct {
	// late has the names of the keyspaces that this node has seen waiting for lateAfter.
	late  atomic.Pointer[[]string]
	looks lastLooks
}

// finishDeletions discards the deleted keyspaces once they are shipped, and notes which ones wait
// for long. It runs until the Shipper stops.
func (s *Shipper) finishDeletions() {
	var firstSeen map[flotilla.GroupID]time.Time
	for ticks.Sleep(s.ctx, shipInterval) == nil {
		waiting := map[flotilla.GroupID]time.Time{}
		var late []string
		for g := range s.host.View().Live() {
			if g.Stage() != stage.Deleting || g.Last.NeedsNoBackup || s.discardIfShipped(g) {
				continue
			}
			since, seen := firstSeen[g.ID]
			if !seen {
				since = time.Now()
			}
			waiting[g.ID] = since
			if time.Since(since) >= lateAfter {
				late = append(late, g.Name)
			}
		}
		firstSeen = waiting
		s.deletions.late.Store(&late)
	}
}

// discardIfShipped discards the deleted keyspace g if this node is the one to do so, and reports
// whether it has. It wakes no keyspace while the backup lags.
func (s *Shipper) discardIfShipped(g *catalog.Group) bool {
	defer s.guard.Recover(g.ID, panicLabel, nil)
	m := s.node.Store().Lookup(g.ID)
	r, _ := s.host.Replica(g.ID)
	// Without a leader any replica tries, since a group that sleeps elects one only on a request.
	mayAct := s.leads(g.ID) || (r.Leader == wire.NoNode && hasMajority(r.Voters, s.host.Reached()))
	if m == nil || !mayAct {
		return false
	}
	if index, _ := m.Latest(); !s.hasShipped(g.ID, index) {
		return false
	}
	if lacks, _ := s.isMissingRow(s.ctx, g.ID); lacks {
		return false
	}

	// Lifecycle.Discard checks again, with a quorum. After a failure the next pass tries again.
	ctx, cancel := context.WithTimeout(s.ctx, finishTimeout)
	defer cancel()
	return s.node.Lifecycle().Discard(ctx, g.ID) == nil
}

// findings returns a warning if deletions wait for long. Its text names no node, so the cluster's
// status shows it once.
func (d *waitingDeletions) findings(view *catalog.View) []protocol.Finding {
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

	next := "let the backup catch up, or choose another destination with `flotilla backup configure`"
	if view.Backup().IsZero() {
		next = "the backup is stopped, so start it again with `flotilla backup configure`"
	}
	return []protocol.Finding{emit.Finding(findings.DeletionWaits,
		phrase.Of("the backup lacks the last changes of the deleted %s", phrase.Keyspaces(names)),
		phrase.Next("let_backup_catch_up", next+"; the nodes keep the data until it is uploaded"))}
}

// reachedMembers returns the members of g that this node can reach.
func (s *Shipper) reachedMembers(g *catalog.Group) []flotilla.NodeID {
	return slices.DeleteFunc(s.host.Reached(), func(node flotilla.NodeID) bool {
		return !g.Hosted(node)
	})
}
