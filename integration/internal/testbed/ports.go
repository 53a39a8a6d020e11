package testbed

import (
	"io"
	"sync"

	"flotilla/internal/sys/ports"
	"flotilla/quictransport/quictest"
)

// firstKernelPort is the lowest port that Linux gives to sockets that ask for any.
const firstKernelPort = 32768

// ReservePort returns a loopback address that is free for network, which is "udp" or "tcp".
//
// held keeps the address reserved, even while its node is down. It is the claim that package ports
// describes. Tests of other packages use lower ports.
func ReservePort(network string) (addr string, held io.Closer, err error) {
	udp, tcp, err := ports.ListenFree(quictest.LastPort, firstKernelPort)
	if err != nil {
		return "", nil, err
	}
	addr = tcp.Addr().String()
	if network == "tcp" {
		return addr, udp, tcp.Close()
	}
	return addr, tcp, udp.Close()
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
