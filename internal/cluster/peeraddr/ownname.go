package peeraddr

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/internal/sys/dnscache"
)

// Debian and many cloud images map a machine's own name to a loopback address. Who tells a node to
// listen at that name means the machine as others reach it, and only the others know which address
// that is. So such a port listens on all addresses, provided that it authenticates its callers.

// peerLookUpTimeout bounds the look-ups that show where the other nodes are. A name of loopback is
// normally in the hosts file, which answers immediately.
const peerLookUpTimeout = time.Second

// debianAlias is the address that Debian gives to a machine's own name.
var debianAlias = netip.AddrFrom4([4]byte{127, 0, 1, 1})

// Self is what a Keeper must know of its node to tell what a name of loopback means.
type Self struct {
	// Own are the node's addresses for its peers, as they were given. Nodes are the known addresses
	// of the cluster's nodes, and may include those.
	Own, Nodes []string
	// Unguarded is the address of a port that does not authenticate its callers, or empty. That
	// port listens only where its name leads.
	Unguarded string
	Log       *slog.Logger
}

// Introduce tells k of its node. Call it before k listens.
func Introduce(k *Keeper, self Self) { k.self = self }

// Dialled returns the address that others dial to reach the socket of k.ListenUDP, which is bound
// to bound. That is bound itself, unless the socket listens on all addresses in place of a name.
func Dialled(k *Keeper, bound string) string {
	_, port, err := net.SplitHostPort(bound)
	if err != nil || k.widened["udp"] == "" {
		return bound
	}
	return net.JoinHostPort(k.widened["udp"], port)
}

// listenAsMeant is dnscache.Listen, but listens on all addresses if addr has the machine's own name
// and that leads to loopback.
func listenAsMeant[L any](
	ctx context.Context,
	k *Keeper,
	network, addr string,
	listen func(network, addr string) (L, error),
) (L, error) {
	k.own = append(k.own, addr)
	return dnscache.Listen(ctx, &k.Book, network, addr, func(network, resolved string) (L, error) {
		at, err := netip.ParseAddrPort(resolved)
		if err != nil || !at.Addr().IsLoopback() || !k.widens(ctx, addr, at.Addr()) {
			return listen(network, resolved)
		}
		k.widened[network] = hostOf(addr)
		return listen(network, netip.AddrPortFrom(netip.IPv4Unspecified(), at.Port()).String())
	})
}

// widens reports whether a port is to listen on all addresses, given that addr leads to the
// loopback address ip. It logs what a user would not expect.
func (k *Keeper) widens(ctx context.Context, addr string, ip netip.Addr) bool {
	host := strings.ToLower(hostOf(addr))
	namesLoopback := strings.Contains(host, "localhost") || host == "ip6-loopback"
	if !dnscache.IsName(addr) || namesLoopback || k.self.Log == nil {
		return false
	}
	here, elsewhere := k.locatePeers(ctx)
	if here && !elsewhere {
		return false // all nodes are on this machine, and may use one port at several addresses
	}

	machine, _ := os.Hostname()
	namesMachine := ip == debianAlias || strings.EqualFold(firstLabel(host), firstLabel(machine))
	namesNode := elsewhere &&
		slices.ContainsFunc(k.self.Own, func(own string) bool { return strings.EqualFold(hostOf(own), host) })
	if addr == k.self.Unguarded || !namesMachine && !namesNode {
		k.self.Log.Warn("a name leads to loopback, so only this machine reaches the port",
			"listen", addr, "address", ip.String(), "next", "if others are to reach it, listen at the machine's IP address")
		return false
	}
	k.self.Log.Info("this machine's name leads to loopback, so the port listens on all addresses",
		"listen", addr, "address", ip.String())
	return true
}

// locatePeers reports whether some other node is on loopback, and whether some is not. A node whose
// name is not found in time counts for neither.
func (k *Keeper) locatePeers(ctx context.Context) (here, elsewhere bool) {
	ctx, cancel := context.WithTimeout(ctx, peerLookUpTimeout)
	defer cancel()
	resolve := k.Book.Resolve
	if resolve == nil {
		resolve = dnscache.Resolve
	}

	var onLoopback, offLoopback atomic.Bool
	var asking sync.WaitGroup
	for _, addr := range k.self.Nodes {
		if slices.Contains(k.self.Own, addr) {
			continue
		}
		asking.Go(func() {
			switch found, err := resolve(ctx, nil, addr); {
			case err != nil:
			case found[0].IP.IsLoopback():
				onLoopback.Store(true)
			default:
				offLoopback.Store(true)
			}
		})
	}
	asking.Wait()
	return onLoopback.Load(), offLoopback.Load()
}

func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
}

func firstLabel(name string) string {
	label, _, _ := strings.Cut(name, ".")
	return label
}
