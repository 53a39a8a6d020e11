package etcd

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/syncutil"
)

// This file cleans up after a Lock or Campaign request that has failed. Such a request writes the
// lock key NAME/LEASE, and the oldest key under NAME holds the lock. If a failed request left its
// key, that key would block all others until its lease ends.
//
// But the key cannot simply be deleted. All requests with one lease share one key, and they reach
// the log in any order. Another of them may have won the lock with that key, and deleting it would
// let two clients hold the lock.
//
// So each request tags its write with a random number (mvccwire.ClaimMark). A failed request puts
// the same number into the log again, to say that it is cancelled. The replicas thereby know which
// requests have written a key, and whether all of them are cancelled (ClaimAbandoned). In doubt the
// key stays, and ends with its lease.

// mayHaveCommitted reports whether a write that has failed with err may take effect all the same.
func mayHaveCommitted(err error) bool {
	return errors.Is(err, rpctypes.ErrGRPCTimeout) || errors.Is(err, statusOf(mvccwire.ErrAnswerDropped))
}

// unchangedSince returns the condition that key was last written at revision.
func unchangedSince(key []byte, revision int64) []*pb.Compare {
	return []*pb.Compare{{
		Key:         key,
		Target:      pb.Compare_MOD,
		TargetUnion: &pb.Compare_ModRevision{ModRevision: revision},
	}}
}

// withdraw deletes the lock key that a failed request is known to have written. written is the key
// as that write left it. The key must stay in two cases:
//   - A later request has written the key again.
//   - An earlier request has written the key too, and no key of the lock is older. That request may
//     then hold the lock.
//
// In those cases the key is deleted only if the other requests were cancelled as well.
func (c *call) withdraw(lock lockKey, written *mvccpb.KeyValue) {
	op := deleteOp(lock.key)
	if written.Version > 1 {
		// An earlier request has written the key too.
		op = unlessHolder(lock, op)
	}
	_ = c.cancelLockRequest(lock, written.ModRevision, op) // there is no caller left to report to
}

// unlessHolder returns a transaction that runs op only if lock is not the oldest key of its name.
//
// The comparison covers all keys of the lock. For example, if this key was created at revision 10,
// it asks whether all were created after revision 9. If so, this key is the oldest, and holds the
// lock. So op goes in the transaction's Failure branch.
func unlessHolder(lock lockKey, op *pb.RequestOp) *pb.RequestOp {
	all := oldestLockKey(lock.name)
	isOldest := &pb.Compare{
		Key:         all.Key,
		RangeEnd:    all.RangeEnd,
		Target:      pb.Compare_CREATE,
		Result:      pb.Compare_GREATER,
		TargetUnion: &pb.Compare_CreateRevision{CreateRevision: lock.createRevision - 1},
	}
	return &pb.RequestOp{
		Request: &pb.RequestOp_RequestTxn{
			RequestTxn: &pb.TxnRequest{Compare: []*pb.Compare{isOldest}, Failure: []*pb.RequestOp{op}},
		},
	}
}

// withdrawUnknown cleans up after a request whose write may or may not commit, for example after a
// timeout. It deletes the lock key if the write does commit.
//
// Once the log says that the request is cancelled, no leader admits its write. But a write that was
// admitted just before may still follow in the log. So the key is checked repeatedly, until the
// request timeout has passed.
func (c *call) withdrawUnknown(lock lockKey) {
	// No key has this revision, so the delete below never runs. It is there to make the transaction
	// a write, which goes through the log. cancelLockRequest itself deletes an abandoned key.
	const never = -1
	var waited time.Duration
	for delay := maxRetryBackoff; ; delay *= 2 {
		if err := c.cancelLockRequest(lock, never, deleteOp(lock.key)); err != nil {
			return
		}
		// The delays double, so once half of the timeout has passed, the next would exceed it.
		if waited > c.server.cfg.requestTimeout()/2 {
			return
		}
		if err := syncutil.Sleep(c.keyspace.ctx, delay); err != nil {
			return
		}
		waited += delay
	}
}

// cancelLockRequest commits a transaction that marks the request lock.requestID as cancelled. The
// transaction also runs op, if the key was last written at revision. If the key still exists
// afterwards and all requests that wrote it are cancelled, a second transaction deletes it.
func (c *call) cancelLockRequest(lock lockKey, revision int64, op *pb.RequestOp) error {
	readKey := rangeOp(&pb.RangeRequest{Key: lock.key, KeysOnly: true})
	// A ClaimMark without a Key says that the request is cancelled.
	result, err := c.retryUntilAnswered(mvccwire.ClaimMark{Request: lock.requestID}.Append(nil), &pb.TxnRequest{
		Compare: unchangedSince(lock.key, revision),
		Success: []*pb.RequestOp{op, readKey},
		Failure: []*pb.RequestOp{readKey},
	})
	if err != nil || len(result.found) == 0 {
		return err
	}

	// The key still exists. Delete it if all requests that have written it are cancelled, unless it
	// has been written again by then.
	kv := result.found[0]
	ctx, cancel := context.WithTimeout(c.ctx, c.server.cfg.ElectionTimeout)
	defer cancel()
	seen := mvccwire.KeyValue{
		Key:            kv.Key,
		CreateRevision: kv.CreateRevision,
		ModRevision:    kv.ModRevision,
		Version:        kv.Version,
	}
	if c.server.node.ClaimAbandoned(ctx, c.keyspace.id, seen) {
		_, err = c.retryUntilAnswered(nil, &pb.TxnRequest{
			Compare: unchangedSince(lock.key, kv.ModRevision),
			Success: []*pb.RequestOp{deleteOp(lock.key)},
		})
	}
	return err
}

// retryUntilAnswered repeats a transaction until the keyspace has answered it or c.ctx ends. tag is
// an encoded ClaimMark, or nil. While etcd's alarm CORRUPT is raised, the keyspace refuses the
// transaction. That does not count as an answer, because the alarm may be cleared later.
func (c *call) retryUntilAnswered(tag []byte, t *pb.TxnRequest) (txnResult, error) {
	for {
		out, err := c.transactTagged(tag, t)
		delay := maxRetryBackoff
		if errors.Is(err, statusOf(mvccwire.ErrCorrupt)) {
			delay = c.server.cfg.ElectionTimeout
		} else if !IsTransient(err) {
			return out, err
		}
		if syncutil.Sleep(c.ctx, delay) != nil {
			return out, err
		}
	}
}
