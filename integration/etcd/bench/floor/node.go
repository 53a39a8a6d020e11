package main

import (
	"context"
	"runtime"
	"sync"

	"github.com/quic-go/quic-go"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const nodes, leader = 3, 1

// waiter is a put that the leader has yet to answer: its own client's, through done, or else a
// follower's call.
type waiter struct {
	done chan uint64
	from *link
	call uint64
}

// batch is the puts that share one sync. Batches are numbered from 1.
type batch struct {
	number  uint64
	waiters []waiter
}

// node serves puts.
//
// Invariants:
//   - A batch is answered when the leader and one follower have synced it.
//   - A put that begins after another was answered gets into a later batch. So the batch's number
//     serves as the revision, which the benchmark's clients expect to rise.
type node struct {
	pb.UnimplementedKVServer
	leads bool
	links []*link // to both followers, or to the leader
	log   *logFile
	wake  chan struct{}

	mu struct {
		sync.Mutex
		// unwritten is the bytes for the next sync. latest is the number of the last batch that the
		// leader has begun, or that a follower has received.
		unwritten []byte
		latest    uint64

		// Only the leader uses these. waiters belong to unwritten.
		waiters                  []waiter
		unanswered               []batch
		syncedHere, syncedAtPeer uint64

		// Only a follower uses these, for the puts that it has forwarded.
		calls    map[uint64]chan uint64
		lastCall uint64
	}
}

func startNode(id int, log *logFile, streams []*quic.Stream) *node {
	n := &node{leads: id == leader, log: log, wake: make(chan struct{}, 1)}
	n.mu.calls = map[uint64]chan uint64{}
	for _, stream := range streams {
		n.links = append(n.links, &link{stream: stream, wake: make(chan struct{}, 1)})
	}
	for _, l := range n.links {
		go l.keepWriting()
		go l.keepReading(n.handle)
	}
	go n.keepSyncing()
	return n
}

// Range finds nothing. Package rig calls it to learn that the node is ready.
func (n *node) Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
	return &pb.RangeResponse{Header: &pb.ResponseHeader{}}, nil
}

var doneChannels = sync.Pool{New: func() any { return make(chan uint64, 1) }}

// Put returns once the key and the value are on the disks of two nodes.
func (n *node) Put(_ context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	done := doneChannels.Get().(chan uint64)
	defer doneChannels.Put(done)
	data := append(r.Value, r.Key...)
	if n.leads {
		n.propose(data, waiter{done: done})
	} else {
		n.forward(data, done)
	}
	return &pb.PutResponse{Header: &pb.ResponseHeader{Revision: int64(<-done)}}, nil
}

func (n *node) forward(data []byte, done chan uint64) {
	n.mu.Lock()
	n.mu.lastCall++
	call, alone := n.mu.lastCall, len(n.mu.calls) == 0
	n.mu.calls[call] = done
	n.mu.Unlock()
	n.links[0].send(message{kind: forward, call: call, body: data}, alone)
}

func (n *node) propose(data []byte, w waiter) {
	n.mu.Lock()
	n.mu.unwritten = append(n.mu.unwritten, data...)
	n.mu.waiters = append(n.mu.waiters, w)
	n.mu.Unlock()
	notify(n.wake)
}

func (n *node) handle(from *link, m message) {
	switch m.kind {
	case forward:
		n.propose(m.body, waiter{from: from, call: m.call})
	case reply:
		n.mu.Lock()
		done := n.mu.calls[m.call]
		delete(n.mu.calls, m.call)
		n.mu.Unlock()
		done <- m.batch
	case entries:
		n.mu.Lock()
		n.mu.unwritten = append(n.mu.unwritten, m.body...)
		n.mu.latest = m.batch
		n.mu.Unlock()
		notify(n.wake)
	case synced:
		n.answer(0, m.batch)
	}
}

// keepSyncing writes what has gathered during the last sync. The leader sends it first, so that the
// three syncs overlap.
func (n *node) keepSyncing() {
	var data []byte
	var last batch
	for range n.wake {
		if len(last.waiters) > 1 {
			runtime.Gosched() // In a crowd, puts that are ready to run get into this batch.
		}
		data, last = n.takeUnwritten(data)
		switch {
		case last.number == 0: // An earlier turn has taken what this one was woken for.
		case n.leads:
			for _, l := range n.links {
				l.send(message{kind: entries, batch: last.number, body: data}, true)
			}
			check(n.log.write(data))
			n.answer(last.number, 0)
		default:
			check(n.log.write(data))
			n.links[0].send(message{kind: synced, batch: last.number}, true)
		}
	}
}

// takeUnwritten exchanges the unwritten bytes for the buffer spare, and returns the last batch that
// they belong to. If there are none, it returns the zero batch.
func (n *node) takeUnwritten(spare []byte) (data []byte, last batch) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.mu.unwritten) == 0 {
		return spare, batch{}
	}
	data, n.mu.unwritten = n.mu.unwritten, spare[:0]
	if !n.leads {
		return data, batch{number: n.mu.latest}
	}

	n.mu.latest++
	last = batch{n.mu.latest, n.mu.waiters}
	n.mu.unanswered = append(n.mu.unanswered, last)
	n.mu.waiters = make([]waiter, 0, len(last.waiters))
	return data, last
}

// answer notes up to which batch the leader or a follower has synced, and answers the puts that are
// now on two disks. A zero changes nothing.
func (n *node) answer(here, atPeer uint64) {
	n.mu.Lock()
	n.mu.syncedHere = max(n.mu.syncedHere, here)
	n.mu.syncedAtPeer = max(n.mu.syncedAtPeer, atPeer)
	committed, count := min(n.mu.syncedHere, n.mu.syncedAtPeer), 0
	for count < len(n.mu.unanswered) && n.mu.unanswered[count].number <= committed {
		count++
	}
	ready := n.mu.unanswered[:count]
	n.mu.unanswered = n.mu.unanswered[count:]
	n.mu.Unlock()

	for _, b := range ready {
		for _, w := range b.waiters {
			if w.done != nil {
				w.done <- b.number
			} else {
				w.from.send(message{kind: reply, call: w.call, batch: b.number}, len(b.waiters) == 1)
			}
		}
	}
}
