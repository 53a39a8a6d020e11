package keyspaces

import (
	"context"
	"sync"
	"time"

	"flotilla"
	"flotilla/mvcc"
	"flotilla/mvcc/watch"
	"flotilla/raft/wire"
)

const (
	// historyService gives a node without a replica the events for its watches.
	historyService = "keyspace.history"
	// historyBytes is the size from which a batch takes no further revision.
	historyBytes = 1 << 20
	// historyWait is how long the call of another node waits for a revision.
	historyWait = 2 * time.Second
)

// changeSignals wakes those who wait for a machine to change.
type changeSignals struct {
	mu sync.Mutex
	of map[flotilla.GroupID]chan struct{}
}

// next returns a channel that the next change closes.
func (s *changeSignals) next(g flotilla.GroupID) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.of[g] == nil {
		s.of[g] = make(chan struct{})
	}
	return s.of[g]
}

func (s *changeSignals) raise(g flotilla.GroupID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.of[g]; c != nil {
		close(c)
		delete(s.of, g)
	}
}

func (s *changeSignals) observe(store *mvcc.Store) {
	s.of = map[flotilla.GroupID]chan struct{}{}
	store.Observe(mvcc.Observer{Advanced: func(g flotilla.GroupID, _ int64) { s.raise(g) }, Replaced: s.raise, Ended: s.raise})
}

// serving returns the machine of the replica here, and whether that knows a leader.
// It returns nil if the replica is missing, out of service, or new and still catching up.
func (n *Node) serving(g flotilla.GroupID) (m *mvcc.Machine, led bool) {
	host := n.Host()
	placed, _ := host.View().FindGroup(g)
	r, here := host.Replica(g)
	if !here || !placed.Members.Contains(host.NodeID()) || r.Err != nil || r.Applied < placed.SinceOf(host.NodeID()) {
		return nil, false
	}
	return n.Store().Lookup(g), r.Leader != wire.NoNode
}

func notServing(g flotilla.GroupID) error {
	return &flotilla.Error{Code: flotilla.CodeUnreachable, Group: g, Detail: "no replica serves the keyspace's history"}
}

// signalOutages wakes those who wait at a replica that has lost its leader or gone out of service.
func (n *Node) signalOutages() {
	select {
	case <-n.used:
	case <-n.life.Done():
		return
	}
	replicas := n.Host().Follow()
	defer replicas.Close()
	for n.life.Err() == nil {
		for _, g := range replicas.Take() {
			if _, led := n.serving(g); !led {
				n.changes.raise(g)
			}
		}
		select {
		case <-replicas.Changed():
		case <-n.life.Done():
		}
	}
}

// readHistory answers q from the replica here. If q asks for it, it first waits for a change or the end of ctx.
// It does not wake the group, and opens no file while there is nothing new.
func (n *Node) readHistory(ctx context.Context, q historyRequest) (history, error) {
	if m := n.Store().Lookup(q.group); m != nil && q.wait && m.Summary().Revision < q.from {
		changed := n.changes.next(q.group)
		if m, _ = n.serving(q.group); m != nil && m.Summary().Revision < q.from {
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	}
	m, _ := n.serving(q.group)
	if m == nil {
		return history{}, notServing(q.group)
	}
	now := m.Summary()
	h := history{Batch: watch.Batch{From: q.from, Compacted: now.Compacted}, revision: now.Revision}
	if now.Revision < q.from {
		return h, nil
	}
	changes, err := m.Tail(q.from, historyBytes, !q.noPrev)
	if err != nil || changes.Compacted != 0 {
		h.Compacted = changes.Compacted
		return h, err
	}
	h.Through, h.revision, h.Events = changes.Through, changes.Revision, make([]watch.Event, len(changes.Events))
	for i, e := range changes.Events {
		h.Events[i] = watch.Event(e)
	}
	return h, nil
}

// serveHistory answers another node. A replica that knows no leader may be cut off, so it lets nobody wait.
func (n *Node) serveHistory(ctx context.Context, _ flotilla.NodeID, request []byte) ([]byte, error) {
	q, err := decodeHistoryRequest(request)
	if err != nil {
		return nil, err
	}
	if m, led := n.serving(q.group); m != nil && !led && q.wait && m.Summary().Revision < q.from {
		return nil, &flotilla.Error{Code: flotilla.CodeNoLeader, Group: q.group}
	}
	ctx, cancel := context.WithTimeout(ctx, historyWait)
	defer cancel()
	h, err := n.readHistory(ctx, q)
	if err != nil {
		return nil, err
	}
	return h.encode(), nil
}
