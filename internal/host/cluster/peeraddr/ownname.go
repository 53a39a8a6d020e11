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

// Debian and many cloud images map a machine's own host name to a loopback address. A node that is
// told to listen on that name would then be unreachable from other machines, which is not what the
// operator means. The node cannot find the right address either, because only the other machines
// know what the name resolves to for them.
//
// So the node widens such a port: it listens on all addresses instead of the loopback address. A
// port is widened only if it authenticates its callers. shouldListenOnAll has the exact rules.
// Keeper is the type that caches a node's addresses and opens its sockets.

// peerLookUpTimeout bounds the look-ups of the other nodes' names in locatePeers. It can be short,
// because a name that resolves to loopback is normally in the hosts file, which is read
// immediately.
const peerLookUpTimeout = time.Second

// debianAlias is the address that Debian gives to a machine's own name.
var debianAlias = netip.AddrFrom4([4]byte{127, 0, 1, 1})

// Self describes a Keeper's node. The Keeper uses it to decide whether to widen a port.
type Self struct {
	// Own are the addresses at which peers reach this node, as the operator has written them. Nodes
	// are the known addresses of the cluster's nodes, and may include addresses from Own.
	Own, Nodes []string
	// Unguarded is the address of a port that does not authenticate its callers, or empty. That
	// port is never widened.
	Unguarded string
	Log       *slog.Logger
}

// Introduce gives k the description of its node. Call it before k listens. Without it, k widens
// no port.
func Introduce(k *Keeper, self Self) { k.self = self }

// Dialled returns the address that other nodes must dial to reach the socket that k.ListenUDP has
// opened. bound is the socket's local address.
func Dialled(k *Keeper, bound string) string { return Named(k.udpAddr, bound) }

// Named returns the address to advertise for a socket that was told to listen on configured, and
// has bound the address bound. A host name stays a name, because certificates list it, and it may
// lead elsewhere later: 10.0.0.1:7000 and a widened 0.0.0.0:7000 become myhost:7000. A socket on
// loopback keeps its address, which tells the reader that no other machine reaches it.
func Named(configured, bound string) string {
	host, port, err := net.SplitHostPort(bound)
	if err != nil || !dnscache.IsName(configured) || net.ParseIP(host).IsLoopback() {
		return bound
	}
	return net.JoinHostPort(hostOf(configured), port)
}

// listenAsMeant resolves addr and calls listen with the result, as dnscache.Listen does. If the
// result is a loopback address and the port is to be widened, it listens on all addresses instead.
func listenAsMeant[L any](
	ctx context.Context,
	k *Keeper,
	network, addr string,
	listen func(network, addr string) (L, error),
) (L, error) {
	k.listenNames = append(k.listenNames, addr)
	if network == "udp" {
		k.udpAddr = addr
	}
	return dnscache.Listen(ctx, &k.Book, network, addr, func(network, resolved string) (L, error) {
		at, err := netip.ParseAddrPort(resolved)
		if err != nil || !at.Addr().IsLoopback() || !k.shouldListenOnAll(ctx, addr, at.Addr()) {
			return listen(network, resolved)
		}
		return listen(network, netip.AddrPortFrom(netip.IPv4Unspecified(), at.Port()).String())
	})
}

// shouldListenOnAll reports whether the port at addr, which resolves to the loopback address ip, is
// to listen on all addresses. If a user might not expect the decision, it is logged.
func (k *Keeper) shouldListenOnAll(ctx context.Context, addr string, ip netip.Addr) bool {
	host := strings.ToLower(hostOf(addr))
	namesLoopback := strings.Contains(host, "localhost") || host == "ip6-loopback"
	// A literal IP address or a name such as localhost asks for loopback on purpose. Log is nil if
	// Introduce has not been called.
	if !dnscache.IsName(addr) || namesLoopback || k.self.Log == nil {
		return false
	}
	peers := k.locatePeers(ctx)
	// All nodes are on this machine. They may use the same port number at different loopback
	// addresses, so none of them may take that port on all addresses.
	if peers.someHere && !peers.someElsewhere {
		return false
	}

	isMachineName := namesThisMachine(host, ip)
	isDialledFromElsewhere := peers.someElsewhere && k.isOwnHost(host)
	isMeantForOthers := isMachineName || isDialledFromElsewhere
	if !isMeantForOthers || addr == k.self.Unguarded {
		k.self.Log.Warn("a host name resolves to a loopback address, so only this machine reaches the port",
			"listen", addr, "address", ip.String(), "next", "if others are to reach it, listen at the machine's IP address")
		return false
	}
	k.self.Log.Info("this machine's host name resolves to a loopback address, so the port listens on all addresses",
		"listen", addr, "address", ip.String())
	return true
}

// namesThisMachine reports whether host, which resolves to ip, is the machine's own host name.
func namesThisMachine(host string, ip netip.Addr) bool {
	machine, _ := os.Hostname()
	return ip == debianAlias || strings.EqualFold(firstLabel(host), firstLabel(machine))
}

// isOwnHost reports whether host is a name by which peers reach this node.
func (k *Keeper) isOwnHost(host string) bool {
	return slices.ContainsFunc(k.self.Own, func(own string) bool {
		return strings.EqualFold(hostOf(own), host)
	})
}

// peerLocations says on which machines the other nodes run.
type peerLocations struct {
	someHere      bool // at least one node's name resolves to loopback
	someElsewhere bool // at least one node's name resolves to another address
}

// locatePeers looks up the addresses of the other nodes. It ignores a node whose name is not
// resolved in time.
func (k *Keeper) locatePeers(ctx context.Context) peerLocations {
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
	return peerLocations{someHere: onLoopback.Load(), someElsewhere: offLoopback.Load()}
}

func hostOf(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return host
}

func firstLabel(name string) string {
	label, _, _ := strings.Cut(name, ".")
	return label
}
