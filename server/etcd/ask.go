package etcd

import (
	"cmp"
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla"
	"flotilla/internal/fair"
	"flotilla/internal/pause"
	"flotilla/mvcc/mvccwire"
)

// maxRetryPause is the longest that a request overlooks a new leader.
const maxRetryPause = 50 * time.Millisecond

// propose has the keyspace apply a command, at most once. Errors are gRPC statuses.
func (c *call) propose(op mvccwire.Op, message []byte) (mvccwire.Answer, error) {
	return answerOf(c.write(mvccwire.Request(op, message)))
}

// reply puts the header before an answer.
func (c *call) reply(answer mvccwire.Answer, err error) (encoded, error) {
	if err != nil {
		return nil, err
	}
	return encoded{c.appendHeader(make([]byte, 0, maxResponseHeader), answer.Revision), answer.Message}, nil
}

func answerOf(b []byte, err error) (answer mvccwire.Answer, _ error) {
	if err == nil {
		answer, err = mvccwire.ReadAnswer(b)
	}
	return answer, statusOf(err)
}

// write is the only way from a client into a keyspace's log.
func (c *call) write(command []byte) ([]byte, error) {
	switch {
	case c.readOnly:
		return nil, rpctypes.ErrGRPCPermissionDenied
	case len(command)-1 > c.server.cfg.Limits.RequestBytes:
		return nil, rpctypes.ErrGRPCRequestTooLarge
	}
	command = c.withCaller(command)
	began, timeout := time.Now(), c.server.cfg.requestTimeout()
	c.keyspace.traffic.proposing.Add(1)
	answer, err := persist(c, timeout, func(ctx context.Context) ([]byte, error) {
		if c.takesTurns {
			return c.proposeInTurn(ctx, command, began.Add(timeout))
		}
		return c.proposeNow(ctx, command)
	})
	c.keyspace.traffic.proposed(err)
	if wrote := c.server.cfg.Wrote; wrote != nil {
		wrote(began, err)
	}
	return answer, err
}

func (c *call) proposeNow(ctx context.Context, command []byte) ([]byte, error) {
	return c.holdingAnswer(ctx, func(ctx context.Context) ([]byte, error) {
		result, err := c.server.propose(ctx, c.keyspace.group, command)
		if err == nil {
			c.noteWritten(result.Value)
		}
		return result.Value, err
	})
}

// proposeInTurn proposes command within the keyspace's fair share and Limits.KeyspaceWrites. ctx bounds the wait for its turn.
// A proposal goes on after its client has given up, so under that limit it keeps the turn until its outcome, its deadline or the
// end of the connection.
func (c *call) proposeInTurn(ctx context.Context, command []byte, deadline time.Time) ([]byte, error) {
	lane, weight := &c.keyspace.tenant.Share.Writes, fair.Weight(len(command))
	if lane.Enter(ctx, weight) != nil {
		return nil, c.waitedTooLong()
	}
	defer lane.Leave(weight)
	if writes := c.keyspace.writes; writes != nil {
		if writes.Acquire(ctx, 1) != nil {
			return nil, c.waitedTooLong()
		}
		defer writes.Release(1)
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(c.conn.life, deadline)
		defer cancel()
	}
	return c.proposeNow(ctx, command)
}

// waitedTooLong is the error of a request whose turn has not come.
func (c *call) waitedTooLong() error {
	return cmp.Or(c.ctx.Err(), rpctypes.ErrGRPCRequestTooManyRequests)
}

// read runs a short query, with extra time beyond that of a request. If stale is set, the state may be old.
func (c *call) read(query []byte, stale bool, extra time.Duration) ([]byte, error) {
	lane := &c.keyspace.tenant.Share.Reads
	if stale { // these need no leader, so they must not wait behind reads that do
		lane = &c.keyspace.tenant.Share.StaleReads
	}
	return c.query(lane, query, stale, extra)
}

// query is read in a given lane.
func (c *call) query(lane *fair.Lane, bare []byte, stale bool, extra time.Duration) ([]byte, error) {
	query := c.withCaller(bare)
	ask := func(ctx context.Context) ([]byte, error) { return c.readLatest(ctx, query) }
	if stale {
		ask = func(ctx context.Context) ([]byte, error) { return c.readSerializable(ctx, query) }
	}
	if stale && c.needsLeader {
		if err := c.server.checkLeader(c.ctx, c.keyspace); err != nil {
			return nil, err
		}
	}
	answer, err := persist(c, c.server.cfg.requestTimeout()+extra, func(ctx context.Context) ([]byte, error) {
		weight := fair.Weight(len(query))
		if lane.Enter(ctx, weight) != nil {
			return nil, c.waitedTooLong()
		}
		defer lane.Leave(weight)
		return c.holdingAnswer(ctx, ask)
	})
	if stale && err == nil && c.loginIsUnknown(answer) { // the replica may be older than the login, so the leader decides
		if lane == &c.keyspace.tenant.Share.StaleReads {
			return c.read(bare, false, extra)
		}
		return c.query(lane, bare, false, extra)
	}
	return answer, readError(err)
}

// persist calls ask within timeout. It repeats the call for a while after failures that rule out an effect.
func persist[T any](c *call, timeout time.Duration, ask func(context.Context) (T, error)) (T, error) {
	ctx, began := c.ctx, time.Now()
	if deadline, ok := ctx.Deadline(); ok && deadline.Sub(began) <= timeout {
		timeout = deadline.Sub(began)
	} else {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, began.Add(timeout))
		defer cancel()
	}
	patience := min(timeout, c.server.cfg.requestTimeout()) * 9 / 10 // a refusal after the deadline is an unknown outcome to the client
	if c.needsLeader {
		patience = min(patience, c.server.cfg.leaderWait())
	}
	for delay := time.Millisecond; ; delay = min(2*delay, maxRetryPause) {
		out, err := ask(ctx)
		if e, ok := errors.AsType[*flotilla.Error](err); !ok || e.Ambiguous() || !e.Retryable() {
			return out, err
		}
		if time.Since(began)+delay > patience || c.server.life.Err() != nil || c.stranded() || pause.For(ctx, delay) != nil {
			return out, err
		}
	}
}
