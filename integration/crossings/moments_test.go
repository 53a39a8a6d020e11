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
	// sealOf, unless it is 0, is a group at site whose seal takes the place of the events.
	sealOf flotilla.GroupID
	site   *crossing
	delay  time.Duration
}

func (m moment) String() string {
	if m.sealOf != 0 {
		return fmt.Sprintf("%v after the seal of group %d", m.delay, m.sealOf)
	}
	return fmt.Sprintf("%v after event %d", m.delay, m.events)
}

// drawMoment draws one within a command. The delay is up to a round trip.
func drawMoment(dice *rand.Rand, within span) moment {
	events := dice.IntN(int(within))
	if within == brief { // many are done after two events
		events = dice.IntN(events + 1)
	}
	return moment{events: events, delay: time.Duration(dice.IntN(20)) * 100 * time.Microsecond}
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
	if m.sealOf != 0 {
		m.site.awaitSeal(m.sealOf, ended)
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

// mishap is what befalls a command: the operator interrupts it, or nodes are killed and come back.
type mishap struct {
	at moment
	// site is nil for an interruption.
	site  *crossing
	nodes []flotilla.NodeID
	pause time.Duration
	// cutsOff says that the nodes are not killed, but lose their peers for the pause.
	cutsOff bool
}

// drawMishap draws one for a command that goes to a node, which is the likeliest to be killed.
func (w *crossing) drawMishap(dice *rand.Rand, within span, to flotilla.NodeID) mishap {
	m := mishap{at: drawMoment(dice, within), pause: pick(dice, 0, 0, 2*crossingElection)}
	switch n := dice.IntN(8); {
	case n < 2:
	case n < 4 && w.nodes[to] == up:
		m.site, m.nodes = w, []flotilla.NodeID{to}
	case n < 6 && w.other != nil && w.other.whole() && len(w.other.in(up)) > 2:
		// The model's expectations of a link rest on the other site's staying in reach.
		m.site, m.nodes = w.other, []flotilla.NodeID{pick(dice, w.other.in(up)...)}
	default:
		m.site, m.nodes = w, []flotilla.NodeID{pick(dice, w.in(up)...)}
	}
	return m
}

func (m mishap) String() string {
	if m.site == nil {
		return fmt.Sprint("interrupted ", m.at)
	}
	verb := "killed"
	if m.cutsOff {
		verb = "cut off"
	}
	return fmt.Sprintf("%snodes %v are %s %v, for %v", m.site.prefix(), m.nodes, verb, m.at, m.pause)
}

// strike lets the mishap happen now. It returns when the nodes are back.
func (m mishap) strike(interrupt func()) {
	w := m.site
	if m.at.sealOf != 0 && len(w.awaitingSwap(m.at.sealOf)) > 0 {
		w.atSeals[mishapAtSeal]++
	}
	switch {
	case w == nil:
		interrupt()
	case m.cutsOff:
		heal := w.cluster.Partition(m.nodes...)
		time.Sleep(m.pause)
		heal()
	default:
		m.killAndRestart()
	}
}

func (m mishap) killAndRestart() {
	w := m.site
	for _, id := range m.nodes {
		w.kill(id)
	}
	time.Sleep(m.pause)
	if m.at.sealOf != 0 && m.pause >= outlastsSeal && !w.administrable() {
		w.checkSealIsReported(m.at.sealOf)
	}

	for _, id := range m.nodes {
		err := w.cluster.TryRestart(id)
		if err == nil {
			w.started(id)
		} else if !slices.Contains([]catalog.NodeState{catalog.NodeLeaving, catalog.NodeRemoved}, w.member(id).State) {
			w.failf("node %d does not start: %v", id, err)
		}
	}
}
