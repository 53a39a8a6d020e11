package etcd

import (
	"cmp"
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla"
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
	began, timeout := time.Now(), c.server.cfg.requestTimeout()
	answer, err := persist(c, timeout, func(ctx context.Context) ([]byte, error) {
		if c.takesTurns {
			return c.proposeInTurn(ctx, command, began.Add(timeout))
		}
		result, err := c.server.node.Propose(ctx, c.keyspace.group, command)
		return result.Value, err
	})
	if wrote := c.server.cfg.Wrote; wrote != nil {
		wrote(began, err)
	}
	return answer, err
}

// proposeInTurn proposes command within Limits.KeyspaceWrites. ctx bounds only the wait for its turn. A proposal goes on after its
// client has given up, so it keeps the turn until its outcome, its deadline or the end of the connection.
func (c *call) proposeInTurn(ctx context.Context, command []byte, deadline time.Time) ([]byte, error) {
	if c.keyspace.writes.Acquire(ctx, 1) != nil {
		return nil, cmp.Or(c.ctx.Err(), rpctypes.ErrGRPCRequestTooManyRequests)
	}
	defer c.keyspace.writes.Release(1)
	ctx, cancel := context.WithDeadline(c.conn.life, deadline)
	defer cancel()
	result, err := c.server.node.Propose(ctx, c.keyspace.group, command)
	return result.Value, err
}

// read runs a query, with extra time beyond that of a request. If stale is set, the state may be old.
func (c *call) read(query []byte, stale bool, extra time.Duration) ([]byte, error) {
	if stale && c.needsLeader {
		if err := c.server.checkLeader(c.ctx, c.keyspace); err != nil {
			return nil, err
		}
	}
	return persist(c, c.server.cfg.requestTimeout()+extra, func(ctx context.Context) ([]byte, error) {
		if stale {
			return c.keyspace.group.QuerySerializable(ctx, query)
		}
		return c.keyspace.group.Query(ctx, query)
	})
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
		if time.Since(began)+delay > patience || c.server.life.Err() != nil || pause.For(ctx, delay) != nil {
			return out, err
		}
	}
}
