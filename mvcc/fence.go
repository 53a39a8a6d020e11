package mvcc

import (
	"flotilla/internal/link/linkwire"
	"flotilla/mvcc/mvccwire"
)

// A switch fences a keyspace when another takes over from it (state.Head.Fenced). That one ends the
// leases whose holders do not come to it, and gives their locks to others. So besides refusing
// writes, a fenced keyspace tells nobody that a lease still lasts.

// checkFencedQuery refuses a query, once it has run, if the holder of a lease could take the
// response as a confirmation. A serializable range promises nothing about the present, and the link
// that has raised the fence marks its queries with linkwire.Inspect.
func (d *draft) checkFencedQuery(op mvccwire.Op, message []byte) error {
	switch {
	case !d.Fenced():
		return nil
	case op == mvccwire.OpMayRenew:
		return mvccwire.ErrCorrupt
	case op == mvccwire.OpLeaseInfo:
	case !d.metLease:
		return nil
	case op != mvccwire.OpTxn:
		// one that only compares counts as serializable, and is how a client asks whether it holds
		// a lock
		if r, _ := parseRange(message); r.serializable { // the query has run, so it is well-formed
			return nil
		}
	}

	if _, inspects := linkwire.ReadBarrier(message); inspects {
		return nil
	}
	return mvccwire.ErrCorrupt
}

// noteLease records that a request has met the version v of a key. revision is the one that the
// request names, or 0 for the present.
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
