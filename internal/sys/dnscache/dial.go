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

// listenTimeout is how long Listen waits for a look-up before it uses a remembered address. A
// socket stays where it is bound, so the wait is long enough for the second name server to answer.
const listenTimeout = 2 * nextServerAfter

// errCachedAddress stands for any failure at an address that the name servers have not given. Such
// an address may belong to another host by now, whose refusal must not be mistaken for that of the
// name's owner.
var errCachedAddress = &net.OpError{Op: "dial", Err: errors.New("no connection at the last known address")}

// Dial connects to HOST:PORT from a socket that is bound to local, by racing its addresses as Race
// does. It looks the name up each time, but does not depend on a quick answer:
//  1. It starts the look-up, and waits for it no longer than Cache.Patience.
//  2. It dials the addresses that cache has: those that the name servers gave last, and then others
//     that it remembers for the name.
//  3. If the look-up brings an address that is not among those, the name has "moved". Dial then
//     abandons step 2 and dials the new addresses.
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

	// Give the look-up a short time, and then go on with the addresses that are known. The first
	// fromDNS of them are from the name servers, and the rest are only remembered.
	lookup := cache.startLookUp(local, addr)
	lookup.wait(ctx, cache.Patience)
	addrs, fromDNS := cache.candidates(addr)
	// hasMoved reports whether the name servers have since given an address that is not in addrs.
	hasMoved := func() bool {
		now, n := cache.candidates(addr)
		return slices.ContainsFunc(now[:n], func(a *net.UDPAddr) bool {
			return !contains(addrs, a)
		})
	}
	// Dial those addresses, but stop as soon as the look-up brings a new one.
	early, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		if lookup.wait(early, lookUpTimeout) && hasMoved() {
			cancel()
		}
	})
	c, err = raceKnown(early, addrs, fromDNS, dial, discard)
	cancel()
	watching.Wait()
	// Return a connection. Also return an error that came from the peer itself, such as a refusal,
	// unless the name has moved and another host may answer.
	if err == nil || answered(err) && !hasMoved() {
		return c, err
	}

	// The dial has failed. Wait for the look-up, and dial again if it has a new address.
	ended := lookup.wait(ctx, lookUpTimeout)
	switch {
	case hasMoved():
		addrs, fromDNS = cache.candidates(addr)
		return raceKnown(ctx, addrs, fromDNS, dial, discard)
	case fromDNS > 0:
		// The name had addresses, so the error of the dial says more than that of the look-up.
		return c, err
	case ended:
		return c, cmp.Or(lookup.err, err)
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
// give none in time, it tries the address at which the last call listened.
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
	// If the look-up is slow or has failed, try the address that Cache.Reached has recorded for the
	// name at the end of an earlier call. If that fails too, go on waiting for the look-up.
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
