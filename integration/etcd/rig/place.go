package rig

import (
	"net"
	"net/netip"
)

// Place is a network in which a node runs, such as a namespace.
type Place interface {
	// Addr is where clients and other nodes reach the node.
	Addr() netip.Addr
	// Do calls f there. The processes and sockets that f makes stay there.
	Do(f func() error) error
}

// Loopback is the place of a node that was given none.
type Loopback struct{}

// Addr returns 127.0.0.1.
func (Loopback) Addr() netip.Addr { return netip.AddrFrom4([4]byte{127, 0, 0, 1}) }

// Do calls f.
func (Loopback) Do(f func() error) error { return f() }

// moveTo gives the member's ports the address of a place. Metrics and profiles stay on the place's own loopback.
func (m *Member) moveTo(place Place) {
	m.place = place
	for _, addr := range []*string{&m.Addr, &m.Peer} {
		_, port, _ := net.SplitHostPort(*addr)
		*addr = net.JoinHostPort(place.Addr().String(), port)
	}
}
