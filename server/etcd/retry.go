package etcd

import (
	"context"
	"errors"
	"time"

	"flotilla"
	"flotilla/internal/util/backoff"
	"flotilla/internal/util/syncutil"
)

// maxRetryBackoff is the longest backoff between two tries, and so the longest that a request takes
// to notice a new leader.
const maxRetryBackoff = 50 * time.Millisecond

// retry calls attempt within timeout. If that fails for a transient reason, such as an election,
// and has certainly had no effect, retry calls it again for a while. It never repeats a call whose
// outcome is unknown, so a write is applied at most once.
func retry[T any](c *call, timeout time.Duration, attempt func(context.Context) (T, error)) (T, error) {
	ctx, began := c.ctx, time.Now()
	if deadline, ok := ctx.Deadline(); ok && deadline.Sub(began) <= timeout {
		timeout = deadline.Sub(began)
	} else {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, began.Add(timeout))
		defer cancel()
	}

	// Stop retrying after nine tenths of the time. The client then still gets the last error, which
	// says that the request had no effect. If its own deadline passed first, it could not
	// know that.
	retryWindow := min(timeout, c.server.cfg.requestTimeout()) * 9 / 10
	// The client has asked to get an error soon if this node knows no leader.
	if c.needsLeader {
		retryWindow = min(retryWindow, c.server.cfg.leaderWait())
	}

	delays := backoff.New(time.Millisecond, maxRetryBackoff)
	for {
		out, err := attempt(ctx)
		if e, ok := errors.AsType[*flotilla.Error](err); !ok || e.Ambiguous() || !e.Retryable() {
			return out, err
		}
		// Give up if the time is over, the server stops, or the call ends during the delay. Also
		// give up if the node is stranded: its own replica does not serve, and other nodes refuse
		// its requests, so the client is better off at another node.
		delay := delays.Next()
		if time.Since(began)+delay > retryWindow ||
			c.server.ctx.Err() != nil ||
			c.stranded() ||
			syncutil.Sleep(ctx, delay) != nil {
			return out, err
		}
	}
}
