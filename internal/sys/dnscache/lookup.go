package dnscache

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"flotilla/internal/util/syncutil"
)

const (
	// nextServerAfter is how long a name server may be silent before the next one is asked too. The
	// system's resolver waits five seconds.
	nextServerAfter = 500 * time.Millisecond
	// maxServers is the number of name servers that resolv.conf can list.
	maxServers = 3
)

var errSkipped = errors.New("a query to this name server is already in progress")

// lookUp asks the system's resolver for the addresses of host. While that resolver is silent, it
// also asks the second and the third name server, and returns the first success. Only the system's
// resolver can make lookUp fail, because it may know more sources than DNS.
func lookUp(ctx context.Context, family, host string) ([]netip.Addr, error) {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	system := net.DefaultResolver
	found := make(chan []netip.Addr, maxServers)
	for skip := 1; skip < maxServers; skip++ {
		asking.Go(func() {
			if syncutil.Sleep(ctx, time.Duration(skip)*nextServerAfter) != nil {
				return
			}
			if ips, err := skipping(system, skip).LookupNetIP(ctx, family, host); err == nil {
				found <- ips
				cancel()
			}
		})
	}

	ips, err := system.LookupNetIP(ctx, family, host)
	if err != nil && len(found) > 0 {
		return <-found, nil
	}
	return ips, err
}

// skipping returns a resolver that fails immediately at the first n name servers that it tries, and
// so goes on to the next one.
func skipping(system *net.Resolver, n int) *net.Resolver {
	var mu sync.Mutex
	var skipped []string
	skips := func(server string) bool {
		mu.Lock()
		defer mu.Unlock()
		if len(skipped) < n && !slices.Contains(skipped, server) {
			skipped = append(skipped, server)
		}
		return slices.Contains(skipped, server)
	}
	return &net.Resolver{
		PreferGo: true,
		Dial: func(ctx context.Context, network, server string) (net.Conn, error) {
			switch {
			case skips(server):
				return nil, errSkipped
			case system.Dial != nil:
				return system.Dial(ctx, network, server)
			}
			return new(net.Dialer).DialContext(ctx, network, server)
		},
	}
}
