package mvcc

import "flotilla/internal/format/mvccwire"

// Demand is what a command needs of a keyspace's quota, as far as the command alone shows.
type Demand struct {
	// Size is the bytes that the command adds. It is 0 unless the command has puts or grants
	// a lease.
	Size int64
	// Kept has the keys of puts with etcd's option ignore_value, which keep a key's present value
	// by storing it again. Those values are not in the command, and not in Size. Machine.Weigh
	// returns their size.
	Kept [][]byte
	// DeletesMany says that the command may delete a range of keys, or the keys of a lease. A
	// deletion is itself written to the history, and Machine.DeleteCost estimates its size.
	DeletesMany bool
}

// DemandOf returns the Demand of a command, or the zero Demand if the command is malformed.
func DemandOf(command []byte) Demand {
	switch op, message := split(command); op {
	case mvccwire.OpLeaseGrant:
		return Demand{Size: leaseOverhead}
	case mvccwire.OpPut:
		if p, err := parsePut(message); err == nil {
			return Demand{Size: p.cost(), Kept: keptValues(nil, &p)}
		}
	case mvccwire.OpTxn:
		if t, err := parseTxn(message, MaxTxnOps); err == nil {
			return Demand{t.cost, keptValues(nil, &t), deletedRanges(nil, &t) != nil}
		}
	default:
		// No other command adds bytes, but it may delete ranges (spans) or end a lease.
		spans, lease := deleteTargets(command)
		return Demand{DeletesMany: spans != nil || lease != 0}
	}
	return Demand{}
}

// keptValues appends to keys those that op puts with ignore_value, in either branch of a
// transaction.
func keptValues(keys [][]byte, op any) [][]byte {
	switch op := op.(type) {
	case *putRequest:
		if op.ignoreValue {
			keys = append(keys, op.key)
		}
	case *txnRequest:
		for _, branch := range op.branches {
			for _, inner := range branch {
				keys = keptValues(keys, inner)
			}
		}
	}
	return keys
}

// Weigh returns the stored size of the latest records of keys. A key that is named twice, as in
// both branches of a transaction, counts once.
func (m *Machine) Weigh(keys [][]byte) (size int64, err error) {
	seen := map[string]bool{}
	err = m.read(func(d *draft) error {
		for _, key := range keys {
			if v := d.latest(key); v.exists() && !seen[string(key)] {
				size += v.size
				seen[string(key)] = true
			}
		}
		return nil
	})
	return size, err
}
