package watch

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// world is a history, two nodes that read it from lagging replicas, and clients that resume as
// etcd's client library does.
type world struct {
	*testing.T
	*rand.Rand
	Position
	history []Event
	hubs    []*Hub
	clients []*client
	seen    map[string]int
	sieves  map[*Hub]*sifting
}

// sifting is a revision that a hub takes event by event, as if it were large.
type sifting struct {
	*Sieve
	rest []Event
}

type client struct {
	stream  *Stream
	woken   bool
	reading *Batch // read for CatchUp and not passed yet
	leap    *Leap  // that it was read for, or nil
	watches []*expected
}

// expected is a watch as its client knows it. Start is where it would resume.
type expected struct {
	Request
	created, canceling, ended bool
}

func (w *world) key() []byte { return []byte("abcdefgh"[w.IntN(6):][:1+w.IntN(2)]) }

func (w *world) write() {
	w.Revision++
	for range 1 + w.IntN(3) {
		kv := fmt.Append(nil, len(w.history))
		w.history = append(w.history, Event{
			Key:      w.key(),
			Revision: w.Revision,
			Deleted:  w.IntN(3) == 0,
			KV:       kv,
			Prev:     kv,
		})
	}
}

// read answers as a replica that may lag, and may still have compacted events in memory.
func (w *world) read(from int64) Batch {
	at := w.Revision - w.Int64N(2)*w.Int64N(4)
	b := Batch{From: from, Through: min(at, from+w.Int64N(8)), NoPrev: w.IntN(8) == 0}
	if at >= w.Compacted {
		b.Compacted = w.Compacted
	}
	if from < b.Compacted && w.IntN(2) == 0 {
		b.Through = 0
	}

	for _, e := range w.history {
		if b.NoPrev {
			e.Prev = nil
		}
		if from <= e.Revision && e.Revision <= b.Through {
			b.Events = append(b.Events, e)
		}
	}
	return b
}

func (w *world) connect(c *client) {
	if c.stream != nil {
		c.stream.Close()
	}
	c.stream = w.hubs[w.IntN(2)].Open(1+w.IntN(1500), func() { c.woken = true })
	c.reading = nil
	for _, x := range c.watches {
		x.created, x.ended = false, x.ended || x.canceling
		if !x.ended {
			c.stream.Create(x.Request, Position{})
		}
	}
}

func (w *world) create(c *client) {
	r := Request{
		ID: int64(len(c.watches) + 1), Key: w.key(),
		NoPut:          w.IntN(6) == 0,
		NoDelete:       w.IntN(6) == 0,
		PrevKV:         w.IntN(2) == 0,
		ProgressNotify: w.IntN(2) == 0,
	}
	r.End = [][]byte{nil, {0}, {r.Key[0] + 1}, {r.Key[0] + 3}}[w.IntN(4)]
	r.Start = w.Int64N(2) * max(1, w.Revision+4-w.Int64N(20))
	c.watches = append(c.watches, &expected{Request: r})
	c.stream.Create(r, w.Position)
}

// due lists the events that x has not had, up to a revision.
func (w *world) due(x *expected, through int64) (due []string) {
	for _, e := range w.history {
		key, from, end := string(e.Key), string(x.Key), string(x.End)
		in := key == from || key > from && (end == "\x00" || key < end)
		if in && x.Start <= e.Revision && e.Revision <= through && !(e.Deleted && x.NoDelete || !e.Deleted && x.NoPut) {
			due = append(due, string(e.KV))
		}
	}
	return due
}

func (w *world) receive(c *client) {
	if !c.woken {
		return
	}
	c.woken = false
	for _, r := range c.stream.Take() {
		for _, x := range c.watches {
			if r.ID == x.ID || r.ID == NoID && x.created && !x.ended {
				w.check(x, r)
			}
		}
	}
}

func (w *world) check(x *expected, r Response) {
	switch {
	case r.Created == x.created, x.ended && !r.Canceled:
		w.Fatalf("%+v got %+v", x, r)
	case r.Created:
		x.created = true
		if x.Start == 0 {
			x.Start = r.Revision + 1
		}
	case r.Canceled:
		x.ended = true
		if !x.canceling && r.Compacted <= x.Start {
			w.Fatalf("%+v is canceled without need: %+v", x, r)
		}
		w.seen[fmt.Sprint("canceled by compaction: ", r.Compacted > 0)]++
	default:
		var got []string
		for e := range r.Events() {
			got = append(got, string(e.KV))
			if (len(e.Prev) > 0) != x.PrevKV && e.Revision > w.Compacted {
				w.Fatalf("%+v got the previous record %q", x, e.Prev)
			}
		}
		want := w.due(x, r.Revision)
		if !slices.Equal(got, want) || r.Revision < x.Start-1 || r.Revision > w.Revision {
			w.Fatalf("%+v got events %v up to revision %d, want %v", x, got, r.Revision, want)
		}
		x.Start = r.Revision + 1
		w.seen[fmt.Sprint("progress: ", r.Progress(), ", to all: ", r.ID == NoID)]++
	}
}

// readFor answers as a replica that leaves out what l does not ask for.
func (w *world) readFor(l *Leap) Batch {
	b := w.read(l.From)
	b.Events = within(l.Ranges, b.Events)
	return b
}

func within(ranges []Range, events []Event) []Event {
	return slices.DeleteFunc(events, func(e Event) bool {
		return !slices.ContainsFunc(ranges, func(r Range) bool {
			return r.Key <= string(e.Key) && bound(r.End).above(e.Key) && r.From <= e.Revision
		})
	})
}

// feed does one step of the work of a hub's feed.
func (w *world) feed(h *Hub) {
	if x := w.sieves[h]; x != nil {
		if len(x.rest) > 0 && x.Add(x.rest[:1]) {
			x.rest = x.rest[1:]
			return
		}
		x.Finish()
		delete(w.sieves, h)
		return
	}
	switch b := w.read(h.Revision() + 1); {
	case len(b.Events) == 0 || w.IntN(4) > 0:
		h.Publish(b)
	case w.IntN(4) == 0:
		h.Skip(b.From)
	default:
		events, _ := firstRevision(b.Events)
		x := h.Sieve()
		if ranges := x.Ranges(); ranges != nil && w.IntN(2) == 0 {
			events = within(ranges, events)
		}
		w.sieves[h] = &sifting{x, events}
	}
}

// advance does one step of the work of the nodes.
func (w *world) advance(c *client) {
	switch from, behind := c.stream.Behind(); {
	case w.IntN(3) == 0:
		w.feed(c.stream.hub)
	case w.IntN(2) == 0:
		w.receive(c)
	case c.reading != nil:
		if c.leap == nil {
			c.stream.CatchUp(*c.reading)
		} else {
			c.stream.Leap(c.leap, *c.reading)
			if w.IntN(4) == 0 {
				c.stream.Walk(c.leap)
			}
		}
		c.reading, c.woken = nil, true
	case behind:
		c.leap = c.stream.PlanLeap()
		if c.leap != nil && w.IntN(2) == 0 {
			c.reading = new(w.readFor(c.leap))
		} else {
			c.leap, c.reading = nil, new(w.read(from))
		}
	}
}

func (w *world) step(c *client) {
	switch n := w.IntN(100); {
	case n < 20:
		w.write()
	case n < 25:
		w.create(c)
	case n < 26:
		w.Compacted = max(w.Compacted, w.Revision-w.Int64N(20))
	case n < 28:
		w.connect(c)
	case n < 32:
		c.stream.RequestProgress(Position{Revision: w.Revision - w.Int64N(5)})
	case n < 38:
		c.stream.Tick()
	case n < 39 && len(c.watches) > 0:
		x := c.watches[w.IntN(len(c.watches))]
		x.canceling = true
		c.stream.Cancel(x.ID, w.Position)
	default:
		w.advance(c)
	}
}

// settle checks that one progress request brings every watch to the end of the history.
func (w *world) settle(c *client) {
	c.stream.RequestProgress(w.Position)
	for range 900 {
		w.advance(c)
	}
	for _, x := range c.watches {
		if !x.ended && x.Start != w.Revision+1 {
			w.Fatalf("%+v has not reached revision %d", x, w.Revision)
		}
	}
	c.stream.Close()
}

func TestNoGapAndNoRepetition(t *testing.T) {
	seen := map[string]int{}
	for seed := range uint64(300) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w := &world{
				T:        t,
				Rand:     rand.New(rand.NewPCG(seed, 0)),
				Revision: 1,
				seen:     seen,
				sieves:   map[*Hub]*sifting{},
			}
			w.hubs, w.clients = []*Hub{NewHub(1), NewHub(1)}, []*client{{}, {}, {}}
			for _, c := range w.clients {
				w.connect(c)
			}

			for range 500 {
				w.step(w.clients[w.IntN(3)])
			}
			for range 4 { // past every start in the future
				w.write()
			}

			for _, c := range w.clients {
				w.settle(c)
			}
			for _, h := range w.hubs {
				if h.Watches() != 0 || h.WantsPrev() || h.live.root != nil || len(h.waiting) != 0 {
					t.Fatalf("closed streams left %+v", h)
				}
			}
		})
	}
	if len(seen) != 5 {
		t.Errorf("a kind of response never came: %v", seen)
	}
}
