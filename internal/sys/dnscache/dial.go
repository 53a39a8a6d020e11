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
// listener cannot move to a better address later, so Listen is patient. The second name server is
// asked after nextServerAfter, and gets as much time again to answer.
const listenTimeout = 2 * nextServerAfter

// errCachedAddress replaces the error of a dial to an address that is only remembered, and is not
// in the name servers' last answer. Such an address may belong to another host by now. A refusal by
// that host must not be mistaken for a refusal by the peer that the name stands for.
var errCachedAddress = &net.OpError{Op: "dial", Err: errors.New("no connection at the last known address")}

// Dial connects to addr, which is HOST:PORT, from a socket that is bound to local. It calls dial
// for several addresses of the host in overlapping attempts (Race), and returns the first
// connection that is made. Any later connection is passed to discard.
//
// Dial looks the name up each time, but does not depend on a quick answer:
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

	// Dial addrs, but stop as soon as the look-up brings a new address.
	early, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		if lookup.wait(early, lookUpTimeout) && cache.hasMoved(addr, addrs) {
			cancel()
		}
	})
	c, err = raceKnown(early, addrs, fromDNS, dial, discard)
	cancel()
	watching.Wait()
	// Return if the dial has succeeded. Also return if the peer itself has answered with an error,
	// such as a refusal, unless the name has moved and another host may accept.
	if err == nil || (answered(err) && !cache.hasMoved(addr, addrs)) {
		return c, err
	}

	// The dial has failed. Wait for the look-up, and dial again if it has a new address.
	ended := lookup.wait(ctx, lookUpTimeout)
	switch {
	case cache.hasMoved(addr, addrs):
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

// hasMoved reports whether the name servers' latest answer for name has an address that is not
// among those that were dialled.
func (cache *Cache) hasMoved(name string, dialled []*net.UDPAddr) bool {
	latest, fromDNS := cache.candidates(name)
	return slices.ContainsFunc(latest[:fromDNS], func(a *net.UDPAddr) bool {
		return !contains(dialled, a)
	})
}

// raceKnown calls Race for addrs, which may be empty. The first fromDNS addresses are from the name
// servers. A failure at any other address is reported as errCachedAddress.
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

// Listen resolves addr, which is HOST:PORT, and passes the first address to listen, which is a
// function such as net.Listen. If the name servers give no address in time, it tries the address at
// which the last call of Listen succeeded.
func Listen[L any](
	ctx context.Context,
	cache *Cache,
	network, addr string,
	listen func(network, addr string) (L, error),
) (l L, err error) {
	if !IsName(addr) {
		return listen(network, addr)
	}
	lookup := cache.startLookUp(nil, addr)
	// If the look-up is slow or has failed, try the address that Cache.Reached has recorded for the
	// name at the end of an earlier call. If that fails too, go on waiting for the look-up.
	if !lookup.wait(ctx, listenTimeout) || lookup.err != nil {
		if last := cache.Entries(addr); len(last) > 0 && last[0].Reached != "" {
			l, err = listen(network, last[0].Reached)
			if err == nil {
				return l, nil
			}
		}
	}
	if !lookup.wait(ctx, lookUpTimeout) {
		return l, fmt.Errorf("look up %s: %w", addr, cmp.Or(ctx.Err(), context.DeadlineExceeded))
	}

	addrs, fromDNS := cache.candidates(addr)
	if lookup.err != nil || fromDNS == 0 {
		return l, &net.OpError{
			Op:  "listen",
			Net: network,
			Err: cmp.Or(lookup.err, errors.New("the name has no address")),
		}
	}

	l, err = listen(network, addrs[0].String())
	if err == nil {
		cache.Reached(addr, addrs[0])
	}
	return l, err
}
