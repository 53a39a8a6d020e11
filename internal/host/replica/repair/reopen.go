package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"flotilla/internal/admin/repairapi"
	"flotilla/internal/util/throttle"
	"flotilla/raft"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

const (
	// maxReopening bounds the number of replicas that are restarted at the same time, and so the
	// memory that restoring their states takes. It is two so that one large replica does not block
	// all others.
	maxReopening = 2
	// The backoff before an attempt begins at one heartbeat and doubles up to reopenElections
	// election timeouts. It is also at least backoffFactor times as long as the last attempt took.
	// So a restore that keeps failing near its end does not occupy the disk all the time.
	reopenElections = 5
	backoffFactor   = 3
	// maxFailedAttempts is how many attempts in a row may meet an I/O error or fail to fetch a
	// state. After that the replica is marked as damaged, provided that its peers can replace it.
	maxFailedAttempts = 6
)

// reopenState is the reopener's record of a replica that is, or lately was, out of service for a
// cause that may be transient. running says that an attempt to restart it is under way. due is the
// earliest time of the next attempt, and backoff is the current pause between attempts.
type reopenState struct {
	running  bool
	backoff  time.Duration
	due      time.Time
	failures int // attempts in a row that were made because of an I/O error or a missing state
}

// reopenResult is the outcome of an attempt to restart a replica.
type reopenResult struct {
	id wire.GroupID
	// backoff is the minimum time until the next attempt. It grows with the time that this attempt
	// has taken.
	backoff time.Duration
	// panicked says that the attempt ended in a panic.
	panicked bool
	// progressed says that the attempt has received a further part of a peer's state.
	progressed bool
}

// reopener restarts the replicas that are out of service for a cause that may be transient, such as
// an I/O error. The cause is the field Err of the replica's status, which is nil while the replica
// is in service. The run method watches for failed replicas, starts each attempt in a goroutine,
// and schedules the next attempt when one ends. Only run's goroutine uses records and running.
//
// An attempt first gets the replica a usable state. It patches the damaged parts of the keyspace's
// file, or, if there is no state at all, also tries to fetch one from a peer. Then it restarts the
// replica, which keeps its log.
//
// After too many failures, an attempt may "give the replica up": it marks it as damaged. The
// steward then removes the replica together with its log. It adds an empty one, which the peers
// fill.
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

// run notes each replica that fails, and starts the attempts that are due, until ctx ends.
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
			r.finishAttempt(end)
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

// isRetryable reports whether a restart may help a replica that is out of service because of why.
// It may in two cases:
//   - The fault is transient (multiraft.Passing).
//   - The replica is a keyspace's only one, and its state does not fit its log (ErrInconsistent),
//     as after its file was set aside as damaged. No peer can replace the replica, and that file
//     may be readable later.
func (r *reopener) isRetryable(id wire.GroupID, why error) bool {
	return multiraft.Passing(why) ||
		(errors.Is(why, raft.ErrInconsistent) &&
			r.cfg.Catalog.IsKeyspace(id) &&
			len(r.cfg.Catalog.Entry(id).Members.Members()) == 1)
}

func (r *reopener) maxBackoff() time.Duration { return reopenElections * r.cfg.ElectionTimeout }

// finishAttempt records the end of an attempt, and schedules the next one.
func (r *reopener) finishAttempt(end reopenResult) {
	record := r.records[end.id]
	r.running--
	// A panic says nothing about the replica, so it must not lead to giving the replica up. Nor
	// must a transfer that advances in pieces, because the replica's successor would begin it anew.
	if end.panicked || end.progressed {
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
			// The replica is back, or a restart cannot help it. Forget earlier fetches of
			// its state.
			r.stateTransfers.forget(id)
			if now.Sub(record.due) > r.maxBackoff() {
				delete(r.records, id)
			}
			continue
		}
		if r.running == maxReopening {
			return
		}

		r.startAttempt(ctx, id, record, s.Err)
	}
}

// startAttempt begins an attempt to restart the replica of group id, which is out of service
// because of why. The attempt runs in a goroutine, and sends its result to r.ended.
func (r *reopener) startAttempt(ctx context.Context, id wire.GroupID, record *reopenState, why error) {
	// Count only I/O errors and missing states towards giving up. Any other cause ends
	// the series.
	record.failures++
	if !errors.Is(why, syscall.EIO) && !errors.Is(why, multiraft.ErrNoState) {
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
		// RunWithBackoff returns an error if the attempt panics, or is skipped after a recent
		// panic.
		fault := r.cfg.Guard.RunWithBackoff(id, "the repair", func() error {
			end = r.attempt(ctx, id, why, markDamaged)
			return nil
		})
		end.panicked = fault != nil
		r.ended <- end
	})
}

// attempt restarts the replica of group id, which is out of service because of why. It first tries
// to repair or fetch the replica's state.
//
// markDamaged allows attempt to give up if that fails. The restarted replica is then out of service
// as damaged, so the steward replaces it with one that is filled from its peers.
func (r *reopener) attempt(ctx context.Context, id wire.GroupID, why error, markDamaged bool) reopenResult {
	// Giving up is final, and the peers, although connected, may have the same problem. So both
	// branches below give up only if their repair has failed and another node is seen to lead the
	// group (ledElsewhere).
	//
	// newMachine says that the restart must not reuse the replica's present state machine.
	var patchTime time.Duration
	var newMachine bool
	if errors.Is(why, multiraft.ErrNoState) {
		// A keyspace's file may be replaced below. Any other machine stays as it is, and may hold
		// files that a second one could not open.
		newMachine = r.cfg.Catalog.IsKeyspace(id)

		// The replica has no state to restart from. Repair its file, or fetch a peer's state.
		fetch, err := r.recoverState(ctx, id)
		markDamaged = markDamaged && err != nil && !fetch.resumed && r.ledElsewhere(ctx, id)
		if err != nil && !markDamaged {
			r.warnOfLostState(ctx, id, fetch, err)
			return reopenResult{id: id, backoff: fetch.backoff, progressed: fetch.resumed}
		}
	} else {
		// The replica has a state. Try to patch the damaged parts of its file before the restart. A
		// restart alone may not help: it would rebuild the file from the replica's own snapshot,
		// which may be unreadable, or may need the space that the damaged file takes.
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
	r.restart(ctx, id, restartPlan{why: why, newMachine: newMachine, markDamaged: markDamaged})
	return reopenResult{id: id, backoff: backoffFactor * (patchTime + time.Since(began))}
}

// warnOfLostState logs that the replica of group id has not got its state back, and what the
// operator can do. fetch and err are the results of recoverState.
func (r *reopener) warnOfLostState(ctx context.Context, id wire.GroupID, fetch failedFetch, err error) {
	diskErr := r.cfg.Replicas.DiskErr()
	peerHasState := fetch.peerHadState || !r.stateTransfers.hasFetchFailed(id)
	isKeyspace := r.cfg.Catalog.IsKeyspace(id)
	next := adviceAfterFailedFetch(diskErr, peerHasState, isKeyspace)
	cause := "the state machine's files were missing, damaged or outdated"
	if isKeyspace {
		cause = "the keyspace's file was missing or damaged"
	}
	if ctx.Err() == nil {
		r.cfg.Log.Warn("a replica has lost its state, and cannot get it back yet", "group", id, "error", err,
			"cause", cause, "next", next)
	}
}

// restartPlan says how a replica is restarted.
type restartPlan struct {
	// why is the reason why the replica is out of service.
	why error
	// newMachine forbids reusing the replica's present state machine.
	newMachine bool
	// markDamaged gives the replica up: it stays out of service, as damaged.
	markDamaged bool
}

// restart restarts the replica of group id, and then wakes the steward.
func (r *reopener) restart(ctx context.Context, id wire.GroupID, plan restartPlan) {
	err := r.cfg.Replicas.RestartGroup(ctx, id, multiraft.Restart{
		// intact is the replica's present configuration, or nil if its machine cannot be
		// used again.
		Config: func(intact *multiraft.GroupConfig) (c multiraft.GroupConfig) {
			if intact != nil && !plan.newMachine {
				c = *intact
			} else {
				c = r.cfg.Node.GroupConfig(id)
			}
			c.Campaign = false
			if plan.markDamaged {
				// Use %s and not %w for the cause. If the fault wrapped the transient cause, it
				// would count as transient itself.
				c.Fault = fmt.Errorf("%w: it cannot be repaired locally: %s", ErrDamaged, plan.why)
			}
			return c
		},
		Pace: func(bytes int) error { return cmp.Or(context.Cause(ctx), r.pacer.Wait(ctx, bytes)) },
	})
	// While the restart ran, the node may have found that its data directory was replaced by an old
	// copy (Reverted). It then takes all replicas out of service, but may have caught only this
	// group's replica from before the restart. Take the new one out of service too.
	if reverted := r.cfg.Node.Reverted(); reverted != nil {
		r.cfg.Replicas.Quarantine(id, reverted)
	}

	if s, here := r.cfg.Replicas.GroupStatus(id); err == nil && here && s.Err == nil {
		r.cfg.Log.Info("a replica is back in service", "group", id, "applied", s.Applied)
	}
	r.cfg.Node.WakeSteward()
}
