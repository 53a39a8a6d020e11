package link

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/mvccwire"
	"flotilla/server/link/source"
)

// compareHashes compares the hashes (etcd's HashKV) of the histories of a keyspace and of the
// source that it follows. It returns the difference, or nil. The keyspace is called the copy.
// "ours" refers to it, and "theirs" to the source. c.r is the runner, which does the link's work at
// the keyspace's leader. c.result is the report of the whole comparison, and c.result.Revision the
// revision at which that compares.
//
// A hash covers the history from the compact revision on, so two hashes can match only if both
// sides are compacted at the same revision. If the copy still follows its source (c.following), it
// is therefore first compacted as far as the source is. The source may be compacted again at any
// moment. A step that notices this returns errRaced, and confirmedWithRetry then runs the
// comparison again. confirmedWithRetry also reports a difference only if it shows twice.
func (c *comparer) compareHashes(ctx context.Context) (*Difference, error) {
	revision := c.result.Revision
	return c.confirmedWithRetry(ctx, "hashes", func(ctx context.Context) (_ *Difference, err error) {
		if c.following {
			if err := c.r.reconcileCompaction(ctx); err != nil {
				return nil, err
			}
		}
		// If the copy is now compacted at or after revision, no history is left to hash there. Move
		// on to the latest revision that both sides have.
		if revision <= c.r.machine.Summary().Compacted {
			revision, err = c.catchUp(ctx)
			if err != nil {
				return nil, err
			}
		}
		return c.compareHashesAt(ctx, revision)
	})
}

// compareHashesAt compares the hashes of the histories up to revision. Computing a hash holds up
// the member of the source that does it. So the copy's hash is computed first, and the source is
// asked only if the two can be compared. If they cannot, that is no difference, and only a note in
// the report says so.
func (c *comparer) compareHashesAt(ctx context.Context, revision int64) (*Difference, error) {
	c.result.Hashed = false
	var ours pb.HashKVResponse
	if err := c.r.callCopy(ctx, mvccwire.OpHashKV, &pb.HashKVRequest{Revision: revision}, &ours); err != nil {
		return nil, err
	}
	if reason, err := c.whyNotComparable(ctx, revision, max(ours.CompactRevision, 0)); err != nil {
		return nil, err
	} else if reason != "" {
		c.notef("the history was not hashed, because %s", reason)
		return nil, nil
	}

	theirs, err := c.r.source.HashKV(ctx, revision)
	switch {
	case err != nil:
		return nil, err
	case !sameCompaction(theirs.Compacted, ours.CompactRevision):
		return nil, errRaced
	case theirs.Hash != ours.Hash:
		if same, err := c.compareWithSnapshot(ctx, revision); same || err != nil {
			return nil, err
		}
		return &Difference{
			Kind: "hash",
			Detail: fmt.Sprintf("the keys are equal, but the history up to revision %d has the hash %d in the keyspace, and %d at %s",
				revision, ours.Hash, theirs.Hash, theirs.Member),
		}, nil
	}

	c.result.Hashed, c.result.Hash = true, ours.Hash
	if revision != c.result.Revision {
		c.notef("the source was compacted meanwhile, so the hash is for revision %d", revision)
	}
	if theirs.Leader && len(c.r.dialed.Endpoints) > 1 {
		c.notef("no follower of the source answered, so its leader %s computed the hash", theirs.Member)
	}
	return nil, nil
}

// compareWithSnapshot compares the two histories record by record, after their hashes have
// differed. The histories may be equal nonetheless, because etcd also hashes records that no client
// can read. For example, restoring an etcd with --bump-revision leaves such a record permanently.
func (c *comparer) compareWithSnapshot(ctx context.Context, revision int64) (same bool, _ error) {
	// The source's records are read from a snapshot of it. This semaphore limits how many snapshots
	// the node fetches at a time.
	if err := c.r.m.snapshots.Acquire(ctx, 1); err != nil {
		return false, err
	}
	defer c.r.m.snapshots.Release(1)

	// SameHistory sets after. It has compared the revisions from after+1 to revision.
	var after int64
	err := c.withSource(ctx, func(ctx context.Context, member *source.Client) error {
		snapshot, err := member.Snapshot(ctx)
		if err != nil {
			return err
		}
		defer snapshot.Close()
		same, after, err = c.r.m.node.SameHistory(ctx, c.r.id, snapshot, revision)
		return err
	})
	if err != nil {
		return false, err
	}
	if same {
		c.notef("the source's hash differs, as it always does after a restore with --bump-revision; "+
			"a snapshot shows that the revisions %d to %d are equal", after+1, revision)
	}
	return same, nil
}

// whyNotComparable returns the reason why even equal histories could have different hashes at
// revision, or "" if there is none. compacted is the copy's compact revision.
func (c *comparer) whyNotComparable(ctx context.Context, revision, compacted int64) (string, error) {
	// Read the copy's first key, only to learn whether it has any key at revision.
	var first pb.RangeResponse
	request := &pb.RangeRequest{
		Key:      []byte{0},
		RangeEnd: []byte{0},
		Limit:    1,
		KeysOnly: true,
		Revision: revision,
	}
	if err := c.r.callCopy(ctx, mvccwire.OpRangeChunk, request, &first); err != nil {
		return "", err
	}

	switch theirs, err := c.r.source.CompactRevision(ctx); {
	case err != nil:
		return "", err
	case c.following && theirs > compacted:
		return "", errRaced
	case !sameCompaction(theirs, compacted):
		return fmt.Sprintf("the keyspace is compacted at revision %d, and the source at %d", compacted, theirs), nil
	case revision == compacted:
		// At the compact revision etcd 3.4 refuses to hash, and later versions answer with a hash
		// from before the compaction.
		return "there is none: both sides are compacted at this revision", nil
	case len(first.Kvs) == 0 && compacted > 0:
		return "no key exists, and etcd's hash then depends on how far its compaction has come", nil
	}
	return "", nil
}

// sameCompaction reports whether two compact revisions are equivalent. A compaction at revision 1
// removes nothing, and so is the same as none (0 or less).
func sameCompaction(a, b int64) bool { return max(a, 1) == max(b, 1) }
