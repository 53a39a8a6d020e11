package keyspaces

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"io"
	"math"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
)

// SameHistory reports whether the local replica of g has the same history as its source, up to the
// revision last. snapshot is an etcd snapshot of the source.
//
// It hashes the records of each side, where a record is one change of one key, and compares the
// hashes. Either side may have compacted its old records, so only those above the higher of the two
// compact revisions are compared. That revision is returned as after. If no revision is left
// between after and last, the error is mvccwire.ErrCompacted.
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

	// The work is charged to the keyspace's share of the CPUs.
	share := n.Tenant(g).Share
	// A producer is a function that writes a keyspace's state in the format of package state. There
	// is one for an etcd snapshot and one for a replica, so hashRecords can read both sides in the
	// same way. MaxInt64 means that the snapshot's size is not limited.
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

// hashRecords hashes the records of the state that produce writes, but only those with a revision
// in (after, last]. If the state's compact revision is higher than after, that revision is the
// lower bound instead. It returns the hash, and the lower bound that it has used.
func hashRecords(ctx context.Context, produce producer, after, last int64) (sum [sha256.Size]byte, _ int64, err error) {
	h := sha256.New()
	err = scanState(ctx, produce, func(saved *state.Reader) error {
		after = max(after, saved.Head().Compacted)
		var b []byte
		return saved.Visit(state.Visitor{Record: func(record state.Record) error {
			if record.Revision <= after || record.Revision > last {
				return nil
			}
			kv, _ := mvccwire.ReadKeyValue(record.KV) // saved.Visit has validated it
			// Of a deletion, hash only the key.
			if record.Deleted {
				kv = mvccwire.KeyValue{Key: kv.Key}
			}
			b = kv.Append(binary.BigEndian.AppendUint64(b[:0], uint64(record.Revision)))
			// Hash the revision, the key-value pair and their length. The length makes the
			// boundaries between records unambiguous.
			_, err := h.Write(binary.BigEndian.AppendUint64(b, uint64(len(b))))
			return err
		}})
	})
	return [sha256.Size]byte(h.Sum(nil)), after, err
}
