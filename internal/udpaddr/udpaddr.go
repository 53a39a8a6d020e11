// Package udpaddr resolves UDP addresses within a context, which net.ResolveUDPAddr cannot do.
package udpaddr

import (
	"cmp"
	"context"
	"net"
	"net/netip"
)

// Resolve looks up HOST:PORT on network "ip", "ip4" or "ip6". An empty host means 0.0.0.0.
// If the host is a name, choose picks one of its addresses. Nothing is cached, because names move.
func Resolve(ctx context.Context, network, addr string, choose func([]netip.Addr) netip.Addr) (*net.UDPAddr, error) {
	host, service, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	port, err := net.DefaultResolver.LookupPort(ctx, "udp", service)
	if err != nil {
		return nil, err
	}
	ip, err := netip.ParseAddr(cmp.Or(host, "0.0.0.0"))
	if err != nil {
		ips, err := net.DefaultResolver.LookupNetIP(ctx, network, host)
		if err != nil {
			return nil, err
		}
		ip = choose(ips)
	}
	return net.UDPAddrFromAddrPort(netip.AddrPortFrom(ip.Unmap(), uint16(port))), nil
}
