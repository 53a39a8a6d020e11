package mvcc

import (
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
)

// Another keyspace can follow this one by copying its changes, and then take over its clients in a
// switch. It first fences this keyspace, by raising etcd's alarm CORRUPT here (state.Head.Fenced).
// A fenced keyspace refuses writes with ErrCorrupt.
//
// Refusing writes is not enough. From then on the present is at the other keyspace: it takes the
// writes, ends the leases whose holders do not renew them there, and gives their locks to others. A
// client that still talks to this keyspace must therefore get no answer that claims to be up to
// date. It would read an old value, or believe that it holds a lock. This file refuses those.

// checkFencedQuery refuses a query about the present in a fenced keyspace. The keyspace that is
// taking over must still read it, and so marks its queries with linkwire.Inspect.
func (d *draft) checkFencedQuery(op mvccwire.Op, message []byte) error {
	if !d.Fenced() {
		return nil
	}
	if op == mvccwire.OpMayRenew {
		// This query answers as a renewal of a lease would, so it is always refused.
		return mvccwire.ErrCorrupt
	}
	if _, inspects := linkwire.ReadBarrier(message); inspects || !d.asksAboutPresent(op, message) {
		return nil
	}
	return mvccwire.ErrCorrupt
}

// asksAboutPresent reports whether a client would take the answer to a query as up to date. It is
// false for a malformed query, which has an error of its own.
func (d *draft) asksAboutPresent(op mvccwire.Op, message []byte) bool {
	switch op {
	case mvccwire.OpRange, mvccwire.OpRangeChunk:
		r, err := parseRange(message)
		// What the keys were at a past revision stays true. A later revision may exist by now.
		namesPast := r.revision > 0 && r.revision <= d.Revision
		return err == nil && !r.serializable && !namesPast
	case mvccwire.OpTxn:
		// A Txn that only compares counts as serializable, but clients use it to ask whether they
		// hold a lock.
		t, err := parseTxn(message, MaxTxnOps)
		return err == nil && (!t.traits.Serializable || len(t.compares) > 0)
	}
	return op == mvccwire.OpLeaseInfo || op == mvccwire.OpLeases
}

// refusesRenewal reports whether command is a client's renewal of a lease in a fenced keyspace.
// Such a command renews the lease, but must be answered with ErrCorrupt.
//
// It renews the lease because it does so on replicas of version 0.4, and all replicas must have the
// same state. That is harmless: the lease only lasts longer than its holder believes.
func (d *draft) refusesRenewal(command []byte) bool {
	op, message := split(command)
	return op == mvccwire.OpLeaseRenew && d.Fenced() && isClientWrite(op, message)
}
