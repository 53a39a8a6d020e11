package keyspaces

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"io"
	"math"

	"flotilla"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
)

// SameHistory reports whether the local replica of g has the same history as its source, the etcd
// that it follows, up to the revision last. snapshot is an etcd snapshot of the source.
//
// It hashes the records of each side, where a record is one change of one key, and compares the
// hashes. Either side may be compacted, so only the records above the higher of the two compact
// revisions count. That revision is returned as after. The error is mvccwire.ErrCompacted if it
// leaves nothing to compare.
func (n *Node) SameHistory(
	ctx context.Context,
	g flotilla.GroupID,
	snapshot io.Reader,
	last int64,
) (same bool, after int64, _ error) {
	machine := n.store.Lookup(g)
	if machine == nil {
		return false, 0, notServing(g)
	}

	// The snapshot is stored in a temporary file to be read, as in an import. So it counts against
	// the limit on concurrent imports.
	if err := n.tempFiles.imports.Acquire(ctx, 1); err != nil {
		return false, 0, err
	}
	defer n.tempFiles.imports.Release(1)

	share := n.Tenant(g).Share
	// A producer writes a state in the keyspace's own format, so both sides are read in the same
	// way. The snapshot's size is not limited.
	source := n.etcdSnapshotProducer(share, snapshot, math.MaxInt64)
	theirs, after, err := hashRecords(ctx, source, machine.Summary().Compacted, last)
	if err != nil {
		return false, 0, fileError(err)
	}

	ours, ourAfter, err := hashRecords(ctx, replicaProducer(share, machine), after, last)
	// Either the replica was compacted further in the meantime, so that the hashes cover different
	// revisions, or no revision is left to compare.
	if err == nil && (ourAfter != after || after >= last) {
		err = mvccwire.ErrCompacted
	}
	return ours == theirs, max(after, 0), err
}

// hashRecords hashes the records that produce writes, as far as their revisions are in (after,
// last]. If the state's compact revision is higher than after, that revision is the lower bound
// instead. It returns the hash, and the lower bound that it has used.
func hashRecords(ctx context.Context, produce producer, after, last int64) (sum [sha256.Size]byte, _ int64, err error) {
	h := sha256.New()
	err = scanState(ctx, produce, func(saved *state.Reader) error {
		after = max(after, saved.Head().Compacted)
		var b []byte
		return saved.Visit(state.Visitor{Record: func(record state.Record) error {
			if record.Revision <= after || record.Revision > last {
				return nil
			}
			kv, _ := mvccwire.ReadKeyValue(record.KV) // the reader has checked it
			// Only the key of a deletion counts.
			if record.Deleted {
				kv = mvccwire.KeyValue{Key: kv.Key}
			}
			b = kv.Append(binary.BigEndian.AppendUint64(b[:0], uint64(record.Revision)))
			// Hash the revision, the record and their length. The length keeps records from running
			// into each other.
			_, err := h.Write(binary.BigEndian.AppendUint64(b, uint64(len(b))))
			return err
		}})
	})
	return [sha256.Size]byte(h.Sum(nil)), after, err
}
