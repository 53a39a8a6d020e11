package mvcc

import (
	"bytes"
	"cmp"
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// This file carries out etcd's Txn: a list of comparisons, and two branches of operations, for
// success and for failure. An operation may be another Txn. The methods work on a draft, which is a
// private working copy of the keyspace's state, and append the encoded response to d.out. A version
// describes one change of a key: its revisions, its lease and the size of its pair, but not
// its value.
//
// A transaction of a few bytes can read the whole keyspace thousands of times, on every replica and
// again after each start. So its work is counted in d.work, in steps: one for each key that it
// visits, and more for the things below. A transaction that takes too many steps fails. All
// replicas must agree on that, so the way of counting must never change.
const (
	maxTxnSteps = 1 << 24 // beyond this many steps, no further operation or comparison begins
	// lookupSteps is the cost of sorting a key, or of finding its earlier version or its value.
	lookupSteps = 16
	stepBytes   = 64 // comparing a value takes one more step for each stepBytes of it
)

// valueSteps returns the steps that it takes to read and compare the value of v.
func (v version) valueSteps() int64 { return lookupSteps + v.size/stepBytes }

// exhausted reports whether the transaction has taken too many steps.
func (d *draft) exhausted() bool { return d.work > maxTxnSteps }

// txn carries out etcd's Txn in two phases. It first evaluates the comparisons, including those of
// nested transactions, and then executes the chosen operations.
func (d *draft) txn(t *txnRequest) error {
	d.work = 0
	if err := d.chooseBranches(t); err != nil {
		return err
	}
	return d.execute(t)
}

// chosen returns the operations of the branch that chooseBranches has picked. Branch 0 is for
// success, and branch 1 for failure.
func (t *txnRequest) chosen() []any { return t.branches[boolToInt(!t.succeeded)] }

// chooseBranches evaluates the comparisons of t, and checks the operations of the branch that they
// choose. It does the same for nested transactions. Nothing has been executed yet, so even their
// comparisons see the state before the outermost transaction.
func (d *draft) chooseBranches(t *txnRequest) (err error) {
	t.succeeded = true
	for i := 0; i < len(t.compares) && t.succeeded; i++ {
		if d.exhausted() {
			return mvccwire.ErrTooMuchWork
		}
		t.succeeded = d.holds(&t.compares[i])
	}

	for _, op := range t.chosen() {
		switch op := op.(type) {
		case *rangeRequest:
			// Revision 0 means the present, and needs no check. A Range on its own treats a
			// negative revision like 0. In a transaction, as in etcd, a negative revision is
			// checked and may be refused.
			if op.revision != 0 {
				err = d.checkRevision(op.revision)
			}
		case *putRequest:
			err = d.checkPut(op)
		case *txnRequest:
			err = d.chooseBranches(op)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// holds reports whether all keys in the range of c satisfy the comparison. If the range has no
// keys, a comparison of numbers is made against 0, and a comparison of values fails.
func (d *draft) holds(c *compare) bool {
	// This is the result for a range without keys. The first key overwrites it.
	holds := c.target != targetValue && d.satisfies(c, version{})
	d.eachKey(c.span, d.Revision, func(_ []byte, v version) bool {
		holds = d.satisfies(c, v)
		return holds
	})
	return holds
}

// satisfies reports whether a key with version v satisfies c. A comparison with an unknown operator
// is satisfied.
func (d *draft) satisfies(c *compare, v version) bool {
	sign := 0
	switch c.target {
	case targetVersion:
		sign = cmp.Compare(v.count, c.number)
	case targetCreate:
		sign = cmp.Compare(v.created, c.number)
	case targetMod:
		sign = cmp.Compare(v.revision, c.number)
	case targetValue:
		d.work += v.valueSteps()
		sign = bytes.Compare(d.record(v.position).decode().Value, c.value)
	case targetLease:
		sign = cmp.Compare(v.lease, c.number)
	}

	switch c.result {
	case resultEqual:
		return sign == 0
	case resultGreater:
		return sign > 0
	case resultLess:
		return sign < 0
	case resultNotEqual:
		return sign != 0
	}
	return true
}

// execute runs the operations of the chosen branch, and appends their responses.
func (d *draft) execute(t *txnRequest) (err error) {
	d.out = mvccwire.AppendBool(d.out, etcdfield.TxnResponseSucceeded, t.succeeded)
	for _, op := range t.chosen() {
		if d.exhausted() {
			return mvccwire.ErrTooMuchWork
		}
		// start is where the operation's response begins in d.out. Its size is measured with
		// d.length(), which also counts the bytes that were left out of d.out for lack of memory.
		// field becomes the protobuf field of ResponseOp for this kind of response.
		start, field := len(d.out), 0
		lengthBefore, countedBefore := d.length(), d.countedLength()
		switch op := op.(type) {
		case *rangeRequest:
			field, err = etcdfield.ResponseOpResponseRange, d.rangeKeys(op, d.countKeys)
		case *putRequest:
			field, err = etcdfield.ResponseOpResponsePut, d.put(op)
		case *deleteRequest:
			field, err = etcdfield.ResponseOpResponseDeleteRange, d.deleteRange(op)
		case *txnRequest:
			field, err = etcdfield.ResponseOpResponseTxn, d.execute(op)
		}
		if err != nil {
			return err
		}
		d.wrap(start, d.length()-lengthBefore, d.countedLength()-countedBefore, field)
	}
	return nil
}

// wrap turns the response of one operation, which is size bytes long and begins at d.out[start],
// into a ResponseOp of the transaction. field is the field of ResponseOp that holds it. wrap
// inserts the protobuf framing and a header before the response. As in etcd, the header has only
// the revision, and the header of a nested transaction is empty.
//
// counted is the part of size that counts towards the limit. The framing has lengths in it, and so
// may be longer than it would be for counted bytes. That excess does not count either.
func (d *draft) wrap(start, size, counted, field int) {
	// Build the framing from the inside out. The buffers are on the stack, to avoid allocations.
	var buffers [4][32]byte
	var revision []byte
	if field != etcdfield.ResponseOpResponseTxn {
		revision = mvccwire.AppendInt(buffers[0][:0], etcdfield.ResponseHeaderRevision, d.currentRevision())
	}
	header := mvccwire.AppendBytes(buffers[1][:0], etcdfield.AnyResponseHeader, revision)
	response := append(mvccwire.AppendLength(buffers[2][:0], field, len(header)+size), header...)
	op := append(mvccwire.AppendLength(buffers[3][:0], etcdfield.TxnResponseResponses, len(response)+size), response...)
	d.out = slices.Insert(d.out, start, op...)

	countedFraming := int(fieldBytes(fieldBytes(int64(len(header)+counted)))) - counted
	d.exempt += len(op) - countedFraming
}
