package etcd

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/watch"
)

var errClaimLost = status.Error(codes.Unknown, "mutex: session is expired")

// claimTTL is the TTL in seconds of the lease that a claim gets if its client names none.
const claimTTL = 60

// claim is a place in the queue for a lock or a leadership. As in package clientv3/concurrency, it is the key NAME/LEASE with
// the lease in hexadecimal, and the oldest key holds the lock.
type claim struct {
	name, key []byte
	created   int64
	lease     int64
	// request distinguishes the request that makes the claim from others with the same lease.
	request uint64
}

// stillExists returns the condition that cl has not ended.
func (cl claim) stillExists() []*pb.Compare {
	return []*pb.Compare{{Key: cl.key, Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{CreateRevision: cl.created}}}
}

// oldestClaim returns the request for the claim that holds name.
func oldestClaim(name []byte) *pb.RangeRequest {
	return &pb.RangeRequest{
		Key: fmt.Appendf(nil, "%s/", name), RangeEnd: fmt.Appendf(nil, "%s%c", name, '/'+1),
		SortTarget: pb.RangeRequest_CREATE, SortOrder: pb.RangeRequest_ASCEND, Limit: 1,
	}
}

func (c *call) lock(request []byte) (encoded, error) {
	r, err := readCampaign(request)
	if err != nil {
		return nil, err
	}
	cl, revision, err := c.acquire(r)
	return c.responseWith(revision, etcdfield.LockResponseKey, cl.key), err
}

func (c *call) unlock(request []byte) (encoded, error) {
	r, err := readCampaign(request)
	if err != nil {
		return nil, err
	}
	done, err := c.transact(nil, deleteOp(r.name))
	return c.bareResponse(done.revision), err
}

// leaseOrNew returns lease, or grants one if it is 0.
func (c *call) leaseOrNew(lease int64) (_ int64, err error) {
	if lease == 0 {
		lease = newLeaseID()
		_, err = c.grant(lease, claimTTL)
	}
	return lease, err
}

// acquire makes a claim and returns a revision at which it holds. If the request fails in any way, the claim is withdrawn.
// A repeated request keeps its place but writes the key again, which withdraw relies on.
func (c *call) acquire(r campaignRequest) (cl claim, revision int64, err error) {
	if cl.lease, err = c.leaseOrNew(r.lease); err != nil {
		return cl, 0, err
	}
	cl.name, cl.key, cl.request = r.name, fmt.Appendf(nil, "%s/%x", r.name, cl.lease), rand.Uint64()
	detached, release := c.detach()
	defer release()
	made, err := detached.transactMarked(mvccwire.ClaimMark{Request: cl.request, Key: cl.key}.Append(nil), &pb.TxnRequest{
		Success: []*pb.RequestOp{putOp(cl.key, r.value, cl.lease), rangeOp(&pb.RangeRequest{Key: cl.key}), rangeOp(oldestClaim(r.name))},
	})
	if mayHaveLanded(err) {
		c.abort(err) // the client need not wait for the withdrawal
		detached.withdrawUnknown(cl)
	}
	if err != nil {
		return cl, 0, err
	}
	own, holder := made.found[0], made.found[1]
	cl.created, revision, err = own.CreateRevision, made.revision, context.Cause(c.ctx)
	if err == nil && holder.CreateRevision != cl.created {
		revision, err = c.awaitOldest(cl)
	}
	if err != nil {
		detached.withdraw(cl, own)
	}
	return cl, revision, claimOutcome(err)
}

// detach returns a call for the writes of a claim, which must continue when the client has left. They continue past the start of the
// server's Close by an election timeout.
func (c *call) detach() (_ *call, release func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(c.keyspace.ctx))
	detached := c.withContext(ctx)
	detached.needsLeader, detached.needsSlot = false, false
	stop := context.AfterFunc(c.keyspace.ctx, func() {
		_ = syncutil.Sleep(ctx, c.server.cfg.ElectionTimeout)
		cancel()
	})
	return detached, func() { stop(); cancel(); detached.dropAnswer() }
}

// claimOutcome returns the error for a request whose claim may have been made. "No leader" would promise that there is none, but
// without a leader it cannot be withdrawn, and this node may end before there is one.
func claimOutcome(err error) error {
	if errors.Is(err, rpctypes.ErrGRPCNoLeader) {
		return rpctypes.ErrGRPCTimeoutDueToLeaderFail
	}
	return err
}

// awaitOldest returns a revision at which cl is the oldest claim. It watches only the claim before cl, so a release wakes one waiter.
func (c *call) awaitOldest(cl claim) (int64, error) {
	previous := oldestClaim(cl.name)
	previous.SortOrder, previous.MaxCreateRevision = pb.RangeRequest_DESCEND, cl.created-1
	for {
		seen, err := c.transact(cl.stillExists(), rangeOp(previous))
		switch {
		case err != nil:
			return 0, err
		case !seen.succeeded:
			return 0, errClaimLost
		case len(seen.found) == 0:
			return seen.revision, nil
		}
		deleted := func(e watch.Event) (bool, error) { return e.Deleted, nil }
		if err := c.watchUntil(watch.Request{Key: seen.found[0].Key, Start: seen.revision + 1}, deleted); err != nil {
			return 0, err
		}
	}
}
