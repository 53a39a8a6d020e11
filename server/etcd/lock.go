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
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/watch"
)

// errLockKeyLost ends a request whose key was deleted while it waited, normally because its lease
// has expired. The text is etcd's.
var errLockKeyLost = status.Error(codes.Unknown, "mutex: session is expired")

// defaultLockTTL is the TTL in seconds of the lease that a lock key gets if its client names none.
const defaultLockTTL = 60

// lockKey is an entry in the queue for a lock, or for the leadership in an election. As in etcd's
// package clientv3/concurrency, it is the key NAME/LEASE with the lease in hexadecimal, and the
// oldest key holds the lock.
//
// A request writes its key, and waits until all older keys of that name are deleted. If the request
// ended and left its key behind, that key would block the queue until its lease ends. So a request
// that fails or is cancelled withdraws its key: it deletes the key, unless another request with the
// same lease relies on it. The withdrawal must go on after the client's call has ended, and so runs
// in a detached call (see detach).
type lockKey struct {
	name, key []byte
	// createRevision is the key's position in the queue.
	createRevision int64
	lease          int64
	// requestID is a random id of the request that writes the key. It tells that request from
	// others with the same lease.
	requestID uint64
}

// stillExists returns the condition that the key has not been deleted.
func (lock lockKey) stillExists() []*pb.Compare {
	return []*pb.Compare{{
		Key:         lock.key,
		Target:      pb.Compare_CREATE,
		TargetUnion: &pb.Compare_CreateRevision{CreateRevision: lock.createRevision},
	}}
}

// oldestLockKey returns the request for the key that holds the lock of this name.
func oldestLockKey(name []byte) *pb.RangeRequest {
	return &pb.RangeRequest{
		// All keys with the prefix NAME/. The range ends at the character after the slash.
		Key: fmt.Appendf(nil, "%s/", name), RangeEnd: fmt.Appendf(nil, "%s%c", name, '/'+1),
		SortTarget: pb.RangeRequest_CREATE, SortOrder: pb.RangeRequest_ASCEND, Limit: 1,
	}
}

// lock serves etcd's Lock. A LockRequest has the same first fields as the CampaignRequest of an
// election, so readCampaign reads it too.
func (c *call) lock(request []byte) (encoded, error) {
	r, err := readCampaign(request)
	if err != nil {
		return nil, err
	}
	lock, revision, err := c.acquire(r)
	return c.responseWith(revision, etcdfield.LockResponseKey, lock.key), err
}

// unlock serves etcd's Unlock. The request's only field, read as name, is the lock key.
func (c *call) unlock(request []byte) (encoded, error) {
	r, err := readCampaign(request)
	if err != nil {
		return nil, err
	}
	result, err := c.transact(nil, deleteOp(r.name))
	return c.bareResponse(result.revision), err
}

// leaseOrNew returns lease, or grants one if it is 0.
func (c *call) leaseOrNew(lease int64) (_ int64, err error) {
	if lease == 0 {
		lease = newLeaseID()
		_, err = c.grant(lease, defaultLockTTL)
	}
	return lease, err
}

// acquire writes a lock key, and waits until it is the oldest. It returns the key, and a revision
// at which the key holds the lock. If the request fails in any way, acquire withdraws the key.
//
// A request that is repeated with the same lease finds its key there, and so keeps its position in
// the queue. It still writes the key again. That raises the key's version, from which withdraw can
// tell that several requests share the key.
func (c *call) acquire(r campaignRequest) (lock lockKey, revision int64, err error) {
	lock.lease, err = c.leaseOrNew(r.lease)
	if err != nil {
		return lock, 0, err
	}

	lock.name = r.name
	lock.key = fmt.Appendf(nil, "%s/%x", r.name, lock.lease)
	lock.requestID = rand.Uint64()

	// Write the key, and read both it and the current holder in the same transaction. The ClaimMark
	// tags the transaction with this request, so that withdrawUnknown can cancel it while it is
	// still on its way.
	detached, release := c.detach()
	defer release()
	result, err := detached.transactTagged(
		mvccwire.ClaimMark{Request: lock.requestID, Key: lock.key}.Append(nil),
		&pb.TxnRequest{
			Success: []*pb.RequestOp{
				putOp(lock.key, r.value, lock.lease),
				rangeOp(&pb.RangeRequest{Key: lock.key}),
				rangeOp(oldestLockKey(r.name)),
			},
		},
	)
	// The outcome of the write is unknown, so the key may exist without anybody waiting on it.
	if mayHaveCommitted(err) {
		c.abort(err) // answer the client now, before the withdrawal
		detached.withdrawUnknown(lock)
	}
	if err != nil {
		return lock, 0, err
	}

	// found has the results of the two reads: this request's key, and the oldest key.
	own, holder := result.found[0], result.found[1]
	lock.createRevision = own.CreateRevision
	revision = result.revision
	err = context.Cause(c.ctx)
	if err == nil && holder.CreateRevision != lock.createRevision {
		revision, err = c.awaitOldest(lock)
	}
	if err != nil {
		detached.withdraw(lock, own)
	}
	return lock, revision, lockError(err)
}

// detach returns a copy of c for the writes of a lock key, which must continue after the client has
// left. The copy ignores the client's context. It ends one election timeout after the keyspace is
// deleted or the server stops its work. The caller must call release.
func (c *call) detach() (_ *call, release func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(c.keyspace.ctx))
	detached := c.withContext(ctx)
	// Wait for a leader instead of failing, and do not queue behind the keyspace's other writes.
	detached.needsLeader, detached.needsSlot = false, false
	stop := context.AfterFunc(c.keyspace.ctx, func() {
		_ = syncutil.Sleep(ctx, c.server.cfg.ElectionTimeout)
		cancel()
	})
	return detached, func() {
		stop()
		cancel()
		detached.releaseResponse()
	}
}

// lockError returns the error for a request whose key may have been written. It turns "no leader"
// into a timeout, because "no leader" would promise the client that nothing was written. That
// promise might be false: the key cannot be withdrawn without a leader, and this node may stop
// before there is one.
func lockError(err error) error {
	if errors.Is(err, rpctypes.ErrGRPCNoLeader) {
		return rpctypes.ErrGRPCTimeoutDueToLeaderFail
	}
	return err
}

// awaitOldest waits until lock is the oldest key, and returns a revision at which it is. It watches
// only the next older key, so the release of a lock wakes only one waiter.
func (c *call) awaitOldest(lock lockKey) (int64, error) {
	// Turn the request around, so that it finds the newest of the keys that are older than lock.
	previous := oldestLockKey(lock.name)
	previous.SortOrder = pb.RangeRequest_DESCEND
	previous.MaxCreateRevision = lock.createRevision - 1
	for {
		result, err := c.transact(lock.stillExists(), rangeOp(previous))
		switch {
		case err != nil:
			return 0, err
		case !result.succeeded:
			return 0, errLockKeyLost
		case len(result.found) == 0:
			return result.revision, nil
		}
		deleted := func(e watch.Event) (bool, error) { return e.Deleted, nil }
		err = c.watchUntil(watch.Request{Key: result.found[0].Key, Start: result.revision + 1}, deleted)
		if err != nil {
			return 0, err
		}
	}
}
