package mvcc

import (
	"bytes"
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// MaxTxnOps is the highest value that may be passed to Check as the limit on the operations of a
// transaction.
const MaxTxnOps = 1 << 16

// maxTxnDepth bounds the nesting of transactions.
const maxTxnDepth = 256

// txnRequest is a decoded etcd TxnRequest. A transaction has a list of comparisons and two
// branches. If all comparisons hold, the operations of the success branch run, and otherwise those
// of the failure branch. An operation is a *rangeRequest, *putRequest, *deleteRequest or, nested,
// another *txnRequest. A path is one choice of a branch at each level.
//
// This file decodes the protobuf message by hand. mvccwire.Fields iterates over its fields. For
// each, Number is the field number, and the value is in Bytes, or in Int if Bytes is nil. Package
// etcdfield names the field numbers. A span is a range of keys, or the single key if its end
// is empty.
type txnRequest struct {
	compares []compare
	branches [2][]any // success and failure
	// traits says whether the whole transaction only reads, and whether those reads may all be
	// stale (serializable).
	traits    Traits
	writes    int   // the most puts and deletes on one path
	cost      int64 // the bytes that the puts add on the most expensive path
	succeeded bool  // whether the comparisons hold; set when it runs
}

// These are the values of etcd's CompareTarget, the property of a key that is compared. The
// operand, with which it is compared, has one protobuf field for each target. That field's number
// is firstOperand+target.
const (
	targetVersion = iota
	targetCreate
	targetMod
	targetValue
	targetLease

	firstOperand = etcdfield.CompareVersion
)

// etcd's CompareResult.
const (
	resultEqual = iota
	resultGreater
	resultLess
	resultNotEqual
)

// compare is one comparison of a transaction, such as "the version of each key in span is greater
// than 3". There, target is targetVersion, result is resultGreater, and the operand 3 is in number.
// For targetValue, the operand is in value instead.
type compare struct {
	span
	result, target int32
	number         int64
	value          []byte
}

// parseTxn decodes a transaction, and refuses one that is too large or may write a key twice.
func parseTxn(message []byte, maxOps int) (t txnRequest, err error) {
	err = t.parse(message, maxOps, 0)
	for _, branch := range t.branches {
		if err == nil && t.writes > 1 {
			_, err = writeSetOf(branch)
		}
	}
	return t, err
}

// parse decodes one level of a transaction. It makes one pass over the message for each list, so
// that the first error is the same in whatever order the fields come.
func (t *txnRequest) parse(message []byte, maxOps, depth int) error {
	// Count the comparisons, and the operations in each branch; counts is indexed by field number.
	// As in etcd, the length of the longest of the three lists is subtracted from maxOps, and each
	// nested transaction may use the rest.
	var counts [etcdfield.TxnRequestFailure + 1]int
	f := mvccwire.Fields{Rest: message}
	for f.Next() {
		if f.Bytes != nil && f.Number < len(counts) {
			counts[f.Number]++
		}
	}
	if f.Err != nil {
		return f.Err
	}

	maxOps -= slices.Max(counts[:])
	if maxOps < 0 || depth > maxTxnDepth {
		return mvccwire.ErrTooManyOps
	}

	for f.Rest = message; f.Next(); {
		if f.Number == etcdfield.TxnRequestCompare && f.Bytes != nil {
			c, err := parseCompare(f.Bytes)
			if err != nil {
				return err
			}
			t.compares = append(t.compares, c)
		}
	}

	t.traits = Traits{ReadOnly: true, Serializable: true}
	for i, branch := range [...]int{etcdfield.TxnRequestSuccess, etcdfield.TxnRequestFailure} {
		for f.Rest = message; f.Next(); {
			if f.Number == branch && f.Bytes != nil {
				op, err := parseOp(f.Bytes, maxOps, depth)
				if err != nil {
					return err
				}
				t.branches[i] = append(t.branches[i], op)
			}
		}
		t.addBranchCost(t.branches[i])
	}
	return nil
}

// addBranchCost updates t's traits, writes and cost for one branch. After any write, the
// transaction is neither read-only nor serializable.
func (t *txnRequest) addBranchCost(branch []any) {
	writes, cost := 0, int64(0)
	for _, op := range branch {
		switch op := op.(type) {
		case *rangeRequest:
			t.traits.Serializable = t.traits.Serializable && op.serializable
			continue
		case *putRequest:
			writes, cost = writes+1, cost+op.cost()
		case *deleteRequest:
			writes++
		case *txnRequest:
			writes, cost = writes+op.writes, cost+op.cost
			if op.traits.ReadOnly {
				// In etcd, a transaction with a nested one always goes through the log. So its
				// reads are never stale, and must not be here either.
				t.traits.Serializable = false
				continue
			}
		}
		// Only an operation that writes gets here.
		t.traits = Traits{}
	}
	t.writes = max(t.writes, writes)
	t.cost = max(t.cost, cost)
}

// parseOp decodes a RequestOp. That is a oneof, so if several fields are set, the last one counts.
func parseOp(message []byte, maxOps, depth int) (any, error) {
	f, field := mvccwire.Fields{Rest: message}, 0
	for f.Next() {
		if f.Bytes != nil && f.Number <= etcdfield.RequestOpRequestTxn {
			field, message = f.Number, f.Bytes
		}
	}
	if f.Err != nil {
		return nil, f.Err
	}

	switch field {
	case etcdfield.RequestOpRequestRange:
		r, err := parseRange(message)
		return &r, err
	case etcdfield.RequestOpRequestPut:
		r, err := parsePut(message)
		return &r, err
	case etcdfield.RequestOpRequestDeleteRange:
		r, err := parseDelete(message)
		return &r, err
	case etcdfield.RequestOpRequestTxn:
		t := new(txnRequest)
		return t, t.parse(message, maxOps, depth+1)
	}
	return nil, mvccwire.ErrKeyNotFound // etcd's answer to an empty operation
}

func parseCompare(message []byte) (c compare, err error) {
	const noOperand = -1
	operand := int32(noOperand) // the target for which the message has an operand
	f := mvccwire.Fields{Rest: message}
	for f.Next() {
		isBytes := f.Number == etcdfield.CompareKey ||
			f.Number == etcdfield.CompareValue ||
			f.Number == etcdfield.CompareRangeEnd

		// Skip a field that has the wrong wire type.
		if isBytes != (f.Bytes != nil) {
			continue
		}

		switch {
		case f.Number == etcdfield.CompareResult:
			c.result = int32(f.Int)
		case f.Number == etcdfield.CompareTarget:
			c.target = int32(f.Int)
		case f.Number == etcdfield.CompareKey:
			c.key = f.Bytes
		case f.Number == etcdfield.CompareRangeEnd:
			c.end = f.Bytes
		case f.Number <= etcdfield.CompareLease:
			// The remaining fields are the operands. If there are several, the last one counts.
			operand = int32(f.Number - firstOperand)
			c.number = f.Int
			c.value = f.Bytes
		}
	}

	// As in etcd, an operand for another target counts as zero.
	if operand != c.target {
		c.number, c.value = 0, nil
	}
	if f.Err == nil && len(c.key) == 0 {
		return c, mvccwire.ErrEmptyKey
	}
	return c, f.Err
}

// writeSet is what a branch may write.
type writeSet struct {
	puts    [][]byte
	deletes []span
}

// writeSetOf returns the keys that a branch may write, and refuses a branch that may write a
// key twice.
//
// It must accept all that etcd accepts, so it misses the same two overlaps as etcd does:
//   - a put within a delete whose end is "\x00", which stands for no upper bound;
//   - a put in a nested transaction whose key a later nested transaction deletes.
//
// So one revision can have several changes of a key.
func writeSetOf(branch []any) (all writeSet, err error) {
	// Gather the branch's own writes. Its own puts are checked last, against all deletes. The puts
	// of a nested transaction are checked only against the branch's own deletes, and those of
	// earlier nested transactions.
	var ownPuts [][]byte
	for _, op := range branch {
		switch op := op.(type) {
		case *deleteRequest:
			all.deletes = append(all.deletes, op.span)
		case *putRequest:
			ownPuts = append(ownPuts, op.key)
		}
	}

	for _, op := range branch {
		t, nested := op.(*txnRequest)
		if !nested {
			continue
		}

		either, err := t.writeSetOfEither()
		if err != nil {
			return all, err
		}
		if all.deletesAny(either.puts) {
			return all, mvccwire.ErrDuplicateKey
		}
		all = writeSet{append(all.puts, either.puts...), append(all.deletes, either.deletes...)}
	}

	// If dropping repetitions shortens the list, some key is put twice.
	count := len(all.puts) + len(ownPuts)
	all.puts = distinct(append(all.puts, ownPuts...))
	if len(all.puts) < count || all.deletesAny(distinct(ownPuts)) {
		return all, mvccwire.ErrDuplicateKey
	}
	return all, nil
}

// writeSetOfEither returns what either branch of t may write, with its puts sorted and distinct.
// Only one branch runs, so the two may write the same key.
func (t *txnRequest) writeSetOfEither() (either writeSet, _ error) {
	for _, branch := range t.branches {
		inner, err := writeSetOf(branch)
		if err != nil {
			return writeSet{}, err
		}
		either.puts = append(either.puts, inner.puts...)
		either.deletes = append(either.deletes, inner.deletes...)
	}
	either.puts = distinct(either.puts)
	return either, nil
}

// distinct sorts keys in place and drops repetitions.
func distinct(keys [][]byte) [][]byte {
	slices.SortFunc(keys, bytes.Compare)
	return slices.CompactFunc(keys, bytes.Equal)
}

// deletesAny reports whether one of the set's deletes covers one of the sorted keys.
func (w writeSet) deletesAny(sorted [][]byte) bool {
	return len(sorted) > 0 && slices.ContainsFunc(w.deletes, func(s span) bool {
		// sorted[i] is the first key at or after the start of the span.
		i, found := slices.BinarySearchFunc(sorted, s.key, bytes.Compare)
		if len(s.end) == 0 {
			return found
		}
		return i < len(sorted) && bytes.Compare(sorted[i], s.end) < 0
	})
}
