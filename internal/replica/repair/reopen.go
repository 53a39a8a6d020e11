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
	// maxReopening bounds the replicas that are restored at once, and so their memory. With two, a
	// large one blocks no other.
	maxReopening = 2
	// The backoff before an attempt begins at a heartbeat and doubles up to reopenElections
	// election timeouts. It is at least backoffFactor times what the last restart took, so that a
	// restore which keeps failing near its end leaves the disk to others.
	reopenElections = 5
	backoffFactor   = 3
	// maxFailedAttempts is after how many I/O errors or failures to fetch a state in a row a
	// replica counts as damaged, if its peers can replace it.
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

// reopenResult is the end of an attempt.
type reopenResult struct {
	id wire.GroupID
	// backoff is the minimum time until the next attempt, in view of what this one has cost.
	backoff time.Duration
	// panicked says that a bug has ended it.
	panicked bool
}

// reopener starts again the replicas that are out of service for a cause that may be transient. Its
// run owns it.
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

// trackFailed begins a record for each of the replicas that needs one.
func (r *reopener) trackFailed(changed []wire.GroupID) {
	for _, id := range changed {
		s, _ := r.cfg.Replicas.GroupStatus(id)
		if s.Err != nil && r.records[id] == nil && r.isRetryable(id, s.Err) {
			r.records[id] = &reopenState{backoff: r.cfg.Heartbeat, due: time.Now().Add(r.cfg.Heartbeat)}
		}
	}
}

// isRetryable reports whether a replica that is out of service because of why may come back. A
// keyspace's only replica has nobody to replace it, and a file that it has set aside may read
// well later.
func (r *reopener) isRetryable(id wire.GroupID, why error) bool {
	return multiraft.Passing(why) || // a transient fault
		errors.Is(why, raft.ErrInconsistent) &&
			r.cfg.Catalog.IsKeyspace(id) &&
			len(r.cfg.Catalog.Entry(id).Members.Members()) == 1
}

func (r *reopener) maxBackoff() time.Duration { return reopenElections * r.cfg.ElectionTimeout }

func (r *reopener) backoff(end reopenResult) {
	record := r.records[end.id]
	r.running--
	if end.panicked { // that says nothing about the replica, so it must not lead to giving it up
		record.failures = 0
	}
	record.running, record.backoff = false, min(2*record.backoff, r.maxBackoff())
	record.due = time.Now().Add(max(record.backoff, end.backoff))
}

// startDue begins the attempts that are due. A record outlasts its cause for a while, so that a
// replica which fails again at once keeps its long backoff.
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

		record.failures++
		if !errors.Is(s.Err, syscall.EIO) && !errors.Is(s.Err, multiraft.ErrNoState) {
			record.failures = 0
		}

		record.running = true
		r.running++
		markDamaged := record.failures > maxFailedAttempts &&
			r.cfg.Catalog.View().DecidesWithout(r.cfg.Catalog.Entry(id), r.cfg.Self, r.cfg.Peers.Connected)
		r.attempts.Go(func() {
			end := reopenResult{id: id}
			end.panicked = r.cfg.Guard.Persist(id, "the repair", func() error {
				end = r.attempt(ctx, id, s.Err, markDamaged)
				return nil
			}) != nil
			r.ended <- end
		})
	}
}

// attempt restarts the replica of group id, which is out of service because of why. With
// markDamaged, the new one is out of service as damaged, and so is filled from its peers.
func (r *reopener) attempt(ctx context.Context, id wire.GroupID, why error, markDamaged bool) reopenResult {
	// A replica that has given up tries no more, and connected peers may have the same problem. So
	// it gives up only if the group is seen to go on without it.
	var patching time.Duration
	newMachine := errors.Is(why, multiraft.ErrNoState)
	if newMachine {
		fetch, err := r.recoverState(ctx, id)
		markDamaged = markDamaged && err != nil && r.ledElsewhere(ctx, id)
		if err != nil && !markDamaged {
			next := adviceAfterFailedFetch(
				r.cfg.Replicas.DiskErr(), fetch.found || !r.stateTransfers.hasFetchFailed(id),
			)
			if ctx.Err() == nil {
				r.cfg.Log.Warn("a replica has lost its state, and cannot get it back yet", "group", id, "error", err,
					"cause", "the keyspace's file was missing or damaged", "next", next)
			}
			return reopenResult{id: id, backoff: fetch.backoff}
		}
	} else {
		// the replica's own snapshot may be unreadable, or need space that its damaged file has
		var err error
		patching, err = r.repairFile(ctx, id, repairapi.FileRepairer.Patch)
		if err != nil && !multiraft.Passing(why) {
			return reopenResult{id: id, backoff: backoffFactor * patching}
		}
		newMachine, markDamaged = err != repairapi.ErrNoUsableFile, markDamaged && err != nil && r.ledElsewhere(ctx, id)
	}

	began := time.Now()
	err := r.cfg.Replicas.RestartGroup(ctx, id, multiraft.Restart{
		Config: func(intact *multiraft.GroupConfig) (c multiraft.GroupConfig) {
			if intact != nil && !newMachine {
				c = *intact
			} else {
				c = r.cfg.Node.GroupConfig(id)
			}
			c.Campaign = false
			if markDamaged {
				// without the cause, which would count as transient
				c.Fault = fmt.Errorf("%w: it cannot be repaired locally: %s", ErrDamaged, why)
			}
			return c
		},
		Pace: func(bytes int) error { return cmp.Or(context.Cause(ctx), r.pacer.Wait(ctx, bytes)) },
	})
	// Rejoiner.QuarantineAll may have met the earlier replica
	if reverted := r.cfg.Node.Reverted(); reverted != nil {
		r.cfg.Replicas.Quarantine(id, reverted)
	}

	if s, here := r.cfg.Replicas.GroupStatus(id); err == nil && here && s.Err == nil {
		r.cfg.Log.Info("a replica is back in service", "group", id, "applied", s.Applied)
	}
	r.cfg.Node.WakeSteward()
	return reopenResult{id: id, backoff: backoffFactor * (patching + time.Since(began))}
}
