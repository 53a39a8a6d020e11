package quictest

import (
	"cmp"
	"context"
	"net"

	"github.com/quic-go/quic-go/testutils/simnet"
	"golang.org/x/time/rate"
)

// maxDatagram is the burst of a socket's pacer. QUIC sends no larger datagram.
const maxDatagram = 1500

// Limit caps what the socket at addr sends; 0 lifts the cap. A writer that is too fast blocks, as
// on a real socket with a full buffer. So the sender's priorities order the waiting data, not a
// queue in the network.
func (n *Network) Limit(addr string, bytesPerSecond int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.endpoints[addr].pacer.SetLimit(cmp.Or(rate.Limit(bytesPerSecond), rate.Inf))
}

// uplink sends a socket's datagrams as fast as its pacer allows. The delay is applied by the
// receiver's link, so a datagram written just before Close still arrives.
type uplink struct {
	router *router
	link   *simnet.SimulatedLink
	pacer  *rate.Limiter
}

// SendPacket implements simnet.Router.
func (u uplink) SendPacket(p simnet.Packet) error {
	if err := u.pacer.WaitN(context.Background(), len(p.Data)); err != nil {
		return err
	}
	return u.router.SendPacket(p)
}

// AddNode implements simnet.Router.
func (u uplink) AddNode(addr net.Addr, r simnet.PacketReceiver) { u.link.AddNode(addr, r) }
