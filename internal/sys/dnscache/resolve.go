// Package dnscache turns HOST:PORT into a connection, also while the name servers are slow, dead or
// out of date.
//
// Resolve looks a name up within a context, which net.ResolveUDPAddr cannot do, and Race dials all
// of its addresses. Dial and Listen add a Cache, which remembers where each name has led. The
// caller makes the connections, so they may be TCP as well.
package dnscache

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"
)

// headStart is how long one address is dialled before the next one is dialled too (RFC 8305).
const headStart = 250 * time.Millisecond

// Resolve looks up addr, which is HOST:PORT, and returns at least one address or an error. It asks
// only for the IP versions that a socket bound to local can reach. An empty host means 0.0.0.0.
// IPv4 addresses come first, because nodes listen on IPv4 by default. Nothing is cached.
func Resolve(ctx context.Context, local net.Addr, addr string) ([]*net.UDPAddr, error) {
	host, service, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}

	port, err := net.DefaultResolver.LookupPort(ctx, "udp", service)
	if err != nil {
		return nil, err
	}

	ip, err := netip.ParseAddr(cmp.Or(host, "0.0.0.0"))
	ips := []netip.Addr{ip}
	if err != nil {
		ips, err = lookUp(ctx, family(local), host)
		if err != nil {
			return nil, err
		}
	}

	// IPv4 addresses have fewer bits, and so sort first.
	slices.SortStableFunc(ips, func(a, b netip.Addr) int {
		return a.Unmap().BitLen() - b.Unmap().BitLen()
	})
	var addrs []*net.UDPAddr
	for _, ip := range ips {
		addrs = append(addrs, net.UDPAddrFromAddrPort(netip.AddrPortFrom(ip.Unmap(), uint16(port))))
	}
	return addrs, nil
}

// family returns the network, "ip", "ip4" or "ip6", whose addresses a socket bound to local
// can reach.
func family(local net.Addr) string {
	udp, ok := local.(*net.UDPAddr)
	switch {
	case !ok || udp.IP == nil || udp.IP.IsUnspecified():
		return "ip"
	case udp.IP.To4() != nil:
		return "ip4"
	}
	return "ip6"
}

// Race dials addrs, which must not be empty, and returns the first connection made. Later
// connections are passed to discard. The attempts begin in order, each when an earlier one has
// failed or after headStart. If ctx has a deadline, that wait is shortened so that all begin in the
// first half of the time: with 1 second left and 4 addresses, it is 125 ms. All attempts have ended
// when Race returns. If all fail, it prefers to return an error that came from a peer.
func Race[C any](
	ctx context.Context,
	addrs []*net.UDPAddr,
	dial func(context.Context, *net.UDPAddr) (C, error),
	discard func(C),
) (C, error) {
	gap := headStart
	if deadline, ok := ctx.Deadline(); ok {
		gap = min(gap, time.Until(deadline)/time.Duration(2*len(addrs)))
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conns := make([]C, len(addrs))
	errs := make([]error, len(addrs))
	ended := make(chan int) // gets the position of each attempt that ends

	var winner C
	var won bool
	var begun, running int
	needsAttempt := func() bool { return !won && begun < len(addrs) }
	// Each turn begins the next attempt, if one is needed, and then waits until an attempt ends or
	// gap has passed.
	for running > 0 || needsAttempt() {
		var gapPassed <-chan time.Time
		if needsAttempt() {
			i := begun
			go func() {
				conns[i], errs[i] = dial(ctx, addrs[i])
				ended <- i
			}()
			begun++
			running++
			gapPassed = time.After(gap)
		}

		select {
		case <-gapPassed:
		case i := <-ended:
			running--
			if errs[i] != nil {
				continue
			}
			if won {
				discard(conns[i])
				continue
			}
			winner, won = conns[i], true
			cancel()
		}
	}
	if won {
		return winner, nil
	}

	// All have failed. Return the first error that came from a peer, or else the first error.
	reported := max(0, slices.IndexFunc(errs, answered))
	return conns[reported], errs[reported]
}

// answered reports whether err came from the peer. It assumes so unless err is a timeout or an
// error of the socket (a net.OpError), such as a missing route. The peer's error explains more
// than those.
func answered(err error) bool {
	var failure net.Error
	silent := errors.Is(err, context.DeadlineExceeded) || (errors.As(err, &failure) && failure.Timeout())
	return !silent && !errors.As(err, new(*net.OpError))
}
