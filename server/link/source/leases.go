package source

import (
	"context"
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// Lease is a lease of the source. Granted is its full time to live, and Remaining is what is left
// of that, both in seconds. If Granted is 0, the lease does not exist.
type Lease struct{ ID, Granted, Remaining int64 }

// Leases returns the ids of all leases in rising order. A member (one server of the source) lists
// them from its own state, which may be stale. So Leases first makes a linearizable read at the
// same member, and returns the revision of that read. The list is at least as new as that revision.
func (c *Client) Leases(ctx context.Context) (ids []int64, revision int64, err error) {
	var list pb.LeaseLeasesResponse
	// do calls the function with a session at one member, and again at another if that member
	// fails. The list may be long, so it gets the longer transferTimeout.
	err = c.do(ctx, func(s *session) (err error) {
		revision, err = s.revision(ctx)
		if err != nil {
			return err
		}
		return s.withTimeout(transferTimeout).call(
			ctx, pb.Lease_LeaseLeases_FullMethodName, &pb.LeaseLeasesRequest{}, &list,
		)
	})
	if err != nil {
		return nil, 0, err
	}
	for _, l := range list.Leases {
		ids = append(ids, l.ID)
	}
	slices.Sort(ids)
	return ids, revision, nil
}

// TimeToLive returns the present state of each lease, in the order of ids.
func (c *Client) TimeToLive(ctx context.Context, ids ...int64) ([]Lease, error) {
	leases := make([]Lease, len(ids))
	return leases, inParallel(ctx, len(ids), func(ctx context.Context, i int) error {
		var r pb.LeaseTimeToLiveResponse
		err := c.do(ctx, func(s *session) error {
			return s.call(ctx, pb.Lease_LeaseTimeToLive_FullMethodName, &pb.LeaseTimeToLiveRequest{ID: ids[i]}, &r)
		})
		leases[i] = Lease{ID: ids[i], Granted: r.GrantedTTL, Remaining: r.TTL}
		if errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
			return nil
		}
		return err
	})
}

// Renew renews the leases, and returns their new TTLs in the order of ids. The TTL is 0 for a lease
// that is gone. etcd serves the keep-alives of one stream one after the other, so Renew spreads
// many leases over several streams.
func (c *Client) Renew(ctx context.Context, ids ...int64) (ttls []int64, err error) {
	ttls = make([]int64, len(ids))
	batches := slices.Collect(slices.Chunk(ids, renewalsPerStream))
	return ttls, inParallel(ctx, len(batches), func(ctx context.Context, i int) error {
		return c.do(ctx, func(s *session) error {
			return s.renew(ctx, batches[i], ttls[i*renewalsPerStream:])
		})
	})
}

// renew renews the leases ids on one stream to one member, and puts their TTLs into ttls. It first
// confirms with a read that the member works. A bad member is thus found by a request that can
// safely be repeated at another member.
func (s *session) renew(ctx context.Context, ids, ttls []int64) error {
	if err := s.confirm(ctx); err != nil {
		return err
	}
	requests := make([]any, len(ids))
	for i, id := range ids {
		requests[i] = &pb.LeaseKeepAliveRequest{ID: id}
	}

	st, err := s.open(
		ctx,
		pb.Lease_LeaseKeepAlive_FullMethodName,
		grpc.StreamDesc{ClientStreams: true, ServerStreams: true},
		requests...,
	)
	if err != nil {
		return err
	}
	defer st.close()

	_ = st.grpc.CloseSend() // CloseSend always returns nil
	var r pb.LeaseKeepAliveResponse
	for i, id := range ids {
		if err := st.expect(&r, s.timeout); err != nil {
			return err
		}
		if r.ID != id {
			return s.member.errorf(Failed, "it has renewed lease %x instead of %x", r.ID, id)
		}
		ttls[i] = max(r.TTL, 0)
	}
	// Read the end of the stream, because etcd's metrics count a cancelled stream as a failed
	// request.
	_ = st.receive(&r, s.timeout)
	return nil
}
