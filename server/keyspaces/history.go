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
	// historyBytes bounds the events of a batch. A revision with more is read in slices.
	historyBytes = 1 << 20
	// A read that begins more than liveLag revisions ago is a catch-up, and takes a turn at the processors.
	liveLag = 1024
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
// It returns nil unless the replica applies what its group commits.
func (n *Node) serving(g flotilla.GroupID) (m *mvcc.Machine, led bool) {
	if !n.Host().Group(g).Condition().Serves() {
		return nil, false
	}
	r, _ := n.Host().Replica(g)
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
	return n.readMachine(ctx, m, q)
}

// stalled returns the machine of the replica here if its state is true, though perhaps old. It is for when no member serves.
func (n *Node) stalled(g flotilla.GroupID) *mvcc.Machine {
	if !n.Host().Group(g).Condition().HasState() {
		return nil
	}
	return n.Store().Lookup(g)
}

func (n *Node) readMachine(ctx context.Context, m *mvcc.Machine, q historyRequest) (history, error) {
	now := m.Summary()
	h := history{skip: q.skip, Batch: watch.Batch{From: q.from, Compacted: now.Compacted}, revision: now.Revision}
	if now.Revision < q.from {
		return h, nil
	}
	wants := q.wants
	if wants == nil {
		h.NoPrev, wants = q.noPrev, func([]byte, bool) (event, prev bool) { return true, !q.noPrev }
	}
	if q.wants != nil || q.from < now.Revision-liveLag {
		turn := n.Tenant(q.group).Share.Turn()
		if err := turn.Yield(ctx); err != nil {
			return h, err
		}
		defer turn.End(ctx)
	}
	changes, err := m.Slice(mvcc.SliceQuery{From: q.from, Skip: q.skip, MaxBytes: q.maxBytes, Wants: wants})
	h.rest, h.need = changes.Rest, changes.Need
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
	whole := q.maxBytes == 0
	if whole {
		q.maxBytes = historyBytes
	}
	waiting, cancel := context.WithTimeout(ctx, historyWait)
	defer cancel()
	h, err := n.readHistory(waiting, q)
	// A node of version 0.2 needs its revision whole. It gets that if the budget has room for the events and their encoding.
	hold := n.Tenant(q.group).Memory.Hold()
	defer hold.Close()
	for q.wait = false; err == nil && whole && h.large(); {
		q.maxBytes *= 2
		if err = hold.TryTake(3*int64(q.maxBytes) - hold.Size()); err == nil {
			h, err = n.readHistory(ctx, q)
		}
	}
	if err != nil {
		return nil, err
	}
	return h.encode(), nil
}
