package etcdclient

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"net/url"
	"slices"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
)

// This file finds the etcd ports for a command that can ask the cluster.
//
// The nodes know the addresses that they advertise, but not whether this machine reaches them.
// Behind a port-forward or outside a container's network, it may reach only the hosts of
// --endpoints. So the guesses of guessPorts stay among the ports that are tried.

// maxOtherHosts bounds the advertised ports that are tried at hosts which --endpoints lacks. Any
// node serves any keyspace, and each port that drops packets costs an attempt.
const maxOtherHosts = 5

// askCluster adds the ports that the nodes advertise, unless the settings name the ports. If the
// cluster does not tell, the guesses remain.
func (n *Nodes) askCluster(s *cmdline.Settings, c connect.Connection, keyspace string) {
	if !n.ports[0].isGuess || s.Given("etcd-port") {
		return
	}
	ctx, cancel := c.OperationContext()
	defer cancel()
	answer, err := ops.HowToConnect.Call(ctx, c, ops.ConnectRequest{Keyspace: keyspace})
	if err != nil {
		return
	}
	n.addAdvertised(answer.EtcdURLs, s.Text("tls-dir") != "", func() bool {
		return slices.ContainsFunc(n.ports, func(p port) bool { return isThisMachine(ctx, p.host()) })
	})
}

// addAdvertised merges the ports at urls into n.ports, which are guesses. isOnNode reports whether
// this machine is one of the cluster's.
//
// A port without TLS does not prove who answers, and would get the keyspace's values in plain text.
// So it is used only on this machine's loopback, and only if no node has TLS. Any other is left to
// the user, in n.unused.
func (n *Nodes) addAdvertised(urls []string, hasCertificate bool, isOnNode func() bool) {
	secure, plain := parseAdvertised(urls)
	mayUsePlain := len(secure) == 0 && len(plain) > 0 && isOnNode()
	var local []port
	for _, p := range plain {
		if mayUsePlain && shell.IsLoopback(p.addr) {
			local = append(local, p)
		} else {
			n.unused = append(n.unused, "http://"+p.addr)
		}
	}
	if len(local) > 0 && !hasCertificate {
		n.ports = local
		return
	}
	n.ports = withoutRepeats(slices.Concat(local, orderSecure(secure, n.ports)))
}

// parseAdvertised returns the ports at urls, with TLS and without.
func parseAdvertised(urls []string) (secure, plain []port) {
	for _, text := range urls {
		switch u, err := url.Parse(text); {
		case err != nil:
		case u.Scheme == "https":
			secure = append(secure, port{addr: net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "443"))})
		case u.Scheme == "http":
			plain = append(plain, port{addr: net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "80")), plain: true})
		}
	}
	return withoutRepeats(secure), withoutRepeats(plain)
}

// orderSecure returns the advertised ports and the guesses, with the likeliest first:
//  1. the advertised ports at the hosts of the guesses, which this machine is known to reach;
//  2. the guesses;
//  3. their other hosts, which may be nodes under another name, at the first advertised port
//     number;
//  4. the other advertised ports.
func orderSecure(advertised, guesses []port) []port {
	hasHost := func(ports []port, host string) bool {
		return slices.ContainsFunc(ports, func(p port) bool { return p.host() == host })
	}
	var known, renamed, others []port
	for _, p := range advertised {
		switch {
		case hasHost(guesses, p.host()):
			known = append(known, p)
		case shell.DialableHost(p.addr) != "" && len(others) < maxOtherHosts:
			others = append(others, p)
		}
	}
	for _, guess := range guesses {
		if len(advertised) > 0 && !hasHost(advertised, guess.host()) {
			_, number, _ := net.SplitHostPort(advertised[0].addr)
			renamed = append(renamed, port{addr: net.JoinHostPort(guess.host(), number), isGuess: true})
		}
	}
	return slices.Concat(known, guesses, renamed, others)
}

// withoutRepeats keeps the first port at each address.
func withoutRepeats(ports []port) (distinct []port) {
	for _, p := range ports {
		if !slices.ContainsFunc(distinct, func(q port) bool { return q.addr == p.addr }) {
			distinct = append(distinct, p)
		}
	}
	return distinct
}

// isThisMachine reports whether host has an address of this machine. It is false if that is
// unknown.
func isThisMachine(ctx context.Context, host string) bool {
	addrs, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	own, _ := net.InterfaceAddrs()
	return slices.ContainsFunc(addrs, func(addr netip.Addr) bool {
		return addr.IsLoopback() || slices.ContainsFunc(own, func(a net.Addr) bool {
			network, ok := a.(*net.IPNet)
			return ok && network.IP.Equal(addr.AsSlice())
		})
	})
}
