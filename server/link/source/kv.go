package source

import (
	"context"
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// firstKey is the smallest key. As the end of a range, it means that the range has no upper bound.
const firstKey = "\x00"

// Revision returns the current revision of the source, with a linearizable read. It also works
// while the source is fenced, that is, while an alarm stops its writes.
//
// Each method of Client in this file passes a function to doValue. doValue calls that function with
// a session, which is one attempt at one member. If the member fails, doValue tries the next
// member.
func (c *Client) Revision(ctx context.Context) (int64, error) {
	return doValue(ctx, c, (*session).revision)
}

// revision is one attempt of Client.Revision.
func (s *session) revision(ctx context.Context) (int64, error) { return s.readAt(ctx, 0) }

// readAt makes the cheapest linearizable read at a revision, where 0 means the latest. It returns
// the source's current revision.
func (s *session) readAt(ctx context.Context, revision int64) (int64, error) {
	var r pb.RangeResponse
	err := s.call(
		ctx,
		pb.KV_Range_FullMethodName,
		&pb.RangeRequest{Key: []byte(firstKey), CountOnly: true, Revision: revision},
		&r,
	)
	if err != nil {
		return 0, err
	}
	return r.Header.GetRevision(), nil
}

// CompactRevision returns the revision of the source's last compaction, or 0 if it has its whole
// history.
func (c *Client) CompactRevision(ctx context.Context) (int64, error) {
	return doValue(ctx, c, (*session).compactRevision)
}

// compactRevision finds out the compact revision, although etcd has no call that simply returns it.
// A member refuses a watch that starts at a compacted revision, and the refusal names the compact
// revision. So compactRevision opens a watch at revision 1.
//
// That watch is costly. If it is accepted, the member loads its whole history, and even a refusal
// takes etcd's write lock. So compactRevision first reads at the last compact revision that it
// knows. If that read succeeds, there has been no further compaction, and no watch is needed.
func (s *session) compactRevision(ctx context.Context) (int64, error) {
	known := s.conn.compacted.Load()
	if _, err := s.readAt(ctx, max(known, 1)); KindOf(err) != Compacted {
		return known, err
	}

	st, err := s.openWatch(ctx, &pb.WatchCreateRequest{Key: []byte(firstKey), StartRevision: 1})
	if err == nil {
		defer st.close()
	}

	// Read until the member cancels the watch. That error has the compact revision.
	for err == nil {
		err = st.expectWatching()
	}
	if e, ok := errors.AsType[*Error](err); ok && e.Compacted > 0 {
		// Cache the result only for etcd, whose compact revision never falls. At flotilla, a
		// restore can replace the keyspace's history while the connection stays open.
		if !s.conn.isFlotilla {
			s.conn.compacted.Store(e.Compacted)
		}
		return e.Compacted, nil
	}
	return 0, err
}

// Range sends etcd's Range request to the source. The caller must limit the size of the answer, and
// account for its memory.
func (c *Client) Range(ctx context.Context, request *pb.RangeRequest) (*pb.RangeResponse, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) (*pb.RangeResponse, error) {
		if len(request.RangeEnd) > 0 {
			// A read of several keys may have a large answer, so it gets a longer timeout.
			s = s.withTimeout(transferTimeout)
		}
		var r pb.RangeResponse
		if err := s.call(ctx, pb.KV_Range_FullMethodName, request, &r); err != nil {
			return nil, err
		}
		return &r, nil
	})
}

// Hash is a member's checksum of its history.
type Hash struct {
	Hash uint32
	// Compacted is the revision at which that history begins, or 0. Two hashes can be compared only
	// if their Compacted is equal.
	Compacted int64
	// Member is the URL of the member, and Leader says whether it led its cluster.
	Member string
	Leader bool
}

// HashKV asks one member for the hash of its history up to revision. A member of etcd applies no
// writes while it hashes. To disturb the source little, the leader is asked only if no follower
// answers, and a failed request is not repeated at another member.
func (c *Client) HashKV(ctx context.Context, revision int64) (Hash, error) {
	return doValue(ctx, c.idlestFollower(ctx), func(s *session, ctx context.Context) (Hash, error) {
		leads, err := s.leads(ctx)
		if err != nil {
			return Hash{}, err
		}
		var r pb.HashKVResponse
		err = s.withTimeout(scanTimeout).call(
			ctx, pb.Maintenance_HashKV_FullMethodName, &pb.HashKVRequest{Revision: revision}, &r,
		)
		// Keep doValue from trying another member. A member that has refused the credentials has
		// not begun to hash, so another attempt is harmless then.
		s.mustNotRepeat = KindOf(err) != Credentials
		return Hash{
			Hash:      r.Hash,
			Compacted: max(r.CompactRevision, 0),
			Member:    s.member.url.String(),
			Leader:    leads,
		}, err
	})
}

// idlestFollower returns a client that calls only one follower of the source. If no follower
// answers, it returns c.
//
// c.Members returns a client for each member, called a view. The preferred member is the one to
// which c sends its requests first, including the writes that are forwarded to the source. It is
// probably the busiest, so it is tried last.
func (c *Client) idlestFollower(ctx context.Context) *Client {
	views := c.Members()
	next := (int(c.cluster.preferred.Load()) + 1) % len(views)
	for _, view := range slices.Concat(views[next:], views[:next]) {
		if leads, err := doValue(ctx, view, (*session).leads); err == nil && !leads {
			return view
		}
	}
	return c
}

// leads waits until the member has caught up, by a linearizable read, and reports whether it is
// the leader.
func (s *session) leads(ctx context.Context) (bool, error) {
	if _, err := s.revision(ctx); err != nil {
		return false, err
	}
	status, err := s.status(ctx)
	return status.Leader == status.Header.GetMemberId(), err
}
