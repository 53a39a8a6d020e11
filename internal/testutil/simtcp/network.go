// Package simtcp simulates TCP on the loopback interface, for tests that run inside a
// testing/synctest bubble. Such tests cannot use real sockets, because a goroutine that waits on
// one keeps the bubble's fake clock from advancing. Package quictest does the same for UDP.
//
// Connections support deadlines. They also have TCP addresses, because the servers decide some
// things by a caller's address. Bytes take time to arrive, so a client that polls without a pause
// still lets the clock advance. A write waits only for a rate limit, and never for the reader, so
// tests of a reader's back pressure need real sockets.
package simtcp

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"
)

// Network connects dialers with listeners. It is safe for concurrent use.
type Network struct {
	delay time.Duration

	mu        sync.Mutex
	listeners map[string]*listener
	lastPort  int
}

// NewNetwork returns a network on which bytes take delay to arrive.
func NewNetwork(delay time.Duration) *Network {
	return &Network{delay: delay, listeners: map[string]*listener{}, lastPort: 1 << 15}
}

// Listen listens on addr, which has the form IP:PORT. If the port is 0, Listen chooses one.
func (n *Network) Listen(addr string) (net.Listener, error) {
	parsed, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil, fmt.Errorf("listen on simulated %s: %w", addr, err)
	}

	l := &listener{
		network: n,
		addr:    net.TCPAddrFromAddrPort(parsed),
		conns:   make(chan net.Conn),
		closed:  make(chan struct{}),
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if l.addr.Port == 0 {
		n.lastPort++
		l.addr.Port = n.lastPort
	}
	if n.listeners[l.addr.String()] != nil {
		return nil, fmt.Errorf("listen on simulated %s: %w", addr, syscall.EADDRINUSE)
	}
	n.listeners[l.addr.String()] = l
	return l, nil
}

// Dial connects from 127.0.0.1 to addr, and waits until the listener has accepted.
func (n *Network) Dial(ctx context.Context, addr string) (net.Conn, error) {
	n.mu.Lock()
	n.lastPort++
	l := n.listeners[addr]
	from := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: n.lastPort}
	n.mu.Unlock()
	if l != nil {
		up, down := l.newStreams()
		select {
		case l.conns <- &conn{in: up, out: down, local: l.addr, remote: from}:
			return &conn{in: down, out: up, local: from, remote: l.addr}, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-l.closed:
		}
	}
	return nil, fmt.Errorf("dial simulated %s: %w", addr, syscall.ECONNREFUSED)
}

// Limit lets each connection to a simulated listener carry bytesPerSecond in each direction. It
// holds for present and future connections, which do not share the rate.
func Limit(to net.Listener, bytesPerSecond int) {
	l := to.(*listener)
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	l.rate = bytesPerSecond
	for _, s := range l.streams {
		s.change(func() { s.rate = bytesPerSecond })
	}
}

// Stall lets nothing more arrive on the present connections to a simulated listener, as when a
// firewall has forgotten them. Neither end gets an error, and new connections work.
func Stall(to net.Listener) {
	l := to.(*listener)
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	for _, s := range l.streams {
		s.change(func() { s.stalled, s.segments = true, nil })
	}
}

type listener struct {
	network *Network
	addr    *net.TCPAddr
	conns   chan net.Conn
	closed  chan struct{}

	// rate is that of new connections, and streams has both directions of all connections so far.
	// Network.mu guards them.
	rate    int
	streams []*stream
}

// newStreams returns the two directions of a new connection.
func (l *listener) newStreams() (up, down *stream) {
	n := l.network
	n.mu.Lock()
	defer n.mu.Unlock()
	up, down = newStream(n.delay, l.rate), newStream(n.delay, l.rate)
	l.streams = append(l.streams, up, down)
	return up, down
}

func (l *listener) Addr() net.Addr { return l.addr }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	if l.network.listeners[l.addr.String()] != l {
		return net.ErrClosed
	}
	delete(l.network.listeners, l.addr.String())
	close(l.closed)
	return nil
}
