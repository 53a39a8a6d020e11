package hostsim

import (
	"context"
	"errors"
	"io"
	"iter"
	"time"

	"flotilla/epoch"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/courier"
)

// Simulated hosts run the product's courier, which sends and receives snapshots. The simulation
// must be deterministic, but the courier uses goroutines that block. So its goroutines run as
// coroutines, called routines: one at a time, and only when the simulation's event queue
// resumes them.
//
//  1. The courier starts a goroutine through spawn, which queues an event to run it as a routine.
//  2. When the routine has to wait, as for the answer of the Raft engine, it calls await or block.
//     That returns control to the event queue.
//  3. The event that brings the answer resumes the routine.
//
// The network streams are simulated (stream.go). The courier's rate limit and its deadlines are
// turned off, because they follow the real clock.
//
// s.failIf ends the run with a violation if its error is not nil. s.later and h.afterInEngine queue
// an event for a host, and drop it if the host's process dies first.

// hostCourier is the courier of one incarnation of a host, which lasts from a start of its process
// until the next crash.
type hostCourier struct {
	*courier.Courier
	s        *Sim
	h        *host
	dead     bool // the process has ended; its routines unwind without effect
	routines []*routine
	current  *routine // the routine that is running, if any
}

// routine stands in for one goroutine of the courier. It is a coroutine from iter.Pull: next runs
// it until it blocks or returns, the routine itself calls yield to block, and stop unwinds it.
type routine struct {
	next  func() (struct{}, bool)
	stop  func()
	yield func(struct{}) bool
	// staleFrameErr is set when the routine has read a frame from an outdated epoch. The courier
	// must refuse such a frame, and end the transfer. If the routine later calls spawn or await, it
	// has carried on instead, and those methods report this error as a violation.
	staleFrameErr error
}

// courierOf returns the courier of a running host, and creates it on first use.
func (s *Sim) courierOf(h *host) *hostCourier {
	if h.courier == nil {
		c := &hostCourier{s: s, h: h}
		const noRateLimit = -1
		c.Courier = courier.New(courier.Config{
			Store:   h.snapDisk.Store(),
			Fence:   h.fence,
			Rate:    noRateLimit,
			Open:    c.open,
			Offer:   c.offer,
			Install: c.install,
			Events:  c.event,
			Go:      c.spawn,
		})
		h.courier = c
	}
	return h.courier
}

// stopCourier ends the courier of a process that has died. Its peers find out when their
// connections end.
func (h *host) stopCourier() {
	if c := h.courier; c != nil {
		h.courier, c.dead = nil, true
		for _, r := range c.routines {
			c.current = r
			r.stop()
		}
	}
}

// afterAtMost runs do after a random time of at most d, if the process still runs then.
func (c *hostCourier) afterAtMost(d time.Duration, do func()) {
	delay := between(c.s.rng, 0, d)
	if !c.dead {
		c.h.afterInEngine(delay, do)
	}
}

// spawn schedules f as a new routine.
func (c *hostCourier) spawn(f func()) {
	if c.dead {
		return
	}
	if c.current != nil {
		c.s.failIf("fence", c.current.staleFrameErr)
	}
	r := &routine{}
	r.next, r.stop = iter.Pull(func(yield func(struct{}) bool) {
		r.yield = yield
		f()
	})
	c.routines = append(c.routines, r)
	c.s.later(c.h, func() { c.resume(r) })
}

// resume runs r until it blocks or returns.
func (c *hostCourier) resume(r *routine) {
	c.current = r
	if _, blocked := r.next(); !blocked {
		c.routines = without(c.routines, r)
	}
	c.current = nil
}

// block suspends the current routine until it is resumed and ready reports true. It returns false
// if the process dies first.
func (c *hostCourier) block(ready func() bool) bool {
	for !c.dead && !ready() {
		c.current.yield(struct{}{})
	}
	return !c.dead
}

// await calls start after a random delay of at most d, outside the routine. It blocks the routine
// until start calls done, and returns done's error.
func (c *hostCourier) await(d time.Duration, start func(done func(error))) (err error) {
	if c.dead {
		return errStream
	}
	r, answered := c.current, false
	c.s.failIf("fence", r.staleFrameErr)
	done := func(answer error) {
		err, answered = answer, true
		c.resume(r)
	}
	c.afterAtMost(d, func() { start(done) })
	if !c.block(func() bool { return answered }) {
		return errStream
	}
	return err
}

// courierPort implements multiraft.Courier, through which the engine of the host p.h sends
// snapshots.
type courierPort port

// sendContext is a context key. Send stores the transfer's context under it, in the context that it
// passes to the courier. The courier calls open with a derived context, and open uses the key to
// get the transfer's context back.
type sendContext struct{}

// Send implements multiraft.Courier.
func (p *courierPort) Send(ctx context.Context, m wire.Message, minIndex wire.Index, moved func(), done func(error)) {
	c := p.h.s.courierOf(p.h)
	c.Send(context.WithValue(ctx, sendContext{}, ctx), m, minIndex, moved, func(err error) {
		// ErrPeer says that the peer has broken the protocol. The simulator never damages answers,
		// so that would be a bug.
		if errors.Is(err, courier.ErrPeer) {
			c.s.failIf("courier", err)
		}
		if !c.dead {
			done(err)
		}
	})
}

// offer implements courier.Config.Offer: it asks the engine whether it wants a snapshot.
func (c *hostCourier) offer(_ context.Context, m wire.Message) error {
	return c.await(0, func(then func(error)) {
		ask := func(done func(error)) { c.h.stepper.OfferSnapshot(m, done) }
		c.s.callEngine(c.h, "offer", ask, then)
	})
}

// install implements courier.Config.Install: it has the engine install a snapshot that has arrived.
// Sometimes it crashes the host instead, as an injected fault.
func (c *hostCourier) install(_ context.Context, g wire.GroupID, at wire.Snapshot) error {
	s, h := c.s, c.h
	return c.await(s.plan.TurnMax, func(then func(error)) {
		if chance(s.rng, s.rate(s.plan.CrashBeforeInstall)) {
			s.crashAndRestart(h)
			return
		}
		ask := func(done func(error)) { h.stepper.InstallSnapshot(g, at, done) }
		s.callEngine(h, "install", ask, then)
	})
}

// event traces and counts what the courier reports.
func (c *hostCourier) event(e courier.Event) {
	if c.dead {
		return
	}
	s, h := c.s, c.h
	switch e := e.(type) {
	case courier.TransferStarted:
		if e.Direction == courier.In && e.BytesBefore > 0 && e.BytesBefore < e.BytesTotal {
			s.stats.Resumed++
			s.traceAndHash("node %d goes on with snapshot %d of group %d at %d, from node %d",
				h.id, e.Index, e.Group, e.BytesBefore, e.Peer)
		}
	case courier.TransferEnded:
		s.tracef("node %d ends the transfer of snapshot %d of group %d with node %d: %v",
			h.id, e.Index, e.Group, e.Peer, e.Err)
		// After a simulated power cut the disk fails, so any error is expected.
		if e.Direction == courier.In && !h.snapDisk.PowerIsCut() {
			c.received(&e)
		}
	case courier.NotInstalled:
		s.tracef("node %d does not install snapshot %d of group %d: %v", h.id, e.Index, e.Group, e.Err)
	}
}

// received counts how an incoming transfer ended. An error that no injected fault explains is a
// violation.
func (c *hostCourier) received(e *courier.TransferEnded) {
	switch s, err := c.s, e.Err; {
	case err == nil:
		s.stats.Received++
		s.traceAndHash("node %d holds snapshot %d of group %d from node %d", c.h.id, e.Index, e.Group, e.Peer)
	case errors.As(err, new(*snapshotstream.QuarantinedError)):
		// The snapshot is refused because it has arrived corrupt twice in a row.
		s.stats.CorruptTwice++
	case errors.Is(err, snapshotstream.ErrCorrupt):
		s.stats.Corrupt++
	case errors.Is(err, snapshotstream.ErrTakenOver):
		// Another transfer has taken this one over, or the group has left the node.
		s.stats.Superseded++
	case errors.As(err, new(*epoch.StaleError)):
		s.stats.Refused++
	case errors.Is(err, snapshotstream.ErrOvertaken), errors.As(err, new(*fileutil.LowSpaceError)):
		// The receiver has a newer snapshot, or a full disk. Both are expected, and are not
		// counted.
	case errors.Is(err, errStream), errors.Is(err, io.EOF):
		// The connection or the sender has ended.
	default:
		s.failIf("courier", err)
	}
}

// callEngine makes a request of h's engine by calling ask, and checks that it is answered exactly
// once. In a later event, it calls then(answer).
func (s *Sim) callEngine(h *host, what string, ask func(done func(error)), then func(error)) {
	answered := s.expectAnswer(h, what)
	ask(func(err error) {
		answered()
		s.later(h, func() { then(err) })
	})
	s.scheduleDueWork(h)
}
