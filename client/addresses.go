package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// A node that runs on a copy of another's disk has the same certificate, node id and cluster id as
// its original. It also reports the registered addresses of the original's cluster, so a request
// that followed them would change the wrong cluster.
//
// A client therefore keeps to its endpoints until it has confirmed that the registered addresses
// lead to the same cluster. Usually one of the endpoints is itself such an address. But an endpoint
// may also be an alias, such as a load balancer. The client then compares the process that answers
// there with the one at that node's registered address (protocol.Welcome.Run).
//
// A copy of several disks may have moved its own nodes to new addresses, and still list the
// original's address for a node that was not copied. So the client also refuses a node that lists
// an endpoint's node at another address than the client does.

// connect makes one connection within dialTimeout, to an endpoint or to a node of the same cluster.
func (c *Client) connect(ctx context.Context, addr string) (*bareConn, error) {
	ctx, cancel := withDialTimeout(ctx)
	defer cancel()
	if slices.Contains(c.endpoints, addr) {
		return c.connectInCluster(ctx, addr)
	}

	if err := c.confirmAddresses(ctx); err != nil {
		return nil, err
	}
	bc, err := c.connectInCluster(ctx, addr)
	if err != nil {
		return nil, err
	}
	if err := c.checkAgreesWithEndpoints(ctx, bc); err != nil {
		bc.close()
		return nil, err
	}
	return bc, nil
}

// checkAgreesWithEndpoints returns an error if the node of bc lists the node of a connected
// endpoint at another address than the client's routes do. Without such an endpoint there is
// nothing to check, because its node may have moved.
func (c *Client) checkAgreesWithEndpoints(ctx context.Context, bc *bareConn) error {
	expected := map[wire.NodeID]string{}
	for _, endpoint := range c.endpoints {
		if cn := c.peer(endpoint).connected(); cn != nil {
			expected[cn.node] = c.routes.Load().addrs[cn.node]
		}
	}
	if len(expected) == 0 {
		return nil
	}

	reply, err := bc.roundTrip(ctx, protocol.KindRoutes)
	switch {
	case err != nil:
		return err
	case reply.Err != nil:
		return reply.Err
	case reply.Routes == nil:
		return errUnexpected
	}
	for _, n := range reply.Routes.Nodes {
		if want := expected[n.Node]; want != "" && n.Address != want {
			return fmt.Errorf("the client does not use node %d, which lists node %d at %s instead of %s",
				bc.node, n.Node, n.Address, want)
		}
	}
	return nil
}

// confirmAddresses returns nil if the registered addresses lead to the cluster of the endpoints.
// A success lasts, so that the client can still reach the other nodes once its endpoints are down.
func (c *Client) confirmAddresses(ctx context.Context) error {
	if c.addressesConfirmed.Load() {
		return nil
	}
	err := c.findEndpointAtItsAddress(ctx)
	if err == nil {
		c.addressesConfirmed.Store(true)
	}
	return err
}

// findEndpointAtItsAddress returns nil if the node at some endpoint is also the one at its
// registered address.
func (c *Client) findEndpointAtItsAddress(ctx context.Context) error {
	registered := c.routes.Load().addrs
	for _, addr := range registered {
		if slices.Contains(c.endpoints, addr) {
			return nil
		}
	}

	err := errors.New("no endpoint is connected, so none can confirm the address")
	for _, endpoint := range c.endpoints {
		if cn := c.peer(endpoint).connected(); cn != nil {
			err = c.checkRunsAt(ctx, cn, registered[cn.node])
			if err == nil {
				return nil
			}
		}
	}
	return err
}

// checkRunsAt returns nil if the process at the other end of cn also answers at addr.
func (c *Client) checkRunsAt(ctx context.Context, cn *conn, addr string) error {
	ctx, cancel := withDialTimeout(ctx)
	defer cancel()
	other, err := c.dialAny(ctx, addr, c.connectTo)
	if err != nil {
		return fmt.Errorf("the client keeps to its endpoints, because node %d does not answer at its registered address %s: %w",
			cn.node, addr, err)
	}
	defer other.close()
	if other.node != cn.node || other.run != cn.run {
		return fmt.Errorf("the client keeps to its endpoints, because node %d at %s is not the one at its registered address %s",
			cn.node, cn.addr, addr)
	}
	return nil
}
