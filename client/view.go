package client

import (
	"context"
	"slices"
	"sync"
	"time"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// A view is what one node knows without asking its peers: its routes, or its plain status. A node
// that is cut off still has a view, which may be old. A view that names a leader of group 0 is
// probably current, so the client prefers such a one (bestView).
//
// A survey is a fuller status, for which the node does ask its peers.

// StatusOf connects, asks for a survey of the cluster, and disconnects. Unlike Dial it needs no
// node that is ready, so it works without a quorum. It prefers an endpoint that knows a leader of
// group 0. If that node gives no survey, the result is its plain status, which has no overall
// health (Verdict). Errors are *Error.
func StatusOf(ctx context.Context, cfg Config) (Status, error) {
	c, err := newClient(cfg)
	if err != nil {
		return Status{}, err
	}
	r, err := c.firstView(ctx, protocol.KindStatus)
	defer c.Close() // its error does not change the answer
	if err != nil {
		return Status{}, noEffectError("dial", nil, err)
	}
	return c.trySurvey(ctx, r.Status), nil
}

// Status asks one node for its plain status. If that node knows no leader of group 0, an endpoint
// that does is preferred. Errors are *Error.
func (c *Client) Status(ctx context.Context) (Status, error) {
	// Prefer the node that confirmed this client's last change, because others may not have applied
	// it yet.
	peer := c.changedAt.Swap(nil)
	if !c.ensureDialing(peer) {
		peer = c.target(wire.MetadataGroup)
	}
	for delay := newBackoff(); ; peer = c.target(wire.MetadataGroup) {
		r, err := c.view(ctx, peer, protocol.KindStatus)
		if err == nil {
			return *c.bestView(ctx, protocol.KindStatus, r).Status, nil
		}
		if err := c.awaitRetry(ctx, wire.MetadataGroup, &delay, err); err != nil {
			return Status{}, noEffectError("status", nil, err)
		}
	}
}

// Survey is StatusOf over the connections that c has.
func (c *Client) Survey(ctx context.Context) (Status, error) {
	own, err := c.Status(ctx)
	if err != nil {
		return Status{}, err
	}
	return c.trySurvey(ctx, &own), nil
}

// view asks p once for its routes, or for one of the kinds of status.
func (c *Client) view(ctx context.Context, p *peer, kind protocol.Kind) (protocol.Reply, error) {
	r, _, err := c.try(ctx, p, wire.MetadataGroup, &protocol.Request{Kind: kind})
	if err != nil {
		return protocol.Reply{}, err
	}
	// The reply must hold what was asked for.
	if kind == protocol.KindRoutes && r.Routes == nil || kind != protocol.KindRoutes && r.Status == nil {
		return protocol.Reply{}, errUnexpected
	}
	// p may be cut off from its cluster, so ask other nodes first for a while.
	if !hasLeader(&r) {
		p.avoid()
	}
	return r, nil
}

// hasLeader reports whether a view names a leader of group 0.
func hasLeader(view *protocol.Reply) bool {
	if view.Kind == protocol.ReplyStatus {
		return view.Status.Led()
	}
	return slices.ContainsFunc(view.Routes.Leaders, func(l protocol.GroupLeader) bool {
		return l.Group == wire.MetadataGroup
	})
}

// firstView asks the endpoints until one gives a view. It gives up early if all endpoints refuse
// the certificates, or if one forbids the request.
func (c *Client) firstView(ctx context.Context, kind protocol.Kind) (protocol.Reply, error) {
	delay := newBackoff()
	for timeout := firstTimeout; ; timeout = min(2*timeout, attemptTimeout) {
		attempt, cancel := context.WithTimeoutCause(ctx, timeout, protocol.NoAnswer(timeout))
		p := c.anyPeer()
		r, err := c.view(attempt, p, kind)
		cancel()
		if err == nil {
			return c.bestView(ctx, kind, r), nil
		}
		if isAuth(err) && c.refusedByAll() || wire.CodeOf(err) == wire.CodeForbidden {
			return r, err
		}

		p.avoid()
		// Dial all endpoints in parallel. Waiting for each dead one in turn would use up the
		// caller's time.
		for _, addr := range c.endpoints {
			c.ensureDialing(c.peer(addr))
		}
		// If time is up, add what may explain the silence: an endpoint's refusal, or that an
		// endpoint belongs to another cluster.
		if w := delay.wait(ctx, err); w != nil {
			return r, c.withConflict(c.withRefusal(w))
		}
	}
}

// bestView returns view if it names a leader of group 0. Otherwise it asks all endpoints for one
// that does, and falls back on view. It leaves most of the caller's time for what comes next.
func (c *Client) bestView(ctx context.Context, kind protocol.Kind, view protocol.Reply) protocol.Reply {
	if hasLeader(&view) {
		return view
	}
	timeout := surveyTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/4)
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var (
		asking sync.WaitGroup
		first  sync.Once
	)
	for _, addr := range c.endpoints {
		asking.Go(func() {
			if r, err := c.view(ctx, c.peer(addr), kind); err == nil && hasLeader(&r) {
				first.Do(func() { view = r })
				cancel()
			}
		})
	}
	asking.Wait()
	return view
}
