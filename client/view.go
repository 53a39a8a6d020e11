package client

import (
	"context"
	"slices"
	"sync"
	"time"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// A view is what one node knows without asking its peers. There are two kinds: the routes, which
// say where the client should send its requests, and the plain status of the cluster. A survey is a
// fuller status, for which the node does ask its peers.
//
// A node that is cut off from its cluster still answers with a view, which may be old. Group 0 has
// a replica on every node, so a node that knows a leader of group 0 is probably up to date. The
// client therefore prefers a view that names such a leader (bestView).
//
// The endpoints are the addresses of nodes that the client was configured with.

// StatusOf connects, asks for a survey of the cluster, and disconnects. Unlike Dial it needs no
// node that is ready, so it works without a quorum. It prefers an endpoint that knows a leader of
// group 0. If that node fails to give a survey, StatusOf returns the node's plain status, in which
// Verdict, the overall health, is empty. Errors are *Error.
func StatusOf(ctx context.Context, cfg Config) (Status, error) {
	c, err := newClient(cfg)
	if err != nil {
		return Status{}, err
	}
	r, err := c.firstView(ctx, protocol.KindStatus)
	defer c.Close() // an error in closing does not affect the result
	if err != nil {
		return Status{}, noEffectError("dial", nil, err)
	}
	return c.trySurvey(ctx, r.Status), nil
}

// Status asks one node for its plain status. If that node knows no leader of group 0, an endpoint
// that does is preferred. Errors are *Error.
func (c *Client) Status(ctx context.Context) (Status, error) {
	// Prefer the node that confirmed this client's last change to the cluster, because others may
	// not have applied the change yet. If there is no such node, or it is not connected
	// (ensureDialing returns false), choose one as for any request to group 0.
	peer := c.lastChangePeer.Swap(nil)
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

// Survey is like StatusOf, but uses the connections that c already has.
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
	if (kind == protocol.KindRoutes && r.Routes == nil) || (kind != protocol.KindRoutes && r.Status == nil) {
		return protocol.Reply{}, errUnexpected
	}
	// p may be cut off from its cluster. avoid makes the client prefer other nodes for a while.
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

// firstView asks the endpoints until one gives a view. The timeout of an attempt doubles each time,
// up to attemptTimeout. firstView gives up early if all endpoints refuse the certificates or are
// too old, or if one endpoint forbids the request.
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
		if (isLastingRefusal(err) && c.refusedByAll()) || wire.CodeOf(err) == wire.CodeForbidden {
			return r, err
		}

		p.avoid()
		// Dial all endpoints in parallel. Waiting for each dead one in turn would use up the
		// caller's time.
		for _, addr := range c.endpoints {
			c.ensureDialing(c.peer(addr))
		}
		// wait fails when ctx ends. Add to its error what may explain why no view came: that an
		// endpoint has refused the connection (withRefusal), or belongs to another cluster
		// (withConflict).
		if waitErr := delay.wait(ctx, err); waitErr != nil {
			return r, c.withConflict(c.withRefusal(waitErr))
		}
	}
}

// bestView returns view if it names a leader of group 0. Otherwise it asks all endpoints in
// parallel, and returns the first view that does name one. If there is none, it returns the status
// with the highest epoch, or else view. A node that has started without its data directory has the
// epoch 0, and knows nothing of its cluster. bestView uses at most a quarter of the time that ctx
// has left, so that the caller can still act on the result.
func (c *Client) bestView(ctx context.Context, kind protocol.Kind, view protocol.Reply) protocol.Reply {
	if hasLeader(&view) {
		return view
	}
	timeout := bestViewTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/4)
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var (
		asking sync.WaitGroup
		mu     sync.Mutex // guards view
	)
	for _, addr := range c.endpoints {
		asking.Go(func() {
			r, err := c.view(ctx, c.peer(addr), kind)
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			if isBetterView(&r, &view) {
				view = r
			}
			if hasLeader(&view) {
				cancel()
			}
		})
	}
	asking.Wait()
	return view
}

// isBetterView reports whether a is more likely to be up to date than b.
func isBetterView(a, b *protocol.Reply) bool {
	if hasLeader(a) || hasLeader(b) {
		return !hasLeader(b)
	}
	return a.Status != nil && b.Status != nil && a.Status.Epoch > b.Status.Epoch
}
