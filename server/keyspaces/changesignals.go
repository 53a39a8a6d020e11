package keyspaces

import (
	"context"
	"sync"

	"flotilla"
	"flotilla/mvcc"
)

// changeSignals tells the watches that a keyspace's state machine has applied a change. Each
// keyspace with watches has a Feed, which reads the keyspace's history for them. When the Feed has
// read all there is, it waits in Node.awaitChange, and the machine's Apply wakes it by calling
// changeSignals.applied. A signal carries no events: the Feed reads them from the machine itself,
// so no watch can delay a write.
type changeSignals struct {
	mu sync.Mutex
	// byGroup has a channel for each keyspace that has been waited for since its last change.
	byGroup map[flotilla.GroupID]chan struct{}
}

// next returns a channel that is closed at the next change of keyspace g.
func (s *changeSignals) next(g flotilla.GroupID) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byGroup[g] == nil {
		s.byGroup[g] = make(chan struct{})
	}
	return s.byGroup[g]
}

// notify wakes all goroutines that wait for g.
func (s *changeSignals) notify(g flotilla.GroupID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.byGroup[g]; c != nil {
		close(c)
		delete(s.byGroup, g)
	}
}

// applied wakes the goroutines that wait for g. Machine.Apply calls it after each batch of commands
// that has raised the keyspace's revision.
func (s *changeSignals) applied(g flotilla.GroupID, _ int64) { s.notify(g) }

// observe initializes s and subscribes it to store. A keyspace is then signalled when its machine
// has made a revision, when the machine's state is replaced, and when the machine ends.
func (s *changeSignals) observe(store *mvcc.Store) {
	s.byGroup = map[flotilla.GroupID]chan struct{}{}
	store.Observe(mvcc.Observer{Advanced: s.applied, Replaced: s.notify, Ended: s.notify})
}

// signalOutages runs until the node stops. It wakes the feeds that wait at a replica which has lost
// its leader or gone out of service, so that they can turn to another replica. It also records the
// elections that this node wins, because it sees every change of a replica's status anyway.
func (n *Node) signalOutages() {
	select {
	case <-n.firstReplica:
		// There is nothing to do until this node has its first replica of a keyspace.
	case <-n.ctx.Done():
		return
	}

	// replicas reports each local replica that is created or removed, or whose leader or term
	// changes. terms has the term of each group's last recorded election.
	replicas := n.Host().Follow()
	defer replicas.Close()
	terms := map[flotilla.GroupID]flotilla.Term{}
	for n.ctx.Err() == nil {
		for _, g := range replicas.Take() {
			if _, hasLeader := n.servingMachine(g); !hasLeader {
				n.changes.notify(g)
			}
			n.recordElection(g, terms)
		}
		select {
		case <-replicas.Changed():
		case <-n.ctx.Done():
		}
	}
}

// awaitChange waits until the keyspace q.group changes or ctx ends. It returns immediately if the
// local replica is not in service (servingMachine returns nil), or already has q.from, the first
// revision that q asks for.
func (n *Node) awaitChange(ctx context.Context, q historyRequest) {
	if m := n.Store().Lookup(q.group); m != nil && m.Summary().Revision < q.from {
		// Subscribe first and then check again, so that a change in between is not missed.
		changed := n.changes.next(q.group)
		m, _ = n.servingMachine(q.group)
		if m != nil && m.Summary().Revision < q.from {
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	}
}
