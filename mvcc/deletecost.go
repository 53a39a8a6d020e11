package mvcc

import (
	"context"
	"math/bits"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/filesize"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/ownfield"
)

// DeleteCost estimates by how many bytes, at most, the keyspace's file would grow if command were
// applied now. It counts only the keys that command deletes by a range or by ending a lease. It
// stops counting once the estimate exceeds limit.
//
// Deleting takes disk space, because the file is append-only and keeps the history: each deleted
// key gets a new record, and the changed nodes of the file's tree are written again. So a short
// command that deletes a large range can fill the disk. A committed command must be applied, so the
// caller uses the estimate to keep such a command out of the log.
//
// DeleteCost finds the ranges or the lease in the command (deleteTargets), walks through their keys
// in the current state d, and adds each key to a tally (deletions).
func (m *Machine) DeleteCost(ctx context.Context, command []byte, limit int64) (cost int64, err error) {
	tally := deletions{indexBytes: m.Footprint().Index, spillBytes: overfullShare * m.store.options.FlushBytes}
	err = m.read(func(d *draft) error {
		// Once makes the reads bypass the cache, since these keys are read only once.
		d.data.Once = true
		// count adds a key to the tally, and reports whether to go on. leased says that the key is
		// attached to a lease.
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

// deleteTargets returns the key ranges (spans) that a command may delete, or the id of the lease
// that it may end. The id is 0 if there is no such lease.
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
		n, _ := parseNumbers(message) // a malformed command deletes nothing: the machine refuses it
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

// deletions adds up the bytes that deleting keys writes to the file. A record holds one change of a
// key. The index is all tables that lead from keys to their records: that of the latest versions,
// and that of the history.
type deletions struct {
	// indexBytes is the size of the file's index. A large delete collects its changes in memory,
	// and merges them into the file each time that they reach spillBytes (largebatch.go).
	indexBytes, spillBytes int64

	// keys counts the deleted keys. hashedKeys counts those that are so long that their history is
	// stored under a hash of the key.
	keys, hashedKeys int64
	latestBytes      int64 // bytes of the keys' entries in the index
	addedBytes       int64 // bytes of the keys' new records and history entries
	memoryBytes      int64 // bytes of the changes in memory, before they are merged into the file
}

// add counts the deletion of key. leased says that the key is attached to a lease.
func (d *deletions) add(key []byte, leased bool) {
	// layerOverhead is the estimated memory for one deletion, apart from the bytes of its key.
	const layerOverhead = 256
	d.keys++
	d.hashedKeys += boolToInt(len(key) > maxHistoryKey)
	d.latestBytes += filesize.OfKey(key)
	d.addedBytes += int64(len(key)) + filesize.Entry + filesize.OfHistory(key)
	// In memory, the key is in the deletion's record and in the index, and a third time if it is
	// attached to a lease.
	d.memoryBytes += (2+boolToInt(leased))*int64(len(key)) + layerOverhead
}

// cost returns the estimate in bytes. filesize.Entry and filesize.Leaf are the sizes of an entry
// and of a leaf of the file's tree. The tree is copy-on-write: changing one entry writes its whole
// leaf again, and the branches above that leaf.
func (d *deletions) cost() int64 {
	merges := d.memoryBytes / d.spillBytes

	// Entries of other keys are written again if they share a leaf with a deleted key. That is at
	// most one leaf for each deleted key, and at most the rest of the index.
	neighbours := min(max(d.indexBytes-d.latestBytes, 0), d.keys*filesize.Leaf)

	// History entries under a hash are scattered over their table. So each merge writes again the
	// leaves with the entries of the earlier merges, which on average are half of all such entries.
	// One entry takes 2*filesize.Entry bytes, so each merge costs about filesize.Entry for each
	// key. The estimate adds a quarter to that, and caps the sum for a key at one and a
	// half leaves.
	scattered := d.hashedKeys * min(merges*filesize.Entry*5/4, filesize.Leaf*3/2)
	// Each merge also writes the branches on the path from the root to its changes. To be safe,
	// assume that the tree is as deep as a binary tree.
	depth := int64(bits.Len64(uint64(d.keys)))
	nodeBytes := max(filesize.Leaf, d.latestBytes/max(d.keys, 1))
	paths := merges * depth * nodeBytes
	return d.latestBytes + d.addedBytes + neighbours + scattered + paths
}
