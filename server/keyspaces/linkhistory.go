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

// SameHistory compares the records of the local replica of g with those in a snapshot of its
// source, up to the revision last. It returns the compact revision after which both have them. The
// error is mvccwire.ErrCompacted if there are none.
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

	// the temporary file is as large as that of an import
	if err := n.tempFiles.imports.Acquire(ctx, 1); err != nil {
		return false, 0, err
	}
	defer n.tempFiles.imports.Release(1)

	share := n.Tenant(g).Share
	theirs, after, err := hashRecords(
		ctx,
		n.etcdSnapshotProducer(share, snapshot, math.MaxInt64),
		machine.Summary().Compacted,
		last,
	)
	if err != nil {
		return false, 0, fileError(err)
	}

	ours, ourAfter, err := hashRecords(ctx, replicaProducer(share, machine), after, last)
	if err == nil && (ourAfter != after || after >= last) {
		err = mvccwire.ErrCompacted
	}
	return ours == theirs, max(after, 0), err
}

// hashRecords hashes the records of a state up to the revision last. It begins after the revision
// after or after the state's compaction, whichever is later, and returns that.
func hashRecords(ctx context.Context, produce producer, after, last int64) (sum [sha256.Size]byte, _ int64, err error) {
	h := sha256.New()
	err = scanState(ctx, produce, func(saved *state.Reader) error {
		after = max(after, saved.Head().Compacted)
		var b []byte
		return saved.Visit(state.Visitor{Record: func(c state.Record) error {
			if c.Revision <= after || c.Revision > last {
				return nil
			}
			kv, _ := mvccwire.ReadKeyValue(c.KV) // the reader has checked it
			if c.Deleted {
				kv = mvccwire.KeyValue{Key: kv.Key}
			}
			b = kv.Append(binary.BigEndian.AppendUint64(b[:0], uint64(c.Revision)))
			_, err := h.Write(binary.BigEndian.AppendUint64(b, uint64(len(b))))
			return err
		}})
	})
	return [sha256.Size]byte(h.Sum(nil)), after, err
}
