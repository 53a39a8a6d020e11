package dnscache

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
)

// listenTimeout is how long Listen waits for a look-up if it remembers an address. A socket stays
// where it is bound, so the second name server gets its turn.
const listenTimeout = 2 * nextServerAfter

// errCachedAddress stands for any failure at an address that the name servers have not given. Such
// an address may belong to another host by now, whose refusal must not be mistaken for that of the
// name's owner.
var errCachedAddress = &net.OpError{Op: "dial", Err: errors.New("no connection at the last known address")}

// Dial is Race for the addresses of HOST:PORT, from a socket that is bound to local. It looks the
// name up each time, but meanwhile dials the addresses that cache remembers. If the answer brings
// another address, it begins again with that.
func Dial[C any](ctx context.Context, cache *Cache, local net.Addr, addr string,
	dial func(context.Context, *net.UDPAddr) (C, error), discard func(C),
) (c C, err error) {
	if !IsName(addr) {
		addrs, err := Resolve(ctx, local, addr)
		if err != nil {
			return c, err
		}
		return Race(ctx, addrs, dial, discard)
	}

	q := cache.startLookUp(local, addr)
	q.wait(ctx, cache.Patience)
	addrs, fromDNS := cache.candidates(addr)
	hasMoved := func() bool {
		now, n := cache.candidates(addr)
		return slices.ContainsFunc(now[:n], func(a *net.UDPAddr) bool {
			return !contains(addrs, a)
		})
	}
	early, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		if q.wait(early, lookUpTimeout) && hasMoved() {
			cancel()
		}
	})
	c, err = raceKnown(early, addrs, fromDNS, dial, discard)
	cancel()
	watching.Wait()
	if err == nil || answered(err) && !hasMoved() {
		return c, err
	}

	ended := q.wait(ctx, lookUpTimeout)
	switch {
	case hasMoved():
		addrs, fromDNS = cache.candidates(addr)
		return raceKnown(ctx, addrs, fromDNS, dial, discard)
	case fromDNS > 0:
		return c, err
	case ended:
		return c, cmp.Or(q.err, err)
	}
	return c, fmt.Errorf("look up %s: %w", addr, cmp.Or(ctx.Err(), context.DeadlineExceeded))
}

// raceKnown is Race for the result of Cache.candidates, which may be empty.
func raceKnown[C any](ctx context.Context, addrs []*net.UDPAddr, fromDNS int,
	dial func(context.Context, *net.UDPAddr) (C, error), discard func(C),
) (none C, _ error) {
	if len(addrs) == 0 {
		return none, errCachedAddress
	}
	return Race(ctx, addrs, func(ctx context.Context, to *net.UDPAddr) (C, error) {
		c, err := dial(ctx, to)
		if err != nil && !contains(addrs[:fromDNS], to) {
			err = errCachedAddress
		}
		return c, err
	}, discard)
}

// Listen calls listen, such as net.Listen, with the first address of HOST:PORT. If the name servers
// give none in time, it tries the address at which the last call has listened.
func Listen[L any](
	ctx context.Context,
	cache *Cache,
	network, addr string,
	listen func(network, addr string) (L, error),
) (l L, err error) {
	if !IsName(addr) {
		return listen(network, addr)
	}
	q := cache.startLookUp(nil, addr)
	if !q.wait(ctx, listenTimeout) || q.err != nil {
		if last := cache.Entries(addr); len(last) > 0 && last[0].Reached != "" {
			l, err = listen(network, last[0].Reached)
			if err == nil {
				return l, nil
			}
		}
	}
	if !q.wait(ctx, lookUpTimeout) {
		return l, fmt.Errorf("look up %s: %w", addr, cmp.Or(ctx.Err(), context.DeadlineExceeded))
	}

	addrs, fromDNS := cache.candidates(addr)
	if q.err != nil || fromDNS == 0 {
		return l, &net.OpError{
			Op:  "listen",
			Net: network,
			Err: cmp.Or(q.err, errors.New("the name has no address")),
		}
	}

	l, err = listen(network, addrs[0].String())
	if err == nil {
		cache.Reached(addr, addrs[0])
	}
	return l, err
}
