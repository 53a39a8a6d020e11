package mvcc

import (
	"flotilla/internal/link/linkwire"
	"flotilla/mvcc/mvccwire"
)

// Another keyspace can follow this one by copying its changes, and then take over its clients in a
// switch. It first fences this keyspace, by raising etcd's alarm CORRUPT here (state.Head.Fenced).
// A fenced keyspace refuses writes with ErrCorrupt.
//
// Refusing writes is not enough. The new keyspace ends the leases whose holders do not renew them
// there, and gives their locks to others. A client that still talks to this keyspace must therefore
// not be told that its lease lasts, or two clients would believe that they hold one lock. This file
// refuses the answers that could tell it so.
//
// A draft is the state of the keyspace on which one query or command runs. Its field readLeasedKey
// records that the query has read a key that is attached to a lease.

// checkFencedQuery is called after a query has run. In a fenced keyspace, it refuses the query if
// the holder of a lease could take the response as a confirmation of that lease. There are two
// exceptions:
//
//   - A serializable Range is answered, because it promises nothing about the present.
//   - A query from the keyspace that is taking over is answered, because that keyspace must still
//     read the leases. It marks its queries with linkwire.Inspect.
func (d *draft) checkFencedQuery(op mvccwire.Op, message []byte) error {
	if !d.Fenced() {
		return nil
	}
	if op == mvccwire.OpMayRenew {
		// This query answers as a renewal of a lease would, so it is always refused.
		return mvccwire.ErrCorrupt
	}
	if !d.mayConfirmLease(op, message) {
		return nil
	}
	if _, fromSuccessor := linkwire.ReadBarrier(message); fromSuccessor {
		return nil
	}
	return mvccwire.ErrCorrupt
}

// mayConfirmLease reports whether the answer to a query that has run could tell a client that its
// lease lasts.
func (d *draft) mayConfirmLease(op mvccwire.Op, message []byte) bool {
	if op == mvccwire.OpLeaseInfo {
		return true // the answer has the lease's time to live
	}
	if !d.readLeasedKey {
		return false
	}
	if op == mvccwire.OpTxn {
		// A Txn that only compares counts as serializable, but clients use it to ask whether they
		// hold a lock.
		return true
	}
	r, _ := parseRange(message) // the query is a Range that has run, so it is well-formed
	return !r.serializable
}

// noteLease sets d.readLeasedKey if a request that reads the present state has met a key with a
// lease. v is the key's version, and revision is the one that the request names, or 0 for the
// present.
func (d *draft) noteLease(v version, revision int64) {
	d.readLeasedKey = d.readLeasedKey || (v.lease != 0 && revision <= 0)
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
