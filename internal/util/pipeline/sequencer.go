package pipeline

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"flotilla/internal/util/syncutil"
)

// ErrOvertaken says that a later command of the same pipeline has been admitted already.
var ErrOvertaken = errors.New("a later command from the same node has overtaken it")

// Sequencer admits the commands of other nodes' pipelines at a leader. The zero value is ready
// for use.
//
// Invariant: the commands of one pipeline are admitted one at a time, by rising Number. A command
// waits for the one that it names in Place.After, but only for a while, because that one may be
// lost. If it does arrive afterwards, it is refused. The last command may be admitted again,
// because its origin sends it again if the first try has had no effect.
type Sequencer struct {
	mu    sync.Mutex                  // also guards the gates
	gates map[uint64]map[uint64]*Gate // by group, and then by Place.Run
}

// Gate is the leader's end of one pipeline.
type Gate struct {
	sequencer *Sequencer
	last      uint64    // the Number of the last command that was admitted
	occupied  bool      // that command has not called Exit yet
	waiting   []*waiter // by rising Number
}

type waiter struct {
	number uint64
	wake   chan struct{} // capacity 1
}

// gate returns the gate of a pipeline, and makes it if necessary. The caller holds the lock.
func (s *Sequencer) gate(group, run uint64) *Gate {
	if gate := s.gates[group][run]; gate != nil {
		return gate
	}
	if s.gates == nil {
		s.gates = map[uint64]map[uint64]*Gate{}
	}
	if s.gates[group] == nil {
		s.gates[group] = map[uint64]*Gate{}
	}
	gate := &Gate{sequencer: s}
	s.gates[group][run] = gate
	return gate
}

// Forget drops what is known about the pipelines of a group that this node no longer leads.
func (s *Sequencer) Forget(group uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.gates, group)
}

// TryEnter admits the command at place if it need not wait, and otherwise returns nil. The caller
// queues the command, and then calls Exit.
func (s *Sequencer) TryEnter(group uint64, place Place) *Gate {
	s.mu.Lock()
	defer s.mu.Unlock()
	gate := s.gate(group, place.Run)
	isNext := place.After <= gate.last && gate.last <= place.Number
	if gate.occupied || len(gate.waiting) > 0 || !isNext {
		return nil
	}
	gate.admit(place)
	return gate
}

func (g *Gate) admit(place Place) {
	g.last = place.Number
	g.occupied = true
}

// Enter is like TryEnter, but waits. After the time patience it gives up on predecessors that have
// not arrived. It returns ErrOvertaken, or the cause with which ctx has ended.
func (s *Sequencer) Enter(ctx context.Context, group uint64, place Place, patience time.Duration) (*Gate, error) {
	timer := time.NewTimer(patience)
	defer timer.Stop()

	s.mu.Lock()
	defer s.mu.Unlock()
	gate := s.gate(group, place.Run)
	w := gate.addWaiter(place.Number)
	defer gate.removeWaiter(w)

	for {
		switch {
		case place.Number < gate.last:
			return nil, ErrOvertaken
		case ctx.Err() != nil:
			return nil, context.Cause(ctx)
		case !gate.occupied && gate.waiting[0] == w && place.After <= gate.last:
			gate.admit(place)
			return gate, nil
		}

		s.mu.Unlock()
		select {
		case <-w.wake:
		case <-ctx.Done():
		case <-timer.C:
			place.After = 0
		}
		s.mu.Lock()
	}
}

func (g *Gate) addWaiter(number uint64) *waiter {
	w := &waiter{number: number, wake: make(chan struct{}, 1)}
	at, _ := slices.BinarySearchFunc(g.waiting, number, func(other *waiter, number uint64) int {
		return cmp.Compare(other.number, number)
	})
	g.waiting = slices.Insert(g.waiting, at, w)
	return w
}

func (g *Gate) removeWaiter(w *waiter) {
	at := slices.Index(g.waiting, w)
	g.waiting = slices.Delete(g.waiting, at, at+1)
	g.wakeFirst()
}

// wakeFirst has the first waiter check whether it may enter. The caller holds the lock.
func (g *Gate) wakeFirst() {
	if !g.occupied && len(g.waiting) > 0 {
		syncutil.Notify(g.waiting[0].wake)
	}
}

// Exit lets the next command enter. It does nothing if g is nil.
func (g *Gate) Exit() {
	if g == nil {
		return
	}
	g.sequencer.mu.Lock()
	defer g.sequencer.mu.Unlock()
	g.occupied = false
	g.wakeFirst()
}
