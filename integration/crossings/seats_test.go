//go:build integration

package crossings

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/quictransport/pki"
	"flotilla/quictransport/quictest"
)

// farDelay is how much longer a datagram of an operator takes to any node but the nearest.
const farDelay = 10 * time.Millisecond

// seat is where an operator sits who gives a command.
type seat struct {
	// node is the nearest one. It may be cut off.
	node flotilla.NodeID
	// listsAll says that the endpoints are all running nodes, and not only the nearest.
	listsAll bool
	// confined says that a partition also keeps the operator from the nodes on its other side.
	confined bool
}

// drawSeat draws one at any running node. Beside a partition, half are on its far side.
func (w *crossing) drawSeat(dice *rand.Rand) seat {
	side := w.in(up)
	if len(w.in(cutOff)) > 0 && dice.IntN(2) == 0 {
		side = w.in(cutOff)
	}
	return seat{
		node:     pick(dice, side...),
		listsAll: dice.IntN(2) == 0,
		confined: w.partitioned() && dice.IntN(2) == 0,
	}
}

func (s seat) String() string {
	text := fmt.Sprint("at node ", s.node)
	if s.listsAll {
		text += " with all endpoints"
	}
	if s.confined {
		text += ", reaching only its side"
	}
	return text
}

// configAt returns the configuration of a client at a seat.
func (w *crossing) configAt(s seat) client.Config {
	cfg := w.cluster.NativeConfig(s.node, pki.AllRights())
	socket := &seatSocket{Endpoint: cfg.Conn.(*quictest.Endpoint), nearest: cfg.Endpoints[0]}
	for _, id := range w.in(up, cutOff) {
		addr := w.cluster.Node(id).Host.Addr()
		if s.listsAll && id != s.node {
			cfg.Endpoints = append(cfg.Endpoints, addr)
		}
		if s.confined && w.nodes[id] != w.nodes[s.node] {
			socket.unreachable = append(socket.unreachable, addr)
		}
	}
	cfg.Conn = socket
	return cfg
}

// dialAt connects from a seat, as the command line does. The caller closes the client.
func (w *crossing) dialAt(s seat) (*client.Client, error) {
	ctx, cancel := context.WithTimeout(w.t.Context(), commandTimeout)
	defer cancel()
	return client.Dial(ctx, w.configAt(s))
}

// seatSocket is an operator's socket, from which the nodes are at different distances.
type seatSocket struct {
	*quictest.Endpoint
	nearest     string
	unreachable []string
}

// WriteTo implements net.PacketConn.
func (s *seatSocket) WriteTo(datagram []byte, to net.Addr) (int, error) {
	if to.String() == s.nearest {
		return s.Endpoint.WriteTo(datagram, to)
	}
	if !slices.Contains(s.unreachable, to.String()) {
		sent := bytes.Clone(datagram)
		// The socket may be closed by then.
		time.AfterFunc(farDelay, func() { _, _ = s.Endpoint.WriteTo(sent, to) })
	}
	return len(datagram), nil
}
