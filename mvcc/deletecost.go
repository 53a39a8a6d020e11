package mvcc

import (
	"context"
	"math/bits"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/ownfield"
	"flotilla/internal/tenant/filesize"
	"flotilla/mvcc/mvccwire"
)

// DeleteCost estimates by how many bytes the file would grow, at most, if the ranges or the lease
// that command deletes were deleted now. It stops counting above limit. A committed command must be
// applied, so the caller uses this to keep a command that does not fit on the disk out of the log.
func (m *Machine) DeleteCost(ctx context.Context, command []byte, limit int64) (cost int64, err error) {
	tally := deletions{index: m.Footprint().Index, spill: overfullShare * m.store.options.FlushBytes}
	err = m.read(func(d *draft) error {
		d.data.Once = true
		count := func(key []byte, leased bool) bool {
			tally.add(key, leased)
			return tally.cost() <= limit && ctx.Err() == nil
		}
		spans, lease := deleteTargets(command)
		for i := 0; i < len(spans) && tally.cost() <= limit && ctx.Err() == nil; i++ {
			d.eachKey(spans[i], d.Revision, func(key []byte, v version) bool {
				return count(key, v.lease != 0)
			})
		}
		if lease != 0 {
			d.eachAttached(lease, nil, func(key []byte) bool { return count(key, true) })
		}
		return ctx.Err()
	})
	return tally.cost(), err
}

// deleteTargets returns the ranges that a command may delete, or the lease that it may end.
func deleteTargets(command []byte) (spans []span, lease int64) {
	switch op, message := split(command); op {
	case mvccwire.OpDeleteRange:
		if r, err := parseDelete(message); err == nil {
			return deletedRanges(nil, &r), 0
		}
	case mvccwire.OpTxn:
		if txn, err := parseTxn(message, MaxTxnOps); err == nil {
			return deletedRanges(nil, &txn), 0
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

// deletedRanges appends to spans the ranges that op may delete, in either branch of a transaction.
// It leaves out single keys, because the length of the command bounds their cost.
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

// deletions adds up the bytes that deleting keys writes to the file. The index is all tables that
// lead from keys to their records.
type deletions struct {
	// index is the size of the file's index in bytes. A large delete merges its changes into the
	// file each time that they reach spill bytes in memory (largebatch.go).
	index, spill int64

	keys, hashed int64 // hashed counts the keys whose history is stored under a hash
	latest       int64 // bytes of their entries in the index
	added        int64 // bytes of their new records and history
	layer        int64 // bytes of their changes in memory
}

func (d *deletions) add(key []byte, leased bool) {
	const layerOverhead = 256
	d.keys++
	d.hashed += boolToInt(len(key) > maxHistoryKey)
	d.latest += filesize.OfKey(key)
	d.added += int64(len(key)) + filesize.Entry + filesize.OfHistory(key)
	// In memory, the key is in the deletion's record and in the index, and once more under
	// its lease.
	d.layer += (2+boolToInt(leased))*int64(len(key)) + layerOverhead
}

// cost returns the estimate in bytes. filesize.Entry and filesize.Leaf are the sizes of an entry
// and of a leaf of the file's tree, which is copy-on-write.
func (d *deletions) cost() int64 {
	merges := d.layer / d.spill

	// Entries of other keys are written again if they share a leaf with a deleted one.
	neighbours := min(max(d.index-d.latest, 0), d.keys*filesize.Leaf)

	// Hashes are in no order, so each merge rewrites the history entries of the earlier merges:
	// half of them all, on average. The cost for each key thus grows with the merges, up to a cap
	// of one and a half leaves.
	scattered := d.hashed * min(merges*filesize.Entry*5/4, filesize.Leaf*3/2)
	// Each merge also writes the branches above its changes. The depth is that of a binary tree.
	depth := int64(bits.Len64(uint64(d.keys)))
	nodeBytes := max(filesize.Leaf, d.latest/max(d.keys, 1))
	paths := merges * depth * nodeBytes
	return d.latest + d.added + neighbours + scattered + paths
}
