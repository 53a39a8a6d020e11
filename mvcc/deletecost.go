package mvcc

import (
	"context"
	"math/bits"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/ownfield"
	"flotilla/internal/tenant/filesize"
	"flotilla/mvcc/mvccwire"
)

// DeleteCost returns about how many bytes the file would grow by, at most, if the ranges and leases
// that command deletes were deleted now. It stops counting above limit. A command must be applied
// once it is committed, so one that does not fit must be kept out of the log.
func (m *Machine) DeleteCost(ctx context.Context, command []byte, limit int64) (cost int64, err error) {
	t := deletions{index: m.Footprint().Index, spill: overfullShare * m.store.options.FlushBytes}
	err = m.read(func(d *draft) error {
		d.data.Once = true
		count := func(key []byte, leased bool) bool {
			t.add(key, leased)
			return t.cost() <= limit && ctx.Err() == nil
		}
		spans, lease := deleteTargets(command)
		for i := 0; i < len(spans) && t.cost() <= limit && ctx.Err() == nil; i++ {
			d.eachKey(spans[i], d.Revision, func(key []byte, v version) bool {
				return count(key, v.lease != 0)
			})
		}
		if lease != 0 {
			d.eachAttached(lease, nil, func(key []byte) bool { return count(key, true) })
		}
		return ctx.Err()
	})
	return t.cost(), err
}

// deleteTargets returns the ranges that a command may delete, or the lease that it may end.
func deleteTargets(command []byte) (spans []span, lease int64) {
	switch op, message := split(command); op {
	case mvccwire.OpDeleteRange:
		if r, err := parseDelete(message); err == nil {
			return deletedRanges(nil, &r), 0
		}
	case mvccwire.OpTxn:
		if t, err := parseTxn(message, MaxTxnOps); err == nil {
			return deletedRanges(nil, &t), 0
		}
	case mvccwire.OpLeaseRevoke:
		n, _ := parseNumbers(message) // the machine refuses a malformed one
		return nil, n[etcdfield.LeaseRevokeRequestID]
	case mvccwire.OpLeaseExpire:
		n, _ := parseNumbers(message)
		return nil, n[ownfield.ExpireLease]
	}
	return nil, 0
}

// deletedRanges leaves out single keys, whose cost the length of the command bounds.
func deletedRanges(spans []span, op any) []span {
	switch op := op.(type) {
	case *deleteRequest:
		if len(op.end) > 0 {
			spans = append(spans, op.span)
		}
	case *txnRequest:
		for _, branch := range op.branches {
			for _, inner := range branch {
				spans = deletedRanges(spans, inner)
			}
		}
	}
	return spans
}

// deletions adds up what deleting keys writes.
type deletions struct {
	index, spill int64 // the size of the file's index, and of the changes that one merge takes

	keys, hashed int64 // hashed counts those whose history is stored under a hash
	latest       int64 // bytes of their entries in the index
	added        int64 // bytes of their new records and history
	layer        int64 // bytes of their changes in memory
}

func (t *deletions) add(key []byte, leased bool) {
	const layerOverhead = 256
	t.keys, t.hashed = t.keys+1, t.hashed+boolToInt(len(key) > maxHistoryKey)
	t.latest += filesize.OfKey(key)
	t.added += int64(len(key)) + filesize.Entry + filesize.OfHistory(key)
	t.layer += (2+boolToInt(leased))*int64(len(key)) + layerOverhead
}

func (t *deletions) cost() int64 {
	// Entries of other keys are written again if they share a node with a changed one.
	neighbours := min(max(t.index-t.latest, 0), t.keys*filesize.Leaf)
	// Hashes are in no order, so each merge writes again the history of those before it: half of
	// the whole, on average.
	scattered := t.hashed * min(t.layer/t.spill*filesize.Entry*5/4, filesize.Leaf*3/2)
	// Each merge also writes the branches above its changes.
	paths := t.layer / t.spill * int64(bits.Len64(uint64(t.keys))) * max(filesize.Leaf, t.latest/max(t.keys, 1))
	return t.latest + t.added + neighbours + scattered + paths
}
