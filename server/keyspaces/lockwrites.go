package keyspaces

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"

	"flotilla"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/budget"
	"flotilla/mvcc"
	"flotilla/raft/multiraft"
)

const (
	// maxWriteLogBytes bounds the size of a writeLog. A write counts there as writeBytes plus the
	// length of its key.
	maxWriteLogBytes = 256 << 10
	writeBytes       = 64
	// maxRejected bounds the length of writeLog.cancelledEarly, the list of requests whose writes
	// are to be rejected. Its first unmeteredRejected entries are free. Each further one is charged
	// rejectedBytes in the keyspace's memory budget.
	maxRejected       = 4096
	unmeteredRejected = 128
	rejectedBytes     = 16
)

var errLockRequestCancelled = errors.New("the request for this claim was cancelled")

// lockWriteTracker tracks which Lock or Campaign request wrote a lock key, so that the key of a
// cancelled request can be deleted safely.
//
// A request for a lock writes a key whose name is derived from the client's lease. That key is also
// called a claim. If the request is cancelled, the key must be deleted, or it would block the lock.
// But the client may have tried again at another node, with the same lease, and so have written the
// same key. It may even hold the lock by then. The key does not show which request wrote it.
//
// Therefore the commands carry a tag with the request's id (mvccwire.ClaimMark). Each replica
// records in a list of its own, the write log, which request wrote at which revision, and which
// requests were cancelled since. A lock key counts as "abandoned" only if a write log shows that
// all of its writes were cancelled.
//
// The write logs are in memory and no part of the replicated state, so they do not affect the
// result of any command. A write log may lack writes, for example after a restart. That is safe:
// the key then does not count as abandoned.
type lockWriteTracker struct {
	writeLogs sync.Map // of *writeLog, by group
}

// writeLog has the tagged writes of one replica, oldest first.
type writeLog struct {
	mu     sync.Mutex
	writes []lockWrite
	// bytes is the size of writes. Once it exceeds capacity, add shrinks the write log. The first
	// unmeteredBytes of the capacity do not count in the keyspace's memory budget, and reservation
	// covers the rest.
	bytes, capacity int64
	reservation     *budget.Reservation
	// cancelledEarly has the ids of the requests whose cancellation was applied before their write,
	// oldest first. If such a write still reaches the leader, Vet keeps it out of the Raft log.
	// cancelledEarlyMemory covers the memory of the list.
	cancelledEarly       []uint64
	cancelledEarlyMemory *budget.Reservation
}

// lockWrite records that a request has written key at a revision.
type lockWrite struct {
	request   uint64
	key       []byte
	revision  int64
	cancelled bool
}

func (w lockWrite) size() int64 { return writeBytes + int64(len(w.key)) }

// recordBatch records the tags of a batch that m has applied. A tag with a key marks a write. A tag
// without a key says that its request was cancelled.
func (t *lockWriteTracker) recordBatch(m machine, batch []flotilla.Command, results [][]byte) {
	for i, result := range results {
		tag, tagged := mvccwire.ReadClaimMark(batch[i].Data)
		if !tagged {
			continue
		}

		l := t.writeLogOf(m)
		if len(tag.Key) == 0 {
			// The request was cancelled. If its write is not in the write log, the write may still
			// be on its way, so remember to refuse it.
			if !l.cancel(tag.Request) {
				l.reject(tag.Request)
			}
		} else if answer, err := mvccwire.ReadAnswer(result); err == nil || err == mvccwire.ErrAnswerDropped {
			// A write counts if it has succeeded, even if its response was dropped for lack
			// of memory.
			l.add(m.Machine, lockWrite{
				request:  tag.Request,
				key:      bytes.Clone(tag.Key),
				revision: answer.Revision,
			})
		}
	}
}

// writeLogOf returns the write log of m, and creates it on first use.
func (t *lockWriteTracker) writeLogOf(m machine) *writeLog {
	known, found := t.writeLogs.Load(m.group)
	if !found {
		known = &writeLog{
			capacity:             unmeteredBytes,
			reservation:          m.tenant.Memory.ReservationFor(budget.Waiting),
			cancelledEarlyMemory: m.tenant.Memory.ReservationFor(budget.Waiting),
		}
		t.writeLogs.Store(m.group, known)
	}

	return known.(*writeLog)
}

// forget drops the write log of a replica that has left this node.
func (t *lockWriteTracker) forget(g flotilla.GroupID) {
	if l, found := t.writeLogs.LoadAndDelete(g); found {
		l.(*writeLog).reservation.Close()
		l.(*writeLog).cancelledEarlyMemory.Close()
	}
}

// Vet validates a command before the leader appends it to the Raft log. In addition to the checks
// of mvcc.Vet, it refuses two things:
//   - The write of a lock request that was cancelled while the write was on its way to the leader.
//   - A command that needs a higher upgrade level than the cluster has, and that some nodes might
//     therefore not understand.
func (m machine) Vet(command []byte) error {
	tag, _ := mvccwire.ReadClaimMark(command)
	if len(tag.Key) > 0 && m.node.lockWrites.isRejected(m.group, tag.Request) {
		return errLockRequestCancelled
	}
	if err := mvcc.Vet(command); err != nil {
		return err
	}
	if err := m.node.requireLevel(command); err != nil {
		// The level may just have been raised, and the proposer may have learned of that before
		// this node. So the refusal is only temporary.
		return multiraft.NotYet(err.Error())
	}
	return nil
}

// isRejected reports whether the replica of g has applied the cancellation of the request without
// having seen its write.
func (t *lockWriteTracker) isRejected(g flotilla.GroupID, request uint64) bool {
	known, found := t.writeLogs.Load(g)
	if !found {
		return false
	}
	l := known.(*writeLog)
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Contains(l.cancelledEarly, request)
}

// reject adds request to l.cancelledEarly, so that Vet refuses its write. If the list is full, or
// there is no memory to make it longer, the oldest rejected request is forgotten.
func (l *writeLog) reject(request uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if slices.Contains(l.cancelledEarly, request) {
		return
	}
	n := len(l.cancelledEarly)
	if n == maxRejected || (n >= unmeteredRejected && l.cancelledEarlyMemory.TryTake(rejectedBytes) != nil) {
		l.cancelledEarly = slices.Delete(l.cancelledEarly, 0, 1)
	}
	l.cancelledEarly = append(l.cancelledEarly, request)
}

// cancel flags the write of request as cancelled, and reports whether the write log has it.
func (l *writeLog) cancel(request uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.IndexFunc(l.writes, func(w lockWrite) bool { return w.request == request })
	if i >= 0 {
		l.writes[i].cancelled = true
	}
	return i >= 0
}

// add appends a write, and shrinks the write log if it then exceeds its capacity.
func (l *writeLog) add(m *mvcc.Machine, w lockWrite) {
	l.mu.Lock()
	l.writes, l.bytes = append(l.writes, w), l.bytes+w.size()
	l.mu.Unlock()
	if l.bytes > l.capacity {
		l.shrink(m)
	}
}

// shrink drops the writes of deleted keys, adjusts the capacity, and drops the oldest writes until
// half of the capacity is free.
//
// shrink does not hold l.mu while it reads the keyspace's file. That is safe, because only the
// replica's Apply changes the writes.
func (l *writeLog) shrink(m *mvcc.Machine) {
	kept := slices.DeleteFunc(slices.Clone(l.writes), func(w lockWrite) bool {
		return !keyExists(m, w)
	})
	l.bytes = 0
	for _, w := range kept {
		l.bytes += w.size()
	}

	// Make the capacity twice the remaining size, so that the next cleanup does not come soon. Fall
	// back on unmeteredBytes if the budget refuses that.
	l.reservation.Shrink(0)
	l.capacity = min(2*l.bytes, maxWriteLogBytes)
	if l.capacity <= unmeteredBytes || l.reservation.TryTake(l.capacity-unmeteredBytes) != nil {
		l.capacity = unmeteredBytes
	}

	for ; l.bytes > l.capacity/2; kept = kept[1:] {
		l.bytes -= kept[0].size()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writes = slices.Clone(kept)
}

// keyExists reports whether the key that w wrote has existed ever since. After an error it reports
// true, so that the write is kept.
func keyExists(m *mvcc.Machine, w lockWrite) bool {
	query := mvccwire.AppendBytes([]byte{byte(mvccwire.OpRange)}, etcdfield.RangeRequestKey, w.key)
	query = mvccwire.AppendBool(query, etcdfield.RangeRequestKeysOnly, true)
	b, err := m.Query(mvccwire.AppendInt(query, etcdfield.RangeRequestMaxCreateRevision, w.revision))
	if err != nil {
		return true
	}
	// The query matches the key only if it was created at or before w. So a match means that it was
	// not deleted and created again.
	var fields [etcdfield.RangeResponseKvs + 1][]byte
	answer, err := mvccwire.ReadAnswer(b)
	return err != nil ||
		mvccwire.Decode(answer.Message, nil, fields[:]) != nil ||
		fields[etcdfield.RangeResponseKvs] != nil
}

// abandoned reports whether all writes to the key kv since its creation were cancelled. kv.Version
// is the number of those writes, so the write log must have that many cancelled ones. For example,
// a key that was created at revision 7 and written again at 9 has version 2. It is abandoned only
// if the log shows both writes as cancelled.
func (l *writeLog) abandoned(kv mvccwire.KeyValue) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	revisions := map[int64]bool{} // a set, because a rebuilt replica applies commands again
	for _, w := range l.writes {
		inLifetime := kv.CreateRevision <= w.revision && w.revision <= kv.ModRevision
		if w.cancelled && inLifetime && bytes.Equal(w.key, kv.Key) {
			revisions[w.revision] = true
		}
	}
	return kv.Version > 0 && int64(len(revisions)) == kv.Version
}

// serve answers a peer's call of ClaimAbandoned from the local write log. The request is a KeyValue
// and has no field for the group, so kv.Lease holds the group's id.
func (t *lockWriteTracker) serve(_ context.Context, _ flotilla.NodeID, kv mvccwire.KeyValue) (abandoned bool, _ error) {
	l, found := t.writeLogs.Load(flotilla.GroupID(kv.Lease))
	return found && l.(*writeLog).abandoned(kv), nil
}

// ClaimAbandoned reports whether a replica of keyspace g knows that all requests which have written
// the lock key kv were cancelled. It asks all voters at once, and waits for silent ones until ctx
// ends. It is exported for package server/etcd, and of no use to other programs.
func (n *Node) ClaimAbandoned(ctx context.Context, g flotilla.GroupID, kv mvccwire.KeyValue) bool {
	// The request is kv without its value. Its lease field carries the group's id.
	kv.Value, kv.Lease = nil, int64(g)
	entry, _ := n.host.View().FindGroup(g)
	for a := range lockAbandonedService.Each(ctx, n.host, entry.Members.Voters, kv) {
		if a.Reply {
			return true
		}
	}
	return false
}
