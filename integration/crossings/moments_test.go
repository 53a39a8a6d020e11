//go:build integration

package crossings

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
)

// A command spends most of its time waiting, as for an election, and does its work in a few
// milliseconds before and after. A time that is drawn by the clock would nearly always fall into
// such a wait. So moments are counted in events. An event is a millisecond in which some replica
// has applied an entry, or has learned of a leader or a term.

// span is about how many events a command lasts.
type span int

const (
	// brief commands commit an entry or two.
	brief span = 5
	// lengthy ones make a group, or act on two clusters.
	lengthy span = 30
	// drawnOut is a recovery.
	drawnOut span = 60
)

// moment is a point in the course of a command.
type moment struct {
	events int
	delay  time.Duration
}

func (m moment) String() string { return fmt.Sprintf("%v after event %d", m.delay, m.events) }

// drawMoment draws one within a command. The delay is up to a round trip.
func drawMoment(dice *rand.Rand, within span) moment {
	events := dice.IntN(int(within))
	if within == brief { // many are done after two events
		events = dice.IntN(events + 1)
	}
	return moment{events, time.Duration(dice.IntN(20)) * 100 * time.Microsecond}
}

// dice returns random numbers for one purpose in the present step, which leave the step's alone.
func (r *crossingRun) dice(purpose byte) *rand.Rand {
	return rand.New(rand.NewPCG(r.seed, uint64(purpose)<<56|uint64(len(r.history))))
}

func pick[T any](dice *rand.Rand, all ...T) T { return all[dice.IntN(len(all))] }

// progress returns a number that changes with each event.
func (r *crossingRun) progress() (sum uint64) {
	for _, site := range r.sites {
		for _, id := range site.cluster.Running() {
			for _, replica := range site.cluster.Node(id).Host.Replicas() {
				sum += uint64(replica.Applied) + uint64(replica.Term)<<20 + uint64(replica.Leader)<<40
			}
		}
	}
	return sum
}

// await sleeps until m, counted from now, or until the command has ended. It reports whether the
// command still runs.
func (r *crossingRun) await(m moment, ended <-chan struct{}) (during bool) {
	last, quiet := r.progress(), 0
	for seen := 0; seen < m.events && !isClosed(ended); {
		// Looking is dear, and matters less in a long wait.
		time.Sleep(time.Duration(min(1+quiet/20, 5)) * time.Millisecond)
		quiet++
		if now := r.progress(); now != last {
			last, quiet = now, 0
			seen++
		}
	}
	time.Sleep(m.delay)
	return !isClosed(ended)
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// awaitQuiet waits until what a failed command has begun has most likely come to its end. That is
// so when no event has happened for longer than an election takes.
func (r *crossingRun) awaitQuiet() {
	const longest = 30 * time.Second // some groups never fall quiet
	last, since := r.progress(), time.Now()
	for began := since; time.Since(since) <= 2*crossingElection && time.Since(began) < longest; {
		time.Sleep(crossingHeartbeat)
		if now := r.progress(); now != last {
			last, since = now, time.Now()
		}
	}
}

// mishap is what befalls a command: the operator interrupts it, or a node is killed and comes back.
type mishap struct {
	at moment
	// site is nil for an interruption.
	site  *crossing
	node  flotilla.NodeID
	pause time.Duration
}

// drawMishap draws one for a command that goes to a node, which is the likeliest to be killed.
func (w *crossing) drawMishap(dice *rand.Rand, within span, to flotilla.NodeID) mishap {
	m := mishap{at: drawMoment(dice, within), pause: pick(dice, 0, 0, 2*crossingElection)}
	switch n := dice.IntN(8); {
	case n < 2:
	case n < 4 && w.nodes[to] == up:
		m.site, m.node = w, to
	case n < 6 && w.other != nil && w.other.whole() && len(w.other.in(up)) > 2:
		// The model's expectations of a link rest on the other site's staying in reach.
		m.site, m.node = w.other, pick(dice, w.other.in(up)...)
	default:
		m.site, m.node = w, pick(dice, w.in(up)...)
	}
	return m
}

func (m mishap) String() string {
	if m.site == nil {
		return fmt.Sprint("interrupted ", m.at)
	}
	return fmt.Sprintf("%snode %d is killed %v, for %v", m.site.prefix(), m.node, m.at, m.pause)
}

// strike lets the mishap happen now. It returns when the node has started again.
func (m mishap) strike(interrupt func()) {
	w := m.site
	if w == nil {
		interrupt()
		return
	}
	w.kill(m.node)
	time.Sleep(m.pause)
	err := w.cluster.TryRestart(m.node)
	if err == nil {
		w.started(m.node)
	} else if !slices.Contains([]catalog.NodeState{catalog.NodeLeaving, catalog.NodeRemoved}, w.member(m.node).State) {
		w.failf("node %d does not start: %v", m.node, err)
	}
}
