package mvcc

import (
	"flotilla/internal/link/linkwire"
	"flotilla/mvcc/mvccwire"
)

// In a switch, another keyspace takes over from this one, and fences it (state.Head.Fenced). The
// new keyspace ends the leases whose holders do not renew them there, and gives their locks to
// others. So besides refusing writes, a fenced keyspace must not tell any client that its lease
// still lasts.

// checkFencedQuery is called after a query has run. In a fenced keyspace, it refuses the query if
// the holder of a lease could take the response as a confirmation of that lease. Two kinds of query
// pass: a serializable range, which promises nothing about the present, and a query of the link
// that has raised the fence, which is marked with linkwire.Inspect.
func (d *draft) checkFencedQuery(op mvccwire.Op, message []byte) error {
	switch {
	case !d.Fenced():
		return nil
	case op == mvccwire.OpMayRenew:
		return mvccwire.ErrCorrupt
	case op == mvccwire.OpLeaseInfo:
		// It is about a lease even if it reads no key.
	case !d.metLease:
		// Any other query is harmless unless it has read a key with a lease.
		return nil
	case op != mvccwire.OpTxn:
		// Only a Range can pass as serializable. A Txn that only compares counts as serializable
		// too, but it is how a client asks whether it holds a lock.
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

// refusesRenewal reports whether a command that has been carried out must be answered with
// ErrCorrupt all the same. Replicas of version 0.4 renew a lease under the fence, so all do, and
// only the response differs. A lease that lasts longer than its holder believes harms nobody.
func (d *draft) refusesRenewal(command []byte) bool {
	op, message := split(command)
	return op == mvccwire.OpLeaseRenew && d.Fenced() && isClientWrite(op, message)
}
