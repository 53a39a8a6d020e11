package hostsim

import (
	"fmt"
	"time"

	"flotilla/integration/hostsim/check"
	"flotilla/mvcc"
	"flotilla/mvcc/watch"
)

// keyWatcher is a simulated client with one watch of the keyspace. At random it stalls, loses its
// connection, and resumes at any node.
//
// The simulation runs the product's package watch. Each host, which is a simulated node, has a
// watch.Hub. New events are published to the hub, which queues responses in the stream of each
// watcher. If a stream's queue is full, or it needs older events, the stream is "behind". It must
// then be fed from a replica's history (CatchUp).
//
// The embedded check.Watch verifies that the client gets every write exactly once and in order. Its
// Next is the revision that the client needs next. host is the node to which the client is
// connected, or nil. incarnation is that node's count of starts when the client connected, so a
// different count means that the connection is lost.
//
// In this file, pick chooses one of its arguments at random, and chance(rng, n) is true in n of
// 1,000 calls.
type keyWatcher struct {
	check.Watch
	host         *host
	incarnation  int
	stream       *watch.Stream
	stalledUntil time.Duration // the simulated time until which the client reads nothing
}

// isConnected reports whether the watcher has a usable connection: the process to which it has
// connected still runs, and shares the cluster's history.
func (w *keyWatcher) isConnected() bool {
	return w.host != nil && !w.host.forked(keyspaceGroup) && w.host.incarnation == w.incarnation
}

// serveWatches publishes new events to h's watch hub, and serves the watchers that are connected to
// h. It also connects to h the watchers that need a new connection.
//
// The events are read from h's replica, or in one call of five from a peer's, which may lag. A host
// is forked if a recovery has gone on without it. Its history differs from the cluster's, so it is
// avoided.
func (s *Sim) serveWatches(h *host) {
	n, source := h.keyspace, h.replica()
	peer := pick(s.rng, s.hosts...)
	if peer != h && chance(s.rng, 200) && s.link(h.id, peer.id).up && !peer.forked(keyspaceGroup) {
		source = peer.replica()
	}
	if source == nil {
		return
	}

	summary := source.Summary()
	position := watch.Position{Revision: summary.Revision, Compacted: summary.Compacted}
	if n.hub == nil {
		n.hub = watch.NewHub(position.Revision)
	}
	if n.hub.Revision() < position.Revision {
		n.hub.Publish(s.history(source, n.hub.Revision()+1))
	}

	for i := range s.keyspace.watchers {
		switch w := &s.keyspace.watchers[i]; {
		case s.now < w.stalledUntil:
			// The watcher reads nothing for now.
		case !w.isConnected() || chance(s.rng, 3):
			// The watcher has no usable connection, or drops it at random.
			s.resumeWatch(w, h, position)
		case w.host == h:
			s.readWatch(w, source, position)
		}
	}
}

// history reads a batch of m's events, of random size, beginning at revision from.
func (s *Sim) history(m *mvcc.Machine, from int64) watch.Batch {
	// The size limit in bytes is random. The last argument asks for the previous values too.
	changes, err := m.Tail(from, pick(s.rng, 1, 300, 1<<20), true)
	s.failIf("machines", err)
	b := watch.Batch{From: from, Compacted: m.Summary().Compacted}
	// If revision from was compacted, Through stays 0, which marks a batch without events.
	if changes.Compacted == 0 {
		b.Through = changes.Through
	}
	for _, e := range changes.Events {
		b.Events = append(b.Events, watch.Event(e))
	}
	return b
}

// resumeWatch moves w to h. The responses that wait in its old stream are lost.
func (s *Sim) resumeWatch(w *keyWatcher, h *host, position watch.Position) {
	if w.stream != nil {
		w.stream.Close()
	}
	s.stats.WatchesResumed++
	s.tracef("the watch of %s goes on at node %d from revision %d", w.Key, h.id, w.Next)
	w.host = h
	w.incarnation = h.incarnation
	// The size of the stream's queue is random. The simulation polls, and needs no wake-up.
	w.stream = h.keyspace.hub.Open(pick(s.rng, 1, 500, 1<<20), func() {})
	req := watch.Request{
		Key:            []byte(w.Key),
		End:            []byte(w.End),
		Start:          w.Next,
		ProgressNotify: true,
	}
	w.stream.Create(req, position)
}

// readWatch checks the responses that wait for w. It then sometimes does one of three things: it
// asks for a progress notification, lets the timer of periodic notifications fire (Tick), or stalls
// the watcher. No watcher stalls in the last phase of a run, in which all faults are healed.
// Finally, readWatch feeds the stream from source if the stream has fallen behind.
func (s *Sim) readWatch(w *keyWatcher, source *mvcc.Machine, position watch.Position) {
	for _, r := range w.stream.Take() {
		s.failIf("watches", s.deliver(w, &r))
	}
	switch n := s.rng.IntN(100); {
	case n < 10:
		w.stream.RequestProgress(position)
	case n < 20:
		w.stream.Tick()
	case n < 22 && !s.heal.begun:
		w.stalledUntil = s.now + span(s.rng, 100*time.Millisecond, 10*time.Second)
	}
	if from, behind := w.stream.Behind(); behind && from <= position.Revision {
		w.stream.CatchUp(s.history(source, from))
	}
}

// deliver checks one response against model, the simulation's record of what each revision has
// written. It also adds the response to the trace of the run.
func (s *Sim) deliver(w *keyWatcher, r *watch.Response) error {
	model := &s.keyspace.revisions
	s.trace.words(uint64(w.Next), uint64(r.Revision), uint64(r.Compacted))
	switch {
	case r.Canceled && r.Compacted <= w.Next:
		// A watch may be cancelled only if the revision that it needs next was compacted.
		return fmt.Errorf("a watch from revision %d is canceled with compact revision %d: %s",
			w.Next, r.Compacted, r.Reason)
	case r.Canceled:
		s.stats.WatchesCompacted++
		// The watcher will connect again, and go on where the history begins. Check that the
		// revision before that was really compacted.
		w.host, w.Next = nil, r.Compacted
		return model.CheckCompacted(r.Compacted - 1)
	case r.Created:
		return nil
	case r.Progress():
		return w.Progress(model, r.Revision)
	}

	var got []check.Write
	for e := range r.Events() {
		got = append(got, s.writeOf(e.KV))
	}
	s.stats.Delivered += len(got)
	return w.Events(model, got)
}
