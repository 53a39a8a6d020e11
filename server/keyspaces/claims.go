package keyspaces

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"

	"flotilla"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/tenant/budget"
	"flotilla/mvcc"
	"flotilla/mvcc/mvccwire"
	"flotilla/raft/multiraft"
)

const (
	// maxWriteLogBytes bounds the write log of one replica, and writeBytes is what a write takes in it besides its key.
	maxWriteLogBytes = 256 << 10
	writeBytes       = 64
	// maxBarred is the number of requests that a replica keeps out of its log. Each beyond freeBarred takes barredBytes of the keyspace's memory.
	maxBarred   = 4096
	freeBarred  = 128
	barredBytes = 16
)

var errClaimGivenUp = errors.New("the request for this claim was given up")

// claims tracks which request wrote the key that claims a lock or a leadership.
//
// All requests with one lease write the same key in the same way. So a node that has not learned the outcome of its write cannot
// see from the key whether that write has landed, or only the client's next try at another node, which may hold the lock by now.
// Therefore the commands carry a mvccwire.ClaimMark, and each replica notes in a write log which request wrote at which revision, and
// which requests were given up since.
//
// The write logs are in memory and no part of the replicated state, so they change nothing that a command does. A write log may lack
// writes, but what it has is true. A claim counts as abandoned only if a write log accounts for all of its writes.
type claims struct {
	writeLogs sync.Map // of *writeLog, by group
}

// writeLog has the marked writes of one replica, oldest first.
type writeLog struct {
	mu     sync.Mutex
	writes []claimWrite
	// Once bytes exceeds capacity, the log is compacted. reservation covers the capacity beyond unmeteredBytes.
	bytes, capacity int64
	reservation     *budget.Reservation
	// barred has the requests that were given up before their write came, oldest first.
	barred            []uint64
	barredReservation *budget.Reservation
}

type claimWrite struct {
	request  uint64
	key      []byte
	revision int64
	givenUp  bool
}

func (w claimWrite) size() int64 { return writeBytes + int64(len(w.key)) }

// note records the marks of a batch that m has applied.
func (cs *claims) note(m machine, batch []flotilla.Command, results [][]byte) {
	for i, result := range results {
		mark, marked := mvccwire.ReadClaimMark(batch[i].Data)
		if !marked {
			continue
		}
		known, found := cs.writeLogs.Load(m.group)
		if !found {
			known = &writeLog{capacity: unmeteredBytes, reservation: m.tenant.Memory.ReservationFor(budget.Waiting), barredReservation: m.tenant.Memory.ReservationFor(budget.Waiting)}
			cs.writeLogs.Store(m.group, known)
		}
		l := known.(*writeLog)
		if len(mark.Key) == 0 {
			if !l.giveUp(mark.Request) {
				l.bar(mark.Request)
			}
		} else if answer, err := mvccwire.ReadAnswer(result); err == nil || err == mvccwire.ErrAnswerDropped {
			l.add(m.Machine, claimWrite{request: mark.Request, key: bytes.Clone(mark.Key), revision: answer.Revision})
		}
	}
}

// forget drops the write log of a replica that has left this node.
func (cs *claims) forget(g flotilla.GroupID) {
	if l, found := cs.writeLogs.LoadAndDelete(g); found {
		l.(*writeLog).reservation.Close()
		l.(*writeLog).barredReservation.Close()
	}
}

// Vet is mvcc.Vet, and also refuses the write of a request that was given up while the write was on its way to the leader,
// and a command above the cluster's upgrade level.
func (m machine) Vet(command []byte) error {
	if mark, _ := mvccwire.ReadClaimMark(command); len(mark.Key) > 0 && m.node.claims.bars(m.group, mark.Request) {
		return errClaimGivenUp
	}
	if err := mvcc.Vet(command); err != nil {
		return err
	}
	if err := m.node.requireLevel(command); err != nil {
		return multiraft.NotYet(err.Error()) // the proposer may know of a rise before this node does
	}
	return nil
}

func (cs *claims) bars(g flotilla.GroupID, request uint64) bool {
	known, found := cs.writeLogs.Load(g)
	if !found {
		return false
	}
	l := known.(*writeLog)
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Contains(l.barred, request)
}

// bar keeps the write of request out of the log. If there is no memory for it, the keyspace's oldest barred request is evicted.
func (l *writeLog) bar(request uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if slices.Contains(l.barred, request) {
		return
	}
	if n := len(l.barred); n == maxBarred || n >= freeBarred && l.barredReservation.TryTake(barredBytes) != nil {
		l.barred = slices.Delete(l.barred, 0, 1)
	}
	l.barred = append(l.barred, request)
}

// giveUp reports whether the write log has the write of request.
func (l *writeLog) giveUp(request uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.IndexFunc(l.writes, func(w claimWrite) bool { return w.request == request })
	if i >= 0 {
		l.writes[i].givenUp = true
	}
	return i >= 0
}

// add is called only by the replica's Apply, so it reads the keyspace's file without the lock.
func (l *writeLog) add(m *mvcc.Machine, w claimWrite) {
	l.mu.Lock()
	l.writes, l.bytes = append(l.writes, w), l.bytes+w.size()
	l.mu.Unlock()
	if l.bytes <= l.capacity {
		return
	}
	kept := slices.DeleteFunc(slices.Clone(l.writes), func(w claimWrite) bool { return !keyExists(m, w) })
	l.bytes = 0
	for _, w := range kept {
		l.bytes += w.size()
	}
	l.reservation.Shrink(0)
	if l.capacity = min(2*l.bytes, maxWriteLogBytes); l.capacity <= unmeteredBytes || l.reservation.TryTake(l.capacity-unmeteredBytes) != nil {
		l.capacity = unmeteredBytes
	}
	for ; l.bytes > l.capacity/2; kept = kept[1:] {
		l.bytes -= kept[0].size()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writes = slices.Clone(kept)
}

// keyExists reports whether the key that w wrote has not been deleted since.
func keyExists(m *mvcc.Machine, w claimWrite) bool {
	query := mvccwire.AppendBytes([]byte{byte(mvccwire.OpRange)}, etcdfield.RangeRequestKey, w.key)
	query = mvccwire.AppendBool(query, etcdfield.RangeRequestKeysOnly, true)
	b, err := m.Query(mvccwire.AppendInt(query, etcdfield.RangeRequestMaxCreateRevision, w.revision))
	if err != nil {
		return true
	}
	var fields [etcdfield.RangeResponseKvs + 1][]byte
	answer, err := mvccwire.ReadAnswer(b)
	return err != nil || mvccwire.Decode(answer.Message, nil, fields[:]) != nil || fields[etcdfield.RangeResponseKvs] != nil
}

// abandoned reports whether all writes that have made kv were given up.
func (l *writeLog) abandoned(kv mvccwire.KeyValue) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	revisions := map[int64]bool{} // a replica that is rebuilt applies commands again
	for _, w := range l.writes {
		if w.givenUp && w.revision >= kv.CreateRevision && w.revision <= kv.ModRevision && bytes.Equal(w.key, kv.Key) {
			revisions[w.revision] = true
		}
	}
	return kv.Version > 0 && int64(len(revisions)) == kv.Version
}

func (cs *claims) serve(_ context.Context, _ flotilla.NodeID, kv mvccwire.KeyValue) (abandoned bool, _ error) {
	l, found := cs.writeLogs.Load(flotilla.GroupID(kv.Lease))
	return found && l.(*writeLog).abandoned(kv), nil
}

// ClaimAbandoned reports whether a replica of keyspace g knows that all requests which have written the claim kv were given up. It asks all
// voters at once, and waits for silent ones until ctx ends. It is exported for package server/etcd, and of no use to other programs.
func (n *Node) ClaimAbandoned(ctx context.Context, g flotilla.GroupID, kv mvccwire.KeyValue) bool {
	kv.Value, kv.Lease = nil, int64(g)
	placed, _ := n.host.View().FindGroup(g)
	for a := range claimService.Each(ctx, n.host, placed.Members.Voters, kv) {
		if a.Reply {
			return true
		}
	}
	return false
}
