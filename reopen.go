package flotilla

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"flotilla/internal/pace"
	"flotilla/raft/multiraft"
)

// ErrReopen may be returned, wrapped, by a constructor, Apply, Freeze or Restore, or be passed to Host.ReportDamage. The replica goes
// out of service, and the node starts it again without a restart of its own: it calls the constructor, and gives the new machine
// what it lacks from the snapshot and log here. The earlier machine is not called again and not closed. So a Durable machine whose
// state is damaged sets that aside, and begins at 0. Only if snapshot and log do not suffice is the replica filled from its peers;
// that of a keyspace borrows a snapshot from one of them.
//
// The node also tries again by itself if the start of a replica lacks room, descriptors or memory, or meets an I/O error. If the
// disk fails a read of the log later, a machine without Close is replaced as after ErrReopen, and one with Close as after ErrDamaged.
var ErrReopen = multiraft.ErrReopen

const (
	// maxReopening bounds the replicas that are restored at once, and so their memory. With two, a large one holds up no other.
	maxReopening = 2
	// The pause before an attempt begins at a heartbeat and doubles up to reopenElections election timeouts. It is at least
	// reopenShare times what the last restart took, so that a restore which keeps failing near its end leaves the disk to others.
	reopenElections = 5
	reopenShare     = 3
	// vainAttempts is after how many I/O errors or failures to borrow a state in a row a replica counts as damaged, if its peers can
	// replace it.
	vainAttempts = 6
)

// reopening is the record of a replica that is, or lately was, out of service for a cause that may pass.
type reopening struct {
	running bool
	pause   time.Duration
	due     time.Time
	vain    int // attempts in a row that were made because of an I/O error or a missing state
}

// reopened is the end of an attempt.
type reopened struct {
	id GroupID
	// pause is the least time until the next attempt, in view of what this one has cost.
	pause time.Duration
}

// reopener starts again the replicas that are out of service for a cause that may pass. Its run owns it.
type reopener struct {
	host    *Host
	pacer   *pace.Pacer
	records map[GroupID]*reopening
	running int
	ended   chan reopened
}

// reopenReplicas runs a reopener until ctx ends.
func (h *Host) reopenReplicas(ctx context.Context) {
	r := &reopener{
		host: h, pacer: pace.Hurried(h.cfg.SnapshotRate, h.engine.Busy), records: map[GroupID]*reopening{}, ended: make(chan reopened, maxReopening),
	}
	look := time.NewTicker(h.cfg.Heartbeat)
	defer look.Stop()
	feed := h.engine.Follow()
	defer feed.Close()
	for {
		var ticks <-chan time.Time
		if len(r.records) > 0 {
			ticks = look.C
		}
		select {
		case <-feed.Changed():
			r.notice(feed.Take())
			continue
		case end := <-r.ended:
			r.rest(end)
		case <-ticks:
		case <-ctx.Done():
			return
		}
		r.startDue(ctx)
	}
}

// notice begins a record for each of the replicas that needs one.
func (r *reopener) notice(changed []GroupID) {
	for _, id := range changed {
		if s, _ := r.host.engine.GroupStatus(id); s.Err != nil && r.records[id] == nil && multiraft.Passing(s.Err) {
			r.records[id] = &reopening{pause: r.host.cfg.Heartbeat, due: time.Now().Add(r.host.cfg.Heartbeat)}
		}
	}
}

func (r *reopener) longestPause() time.Duration { return reopenElections * r.host.cfg.ElectionTimeout }

func (r *reopener) rest(end reopened) {
	record := r.records[end.id]
	r.running--
	record.running, record.pause = false, min(2*record.pause, r.longestPause())
	record.due = time.Now().Add(max(record.pause, end.pause))
}

// startDue begins the attempts that are due. A record outlasts its cause for a while, so that a replica which fails again at once
// keeps its long pause.
func (r *reopener) startDue(ctx context.Context) {
	h, now := r.host, time.Now()
	for id, record := range r.records {
		if record.running || now.Before(record.due) {
			continue
		}
		s, _ := h.engine.GroupStatus(id)
		if s.Err == nil || !multiraft.Passing(s.Err) {
			h.loans.forget(id)
			if now.Sub(record.due) > r.longestPause() {
				delete(r.records, id)
			}
			continue
		}
		if r.running == maxReopening {
			return
		}
		if record.vain++; !errors.Is(s.Err, syscall.EIO) && !errors.Is(s.Err, multiraft.ErrNoState) {
			record.vain = 0
		}
		record.running = true
		r.running++
		giveUp := record.vain > vainAttempts && h.catalog.View().DecidesWithout(h.placed(id), h.identity.NodeID, h.isConnected)
		h.tasks.Go(func() { r.ended <- r.attempt(ctx, id, s.Err, giveUp) })
	}
}

func (h *Host) isConnected(id NodeID) bool {
	_, up := h.connected()[id]
	return up
}

// attempt restarts the replica of group id, which is out of service because of why. With giveUp, the new one is out of service as
// damaged, and so is filled from its peers.
func (r *reopener) attempt(ctx context.Context, id GroupID, why error, giveUp bool) reopened {
	h := r.host
	if errors.Is(why, multiraft.ErrNoState) {
		// A replica that has given up borrows no more, and connected peers may have lost their state too. So it gives up only if
		// the group is seen to go on without it.
		loan, err := h.borrow(ctx, id)
		if giveUp = giveUp && err != nil && h.ledElsewhere(ctx, id); err != nil && !giveUp {
			next := afterFailedLoan(h.engine.DiskErr(), loan.found || !h.loans.isUnlent(id))
			if ctx.Err() == nil {
				h.log.Warn("a replica has lost its state, and cannot get it back yet", "group", id, "error", err,
					"cause", "the keyspace's file was missing or damaged", "next", next)
			}
			return reopened{id: id, pause: loan.pause}
		}
	}
	began := time.Now()
	err := h.engine.RestartGroup(ctx, id, multiraft.Restart{
		Config: func(intact *multiraft.GroupConfig) (c multiraft.GroupConfig) {
			if intact != nil {
				c = *intact
			} else {
				c = h.groupConfig(h.placed(id))
			}
			if c.Campaign = false; giveUp {
				c.Fault = fmt.Errorf("%w: it cannot be mended here: %s", ErrDamaged, why) // without the cause, which would pass
			}
			return c
		},
		Pace: func(bytes int) error { return cmp.Or(context.Cause(ctx), r.pacer.Wait(ctx, bytes)) },
	})
	if reverted := h.starts.Err(); reverted != nil { // standStill may have met the earlier replica
		h.engine.Quarantine(id, reverted)
	}
	if s, here := h.engine.GroupStatus(id); err == nil && here && s.Err == nil {
		h.log.Info("a replica is back in service", "group", id, "applied", s.Applied)
	}
	h.steward.Wake()
	return reopened{id: id, pause: reopenShare * time.Since(began)}
}
