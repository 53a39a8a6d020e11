package mvcc

import "flotilla/mvcc/mvccwire"

// Growth returns the bytes that a command asks to add to a keyspace, which is 0 unless it has puts or is a grant. kept has the
// keys whose present values its puts would store again. Those values are not in the command, and not in size.
func Growth(command []byte) (size int64, kept [][]byte) {
	switch op, message := split(command); op {
	case mvccwire.OpLeaseGrant:
		return leaseOverhead, nil
	case mvccwire.OpPut:
		if p, err := parsePut(message); err == nil {
			return p.cost(), keptValues(nil, &p)
		}
	case mvccwire.OpTxn:
		if t, err := parseTxn(message, MaxTxnOps); err == nil {
			return t.cost, keptValues(nil, &t)
		}
	}
	return 0, nil
}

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

// Weigh returns the size of the latest records of keys. A key that is named twice, as in both branches of a transaction, counts once.
func (m *Machine) Weigh(keys [][]byte) (size int64, err error) {
	seen := map[string]bool{}
	err = m.read(func(d *draft) error {
		for _, key := range keys {
			if v := d.latest(key); v.exists() && !seen[string(key)] {
				size, seen[string(key)] = size+v.size, true
			}
		}
		return nil
	})
	return size, err
}
