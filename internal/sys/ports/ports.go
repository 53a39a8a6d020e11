// Package ports reserves loopback ports for the nodes of tests.
//
// A node closes its socket when it stops, and must find the port free when it restarts. So every
// test takes a port for UDP and TCP together. It gives the node the socket that the node needs, and
// keeps the other as its claim. While the claim is open, no test of any process gets that port.
package ports

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
)

// tries is how many ports ListenFree draws. All fail only if nearly the whole range is in use.
const tries = 1000

// ListenFree binds a random port of 127.0.0.1 for UDP and for TCP. The port is at least first, and
// below end.
func ListenFree(first, end int) (udp net.PacketConn, tcp net.Listener, err error) {
	for range tries {
		udp, tcp, err = ListenBoth(fmt.Sprint("127.0.0.1:", first+rand.IntN(end-first)))
		if err == nil {
			return udp, tcp, nil
		}
	}
	return nil, nil, fmt.Errorf("find a free port: %w", err)
}

// ListenBoth binds addr for UDP and for TCP, or for neither.
func ListenBoth(addr string) (udp net.PacketConn, tcp net.Listener, err error) {
	udp, err = net.ListenPacket("udp", addr)
	if err != nil {
		return nil, nil, err
	}
	tcp, err = net.Listen("tcp", addr)
	if err != nil {
		return nil, nil, errors.Join(err, udp.Close())
	}
	return udp, tcp, nil
}
