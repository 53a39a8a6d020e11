package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"flotilla/internal/replica/repairapi"
	"flotilla/internal/util/throttle"
	"flotilla/raft"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

const (
	// maxReopening bounds the replicas that are restored at the same time, and so their memory. It
	// is two so that one large replica does not block all others.
	maxReopening = 2
	// The backoff before an attempt begins at one heartbeat and doubles up to reopenElections
	// election timeouts. It is also at least backoffFactor times as long as the last attempt took.
	// So a restore that keeps failing near its end does not occupy the disk all the time.
	reopenElections = 5
	backoffFactor   = 3
	// maxFailedAttempts is how many attempts in a row may meet an I/O error or fail to fetch a
	// state. After that the replica counts as damaged, if its peers can replace it.
	maxFailedAttempts = 6
)

// reopenState is the record of a replica that is, or lately was, out of service for a cause that
// may be transient.
type reopenState struct {
	running  bool
	backoff  time.Duration
	due      time.Time
	failures int // attempts in a row that were made because of an I/O error or a missing state
}

// reopenResult is the outcome of an attempt to restart a replica.
type reopenResult struct {
	id wire.GroupID
	// backoff is the minimum time until the next attempt, in view of what this one has cost.
	backoff time.Duration
	// panicked says that the attempt ended in a panic.
	panicked bool
}

// reopener restarts the replicas that are out of service for a cause that may be transient, such as
// an I/O error. Its run method watches for failed replicas, starts each attempt in a goroutine, and
// schedules the next attempt when one ends. Only run's goroutine uses records and running.
//
// An attempt first gets the replica a usable state. It patches the damaged parts of the keyspace's
// file, or, if there is no state at all, also tries to fetch one from a peer. Then it restarts the
// replica, which keeps its log.
//
// After too many failures, an attempt may "give the replica up": it marks it as damaged. The
// steward then removes the replica together with its log, and adds an empty one, which its
// peers fill.
type reopener struct {
	*Repairer
	pacer    *throttle.Pacer
	records  map[wire.GroupID]*reopenState
	running  int
	ended    chan reopenResult
	attempts sync.WaitGroup
}

// Run restarts replicas until ctx ends, and then waits for the attempts under way. Call it once.
func (r *Repairer) Run(ctx context.Context) {
	o := &reopener{
		Repairer: r,
		pacer:    throttle.NewAdaptive(r.cfg.Rate, r.cfg.Busy),
		records:  map[wire.GroupID]*reopenState{},
		ended:    make(chan reopenResult, maxReopening),
	}
	o.run(ctx)
	o.attempts.Wait()
}

func (r *reopener) run(ctx context.Context) {
	poll := time.NewTicker(r.cfg.Heartbeat)
	defer poll.Stop()
	feed := r.cfg.Replicas.Follow()
	defer feed.Close()

	for {
		// Poll only while some replica has a record. A nil channel never fires.
		var ticks <-chan time.Time
		if len(r.records) > 0 {
			ticks = poll.C
		}
		select {
		case <-feed.Changed():
			r.trackFailed(feed.Take())
			continue
		case end := <-r.ended:
			r.backoff(end)
		case <-ticks:
		case <-ctx.Done():
			return
		}
		r.startDue(ctx)
	}
}

// trackFailed creates a record for each changed replica that is out of service and may come back.
func (r *reopener) trackFailed(changed []wire.GroupID) {
	for _, id := range changed {
		s, _ := r.cfg.Replicas.GroupStatus(id)
		if s.Err != nil && r.records[id] == nil && r.isRetryable(id, s.Err) {
			r.records[id] = &reopenState{backoff: r.cfg.Heartbeat, due: time.Now().Add(r.cfg.Heartbeat)}
		}
	}
}

// isRetryable reports whether a replica that is out of service because of why may come back. That
// is so after a transient fault. It is also so for a keyspace's only replica whose state does not
// fit its log (ErrInconsistent). No peer can replace that replica, and the file that it has set
// aside as damaged may be readable later.
func (r *reopener) isRetryable(id wire.GroupID, why error) bool {
	return multiraft.Passing(why) || // a transient fault
		errors.Is(why, raft.ErrInconsistent) &&
			r.cfg.Catalog.IsKeyspace(id) &&
			len(r.cfg.Catalog.Entry(id).Members.Members()) == 1
}

func (r *reopener) maxBackoff() time.Duration { return reopenElections * r.cfg.ElectionTimeout }

// backoff records the end of an attempt, and schedules the next one.
func (r *reopener) backoff(end reopenResult) {
	record := r.records[end.id]
	r.running--
	// A panic says nothing about the replica, so it must not lead to giving the replica up.
	if end.panicked {
		record.failures = 0
	}
	record.running = false
	record.backoff = min(2*record.backoff, r.maxBackoff())
	record.due = time.Now().Add(max(record.backoff, end.backoff))
}

// startDue begins the attempts that are due. A record is kept for a while after its replica has
// recovered, so that a replica which fails again immediately keeps its long backoff.
func (r *reopener) startDue(ctx context.Context) {
	now := time.Now()
	for id, record := range r.records {
		if record.running || now.Before(record.due) {
			continue
		}
		s, _ := r.cfg.Replicas.GroupStatus(id)
		if s.Err == nil || !r.isRetryable(id, s.Err) {
			r.stateTransfers.forget(id)
			if now.Sub(record.due) > r.maxBackoff() {
				delete(r.records, id)
			}
			continue
		}
		if r.running == maxReopening {
			return
		}

		// Count only I/O errors and missing states towards giving up. Any other cause ends
		// the series.
		record.failures++
		if !errors.Is(s.Err, syscall.EIO) && !errors.Is(s.Err, multiraft.ErrNoState) {
			record.failures = 0
		}

		record.running = true
		r.running++
		// After too many failures the attempt may give the replica up, provided that the connected
		// voters are a quorum without it.
		markDamaged := record.failures > maxFailedAttempts &&
			r.cfg.Catalog.View().DecidesWithout(r.cfg.Catalog.Entry(id), r.cfg.Self, r.cfg.Peers.Connected)
		r.attempts.Go(func() {
			end := reopenResult{id: id}
			fault := r.cfg.Guard.Persist(id, "the repair", func() error {
				end = r.attempt(ctx, id, s.Err, markDamaged)
				return nil
			})
			end.panicked = fault != nil
			r.ended <- end
		})
	}
}

// attempt restarts the replica of group id, which is out of service because of why. It first tries
// to repair or fetch the replica's state.
//
// markDamaged allows attempt to give up if that fails. The restarted replica is then out of service
// as damaged, so the steward replaces it with one that is filled from its peers.
func (r *reopener) attempt(ctx context.Context, id wire.GroupID, why error, markDamaged bool) reopenResult {
	// Giving up is final, and the connected peers may have the same problem. So both branches below
	// give up only if their repair has failed and another node is seen to lead the group.
	//
	// newMachine says that the restart must not reuse the replica's present state machine.
	var patchTime time.Duration
	newMachine := errors.Is(why, multiraft.ErrNoState)
	if newMachine {
		// The replica has no state to restart from. Repair its file, or fetch a peer's state.
		fetch, err := r.recoverState(ctx, id)
		markDamaged = markDamaged && err != nil && r.ledElsewhere(ctx, id)
		if err != nil && !markDamaged {
			diskErr := r.cfg.Replicas.DiskErr()
			peerHasState := fetch.found || !r.stateTransfers.hasFetchFailed(id)
			next := adviceAfterFailedFetch(diskErr, peerHasState)
			if ctx.Err() == nil {
				r.cfg.Log.Warn("a replica has lost its state, and cannot get it back yet", "group", id, "error", err,
					"cause", "the keyspace's file was missing or damaged", "next", next)
			}
			return reopenResult{id: id, backoff: fetch.backoff}
		}
	} else {
		// Try to patch the file before the restart. A restart alone may not help, because the
		// replica's own snapshot may be unreadable, or restoring it may need the space that the
		// damaged file takes.
		var err error
		patchTime, err = r.repairFile(ctx, id, repairapi.FileRepairer.Patch)
		// The fault is not transient, so a restart is useless without a successful patch.
		if err != nil && !multiraft.Passing(why) {
			return reopenResult{id: id, backoff: backoffFactor * patchTime}
		}
		// The replica needs a new machine if Patch has worked on its file, even in vain.
		// ErrNoUsableFile says that there was no file to work on.
		newMachine = err != repairapi.ErrNoUsableFile
		markDamaged = markDamaged && err != nil && r.ledElsewhere(ctx, id)
	}

	began := time.Now()
	err := r.cfg.Replicas.RestartGroup(ctx, id, multiraft.Restart{
		// intact is the replica's present configuration, or nil if its machine cannot be
		// used again.
		Config: func(intact *multiraft.GroupConfig) (c multiraft.GroupConfig) {
			if intact != nil && !newMachine {
				c = *intact
			} else {
				c = r.cfg.Node.GroupConfig(id)
			}
			c.Campaign = false
			if markDamaged {
				// Use %s and not %w for the cause. A fault that wraps it would count as transient.
				c.Fault = fmt.Errorf("%w: it cannot be repaired locally: %s", ErrDamaged, why)
			}
			return c
		},
		Pace: func(bytes int) error { return cmp.Or(context.Cause(ctx), r.pacer.Wait(ctx, bytes)) },
	})
	// The data directory may have been found to be an old copy of itself (reverted) during the
	// restart. All replicas are then taken out of service, but that may have reached only this
	// group's old replica. Take the new one out of service too.
	if reverted := r.cfg.Node.Reverted(); reverted != nil {
		r.cfg.Replicas.Quarantine(id, reverted)
	}

	if s, here := r.cfg.Replicas.GroupStatus(id); err == nil && here && s.Err == nil {
		r.cfg.Log.Info("a replica is back in service", "group", id, "applied", s.Applied)
	}
	r.cfg.Node.WakeSteward()
	return reopenResult{id: id, backoff: backoffFactor * (patchTime + time.Since(began))}
}
