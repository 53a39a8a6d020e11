package mvcc

import (
	"bytes"
	"cmp"
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
)

// A short transaction can read the whole keyspace thousands of times, on every replica and again
// after each start. So its work is counted in steps, one for each key that it passes. The count
// decides what a command does, so it is part of the format.
const (
	maxTxnSteps = 1 << 24 // beyond it, no further operation or comparison begins
	lookupSteps = 16      // for sorting a key, or finding its earlier version or its value
	stepBytes   = 64      // of a value that is compared
)

func (v version) valueSteps() int64 { return lookupSteps + v.size/stepBytes }

func (d *draft) exhausted() bool { return d.work > maxTxnSteps }

// txn carries out etcd's Txn in two phases: it evaluates the comparisons at all depths, and then
// executes the chosen operations.
func (d *draft) txn(t *txnRequest) error {
	d.work = 0
	if err := d.chooseBranches(t); err != nil {
		return err
	}
	return d.execute(t)
}

// chosen returns the operations of the branch that chooseBranches has picked.
func (t *txnRequest) chosen() []any { return t.branches[boolToInt(!t.succeeded)] }

// chooseBranches chooses the branches and checks their operations. All of that sees the state
// before the transaction, at any depth.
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
			// As in etcd, a Range in a transaction may be refused for a negative revision, unlike a
			// Range on its own.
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
		d.noteLease(v, 0)
		holds = d.satisfies(c, v)
		return holds
	})
	return holds
}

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
		// d.length() also counts the bytes that were left out of d.out for lack of memory.
		start, lengthBefore, field := len(d.out), d.length(), 0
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
		d.wrap(start, d.length()-lengthBefore, field)
	}
	return nil
}

// wrap turns the response of one operation, which is size bytes long and begins at d.out[start],
// into a ResponseOp of the transaction. It inserts the protobuf framing and a header before it. As
// in etcd, the header has only the revision, and that of a nested transaction is empty.
func (d *draft) wrap(start, size, field int) {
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
}
