package multiraft

import (
	"errors"
	"sync/atomic"
	"time"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// outvotedElections is how long after its divergence a replica must still get a heartbeat to count
// as outvoted, in election timeouts. A leader that no majority answers steps down after one
// election timeout. So a leader that still sends heartbeats this late has a majority without the
// replica.
const outvotedElections = 3

// divergence is the error of a replica that is out of service (quarantined), because a message has
// proved that the replicas of its group have different histories. That happens only if some disk
// has lost what it had acknowledged.
//
// The proof does not show which replica is wrong. So the replica waits, and notes the heartbeats
// that still reach it (observeHeartbeat). If they show that a majority goes on without it, it is
// outvoted, and may be rebuilt from the others.
type divergence struct {
	proof    error
	at       time.Time
	outvoted atomic.Bool
}

func (d *divergence) Error() string {
	return "the replicas have diverged, some disk has lost what it acknowledged: " + d.proof.Error()
}

func (d *divergence) Unwrap() error { return d.proof }

// Outvoted reports whether err is that of a diverged replica whose group goes on without it. Only
// then may the replica be rebuilt. While no majority agrees, its log may be the one that an
// operator wants to save.
func Outvoted(err error) bool {
	d, diverged := errors.AsType[*divergence](err)
	return diverged && d.outvoted.Load()
}

// stepCore gives m to the core of g and reports whether the core took it. A proof of divergence
// takes the replica out of service.
func (w *worker) stepCore(g *group, m *wire.Message) bool {
	err := g.core.Step(*m)
	if err == nil {
		return true
	}
	w.e.stats.stepErrors.Add(1)
	if errors.Is(err, raft.ErrDiverged) {
		g.quarantine(&divergence{proof: err, at: w.e.cfg.Now()})
		w.evict(g)
	}
	return false
}

// observeHeartbeat inspects a message for g, which is out of service. A heartbeat proves that the
// group continues under another leader, which GroupStatus.LeftBehind and Outvoted report.
func (g *group) observeHeartbeat(m *wire.Message) {
	if m.Type != wire.MsgHeartbeat {
		return
	}
	g.lastHeartbeatTick.Store(uint32(g.e.ticks.Load()))
	d, diverged := errors.AsType[*divergence](g.fault.Load())
	if diverged && g.e.cfg.Now().Sub(d.at) > outvotedElections*g.e.cfg.ElectionTimeout {
		d.outvoted.Store(true)
	}
}
