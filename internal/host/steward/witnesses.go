package steward

import (
	"context"
	"slices"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/util/ticks"
	"flotilla/raft/wire"
)

// witnesses has what the peers say of the nodes that this node does not reach. Such a node may be
// alive behind one broken path, and must then keep its vote and its replicas.
//
// Every node asks, in rounds, so a new leader of group 0 needs no hand-over. Only an answer that
// names a node protects it, and only until a round ends without one. So a peer that is silent, or
// was wrong for a moment, never keeps a dead node from being replaced. A round that fails merely
// starts the time of an absence, which lasts for several rounds before it has any effect.
type witnesses struct {
	mu sync.Mutex
	// reached is sorted, and is replaced and never changed.
	reached []wire.NodeID
}

func (w *witnesses) get() []wire.NodeID {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.reached
}

// update replaces the list by what change makes of a copy.
func (w *witnesses) update(change func([]wire.NodeID) []wire.NodeID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.reached = slices.Compact(slices.Sorted(slices.Values(change(slices.Clone(w.reached)))))
}

// ReachedByOthers returns the nodes that this node is not connected to, although a peer is. It may
// be some seconds out of date, and is empty while dead nodes are not replaced.
func (s *Steward) ReachedByOthers() []wire.NodeID { return slices.Clone(s.witnesses.get()) }

// observeAbsences returns which nodes are down, and for how long no node has reached them.
func (s *Steward) observeAbsences(v *catalog.View, alive func(wire.NodeID) bool, now time.Time) placement.Conditions {
	reached := s.witnesses.get()
	reachedByAny := func(n wire.NodeID) bool { return alive(n) || slices.Contains(reached, n) }
	// A peer's word that it reaches a node may be a round old.
	linger := alivePeerTimeouts*s.cfg.Silence + minWitnessInterval
	s.successors.observe(v, reachedByAny, linger, now)
	c := s.absences.observe(v, reachedByAny, s.successors.succeeded(v, alive), now)
	c.Down = placement.Down(v, alive)
	for _, n := range c.Down {
		if slices.Contains(reached, n) {
			c.ReachedByOthers = append(c.ReachedByOthers, n)
		}
	}
	return c
}

// pollWitnesses asks the peers for as long as a node is down. The rounds follow each other quickly
// after a change, because the peers notice a death at slightly different times.
func (s *Steward) pollWitnesses(ctx context.Context) {
	var askedAbout []wire.NodeID
	var askedAt time.Time
	var interval time.Duration
	for ticks.Sleep(ctx, minWitnessInterval) == nil {
		v, alive := s.cfg.Meta.View(), s.alive()
		down := placement.Down(v, alive)
		if v.ReplaceAfter() == 0 {
			down = nil
		}
		if !slices.Equal(down, askedAbout) {
			askedAbout, interval = down, 0
		}
		longest := min(v.ReplaceAfter(), absentAfter) / witnessRounds
		if time.Since(askedAt) < min(interval, longest) {
			continue
		}

		before := s.witnesses.get()
		askedAt = time.Now()
		s.askWitnesses(ctx, down)
		interval = min(max(2*interval, minWitnessInterval), longest)
		if !slices.Equal(before, s.witnesses.get()) {
			interval = 0
		}
	}
}

// askWitnesses makes one round about the nodes down. An answer counts as soon as it arrives, so a
// peer that hangs delays no other. It returns those of the nodes that some peer reaches.
func (s *Steward) askWitnesses(ctx context.Context, down []wire.NodeID) []wire.NodeID {
	if len(down) == 0 {
		s.witnesses.update(func([]wire.NodeID) []wire.NodeID { return nil })
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, max(s.cfg.Silence, minWitnessTimeout))
	defer cancel()

	var round witnesses
	var asking sync.WaitGroup
	for peer := range s.cfg.Peers() {
		asking.Go(func() {
			connected, err := s.cfg.ConnectedAt(ctx, peer)
			if err != nil {
				return
			}
			add := func(reached []wire.NodeID) []wire.NodeID {
				for _, n := range down {
					if slices.Contains(connected, n) {
						reached = append(reached, n)
					}
				}
				return reached
			}
			round.update(add)
			s.witnesses.update(add)
		})
	}
	asking.Wait()
	s.witnesses.update(func([]wire.NodeID) []wire.NodeID { return round.get() })
	return round.get()
}
