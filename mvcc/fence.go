package mvcc

import (
	"flotilla/internal/link/linkwire"
	"flotilla/mvcc/mvccwire"
)

// In a switch, another keyspace that has followed this one takes over its clients. It first fences
// this keyspace, by raising etcd's alarm CORRUPT here (state.Head.Fenced). A fenced keyspace
// refuses writes with ErrCorrupt.
//
// Refusing writes is not enough. The new keyspace ends the leases whose holders do not renew them
// there, and gives their locks to others. A client that still talks to this keyspace must therefore
// not be told that its lease lasts, or two clients would believe that they hold one lock. This file
// refuses the answers that could tell it so.

// checkFencedQuery is called after a query has run. In a fenced keyspace, it refuses the query if
// the holder of a lease could take the response as a confirmation of that lease. Two kinds of query
// pass all the same:
//
//   - A serializable range, which promises nothing about the present.
//   - A query of the keyspace that is taking over, which must still read the leases. Such a query
//     is marked with linkwire.Inspect.
func (d *draft) checkFencedQuery(op mvccwire.Op, message []byte) error {
	switch {
	case !d.Fenced():
		return nil
	case op == mvccwire.OpMayRenew:
		return mvccwire.ErrCorrupt
	case op == mvccwire.OpLeaseInfo:
		// This query is about a lease even if it reads no key. It is refused below, unless it
		// is marked.
	case !d.metLease:
		// Any other query is harmless unless it has read a key with a lease.
		return nil
	case op != mvccwire.OpTxn:
		// The query is a Range, which passes if it is serializable. A Txn never passes that way. A
		// Txn that only compares counts as serializable too, but it is how a client asks whether it
		// holds a lock.
		if r, _ := parseRange(message); r.serializable { // the query has run, so it is well-formed
			return nil
		}
	}

	if _, inspects := linkwire.ReadBarrier(message); inspects {
		return nil
	}
	return mvccwire.ErrCorrupt
}

// noteLease sets d.metLease if a request that reads the present state has met a key with a lease. v
// is the key's version, and revision is the one that the request names, or 0 for the present.
func (d *draft) noteLease(v version, revision int64) {
	d.metLease = d.metLease || v.lease != 0 && revision <= 0
}

// refusesRenewal reports whether command is a client's renewal of a lease in a fenced keyspace.
// Such a command is carried out, but must be answered with ErrCorrupt.
//
// It is carried out because replicas of version 0.4 do so, and all replicas must have the same
// state. That is harmless: the lease only lasts longer than its holder believes.
func (d *draft) refusesRenewal(command []byte) bool {
	op, message := split(command)
	return op == mvccwire.OpLeaseRenew && d.Fenced() && isClientWrite(op, message)
}
