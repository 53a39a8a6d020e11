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

// SameHistory reports whether the local replica of g and a snapshot of its source have the same
// records up to the revision last. Either may be compacted, so it compares only the records above
// the later compact revision, which it returns as after. The error is mvccwire.ErrCompacted if that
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

	// The temporary file is as large as that of an import, so it takes an import's slot.
	if err := n.tempFiles.imports.Acquire(ctx, 1); err != nil {
		return false, 0, err
	}
	defer n.tempFiles.imports.Release(1)

	share := n.Tenant(g).Share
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

// hashRecords hashes the records of a state whose revisions are in (after, last]. If the state is
// compacted beyond after, the compact revision takes the place of after. It returns the lower bound
// that it has used.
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
