package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/util/syncutil"
)

// A client belongs to the cluster of the first node that it reaches. Certificates and addresses do
// not tell clusters apart, because a restored cluster may reuse both while old nodes still run. So
// each node names its cluster's id when a connection is opened, and the client compares it:
//  1. checkCluster refuses a node of another cluster, and signals the channel Client.otherCluster.
//  2. That wakes followRestores, which asks at all known addresses which cluster answers there.
//  3. If only one cluster answers, and it was restored from the client's, the client moves to it.
//
// A restored cluster is recognized by the version of its routes, the table that assigns keys to
// groups. A restore raises that version by far more than ordinary changes do.

// ErrOtherCluster is wrapped by an *Error if the client has met a node of another cluster.
var ErrOtherCluster = errors.New("two clusters")

// restoreVersionGap is the least amount by which the version of a cluster's routes must exceed the
// client's, for that cluster to count as restored. A restore raises the version by at least twice
// as much.
const restoreVersionGap = 500_000

// clusterID returns the id of the client's cluster, "" until a node has named one.
func (c *Client) clusterID() string {
	id, _ := c.cluster.Load().(string)
	return id
}

// checkCluster returns an error if the node at addr has named another cluster than the client's.
// cluster is the id that it has named, or "" if it has named none, which is accepted. c.anyCluster
// turns the check off.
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

// withConflict adds an explanation to err if one of the known addresses has turned out to belong to
// another cluster. It returns nil if err is nil.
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

// followRestores runs as a goroutine. It moves the client to a restored cluster once the client's
// own cluster is gone.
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

// probeResult describes the cluster that answers at an address. cluster is its id, or "" if nobody
// has answered. routes is nil if the node is not ready to serve.
type probeResult struct {
	cluster string
	routes  *protocol.Routes
}

// successor looks for a restored cluster that has replaced the client's own, and returns the zero
// value if there is none.
//
// It gives up if the client is still connected to a node. Otherwise it asks all known addresses.
// Exactly one cluster must answer, and its routes must show a later restore than the client's. So a
// client never goes back to old nodes that have outlived a restore.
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

// probe asks the node at addr for its cluster and routes, on a new connection. If nobody answers,
// it returns the zero value.
func (c *Client) probe(addr string) probeResult {
	ctx, cancel := context.WithTimeout(c.ctx, dialTimeout)
	defer cancel()
	bc, err := c.dialAny(ctx, addr, c.connectTo)
	if err != nil {
		return probeResult{}
	}
	defer bc.close()
	// Ignore an error: a node that gives no routes still shows that its cluster runs.
	r, _ := bc.roundTrip(ctx, protocol.KindRoutes)
	return probeResult{cluster: bc.cluster, routes: r.Routes}
}

// roundTrip sends a request without arguments, and returns the reply. No other goroutine may be
// reading from bc. If ctx ends first, the connection is closed.
func (bc *bareConn) roundTrip(ctx context.Context, kind protocol.Kind) (protocol.Reply, error) {
	// Close the connection if ctx ends before this function returns.
	defer context.AfterFunc(ctx, bc.close)()
	q := &protocol.Request{Kind: kind, ID: 1, Timeout: dialTimeout, Selection: selection.Encoded(ctx)}
	if err := bc.send(ctx, q); err != nil {
		return protocol.Reply{}, err
	}
	return bc.receive(ctx)
}
