package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"flotilla/client/protocol"
	"flotilla/internal/util/syncutil"
)

// A client belongs to the cluster of the first node that it reaches. Certificates and addresses do
// not tell clusters apart, because a restored cluster may reuse both while old nodes still run. So
// the client compares the cluster id that each node names on a new connection (a link):
//   - checkCluster refuses a node of another cluster, and signals Client.otherCluster.
//   - That wakes followRestores, which asks all known addresses which cluster answers there.
//   - If only a later restore answers, the client moves to that cluster.
//
// A restore is recognized by the version of its routes, the table that assigns keys to groups.
// Restoring raises that version by far more than ordinary changes do.

// ErrOtherCluster is among the causes of an *Error if the client has met nodes of two clusters.
var ErrOtherCluster = errors.New("two clusters")

// restoreVersionGap is by how much the version of a cluster's routes must exceed the client's for
// that cluster to count as a later restore. A restore raises the version by at least twice as much.
const restoreVersionGap = 500_000

// clusterID returns the id of the client's cluster, "" until a node has named one.
func (c *Client) clusterID() string {
	id, _ := c.cluster.Load().(string)
	return id
}

// checkCluster refuses the node at addr if it has named another cluster than the client's. It
// accepts a node that has named none, and any node if anyCluster has turned the check off.
func (c *Client) checkCluster(addr, cluster string) error {
	if c.anyCluster || cluster == "" || cluster == c.clusterID() {
		return nil
	}
	// The first node that names its cluster decides which one is the client's.
	c.cluster.CompareAndSwap(nil, cluster)
	if cluster == c.clusterID() {
		return nil
	}
	syncutil.Notify(c.otherCluster)
	return fmt.Errorf("%w: the node at %s belongs to %s, this client to %s",
		ErrOtherCluster, addr, cluster, c.clusterID())
}

// checkSameCluster returns an error if the client has moved to another cluster since an operation
// of several requests began. began is the cluster's id at that time.
func (c *Client) checkSameCluster(began string) error {
	if now := c.clusterID(); began != "" && now != began {
		return fmt.Errorf("%w: %s was replaced by %s meanwhile", ErrOtherCluster, began, now)
	}
	return nil
}

// withConflict adds to a non-nil err that one of the known addresses belongs to another cluster, if
// one does.
func (c *Client) withConflict(err error) error {
	if err == nil || errors.Is(err, ErrOtherCluster) {
		return err
	}
	for _, addr := range c.routes.Load().allAddrs {
		if why := c.failureAt(addr); errors.Is(why, ErrOtherCluster) {
			return fmt.Errorf("%w; %w", err, why)
		}
	}
	return err
}

// followRestores is the goroutine that moves the client to a restored cluster once its own is gone.
func (c *Client) followRestores() {
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-c.otherCluster:
		}
		if next := c.successor(); next.routes != nil {
			c.cluster.Store(next.cluster)
			c.setRoutes(newRoutes(next.routes, c.endpoints))
		}
		_ = syncutil.Sleep(c.ctx, maxBackoff) // c.ctx is checked above
	}
}

// probeResult is the cluster that answers at an address. routes is nil unless the node serves.
type probeResult struct {
	cluster string
	routes  *protocol.Routes
}

// successor looks for a restored cluster that has replaced the client's own. Unless the client is
// still connected to a node, it asks all known addresses. If exactly one cluster answers, and that
// is a later restore than the client's, successor returns it. So a client never goes back to old
// nodes that have outlived a restore.
func (c *Client) successor() (next probeResult) {
	known := c.routes.Load()
	if slices.ContainsFunc(known.allAddrs, func(addr string) bool { return c.peer(addr).connected() != nil }) {
		return probeResult{}
	}

	seen := make([]probeResult, len(known.allAddrs))
	var asking sync.WaitGroup
	for i, addr := range known.allAddrs {
		asking.Go(func() { seen[i] = c.probe(addr) })
	}

	asking.Wait()
	seen = slices.DeleteFunc(seen, func(s probeResult) bool { return s.cluster == "" })
	for _, s := range seen {
		if s.cluster != seen[0].cluster {
			return probeResult{}
		}
		if s.routes != nil && s.routes.Version >= known.version+restoreVersionGap {
			next = s
		}
	}
	return next
}

// probe asks addr on a connection of its own. If nobody answers, it returns the zero value.
func (c *Client) probe(addr string) probeResult {
	ctx, cancel := context.WithTimeout(c.ctx, dialTimeout)
	defer cancel()
	l, err := c.dialAny(ctx, addr, c.connectTo)
	if err != nil {
		return probeResult{}
	}
	defer l.close()
	// Ignore an error: a node that gives no routes still shows that its cluster runs.
	r, _ := l.roundTrip(ctx, protocol.KindRoutes)
	return probeResult{cluster: l.cluster, routes: r.Routes}
}

// identify learns the cluster of a node that is older than protocol.VersionSurvey. Such a node does
// not name its cluster in the handshake, so identify asks for its status. If the node refuses that,
// the cluster stays unknown.
func (l *link) identify(ctx context.Context) error {
	if l.version >= protocol.VersionSurvey {
		return nil
	}
	r, err := l.roundTrip(ctx, protocol.KindStatus)
	if r.Status != nil {
		l.cluster = r.Status.ClusterID
	}
	return err
}

// roundTrip makes one request on a link that nobody else reads. If ctx ends first, the link
// is closed.
func (l *link) roundTrip(ctx context.Context, kind protocol.Kind) (protocol.Reply, error) {
	// Close the link if ctx ends before this function returns.
	defer context.AfterFunc(ctx, l.close)()
	if err := l.send(ctx, &protocol.Request{Kind: kind, ID: 1, Timeout: dialTimeout}); err != nil {
		return protocol.Reply{}, err
	}
	return l.receive(ctx)
}
