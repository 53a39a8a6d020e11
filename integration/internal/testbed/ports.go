package testbed

import (
	"fmt"
	"io"
	"math/rand/v2"
	"sync"

	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/quictest"
)

// firstKernelPort is the lowest port that Linux gives to sockets that ask for any.
const firstKernelPort = 32768

// ReservePort returns a loopback address that is free for network, which is "udp" or "tcp".
//
// held keeps the address reserved, even while its node is down. It is a socket on the same port of
// the other network: TCP for "udp", and UDP for "tcp". ReservePort only takes ports that are free
// on both, so no other cluster takes the address until held is closed. Tests of other packages use
// lower ports.
func ReservePort(network string) (addr string, held io.Closer, err error) {
	for _, i := range rand.Perm(firstKernelPort - quictest.LastPort) {
		addr = fmt.Sprintf("127.0.0.1:%d", quictest.LastPort+i)
		var free io.Closer
		// ListenBoth returns the UDP socket first. The socket of the wanted network is
		// closed again.
		free, held, err = testenv.ListenBoth(addr)
		if err != nil {
			continue
		}
		if network == "tcp" {
			free, held = held, free
		}
		return addr, held, free.Close()
	}
	return "", nil, fmt.Errorf("find a free port: %w", err)
}

// ReservePort calls the function ReservePort, and holds the reservation until the cluster
// is closed.
func (c *Cluster) ReservePort(network string) (string, error) {
	addr, held, err := ReservePort(network)
	if held != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.ports = append(c.mu.ports, held)
	}
	return addr, err
}

// keptPorts has the reservations that last until the process ends. Without a reference, the garbage
// collector would close their sockets.
var keptPorts struct {
	sync.Mutex
	held []io.Closer
}

// KeepPorts makes the cluster's reservations outlast Close, for data that will be opened again at
// the same addresses.
func (c *Cluster) KeepPorts() {
	c.mu.Lock()
	defer c.mu.Unlock()
	keptPorts.Lock()
	defer keptPorts.Unlock()
	keptPorts.held = append(keptPorts.held, c.mu.ports...)
	c.mu.ports = nil
}
