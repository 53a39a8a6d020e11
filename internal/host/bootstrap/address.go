package bootstrap

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// maxNodes is the largest tested cluster.
const maxNodes = 64

// CheckNodes validates the ids and addresses of a cluster's first nodes. It returns a list with a
// *catalog.ConfigError for each problem that shows in those alone. Each call of errs.If adds an
// error to that list if its condition is true.
func CheckNodes(nodes map[wire.NodeID]string) (errs Faults) {
	errs.If(len(nodes) > maxNodes, "%d nodes, %d at most", len(nodes), maxNodes)
	seen := map[string]wire.NodeID{}
	for _, id := range slices.Sorted(maps.Keys(nodes)) {
		addr := nodes[id]
		_, _, err := net.SplitHostPort(addr)
		errs.If(id == wire.NoNode || id > wire.MaxNodeID, "initial cluster: node id %d: must be 1 to 2^63-1", id)
		errs.If(err != nil, "initial cluster: node %d: %q is not HOST:PORT", id, addr)
		errs.If(seen[addr] != 0, "initial cluster: nodes %d and %d share the address %s", seen[addr], id, addr)
		seen[addr] = id
	}
	return errs
}

// CheckSelf checks that self is in the list with an address that others can dial. If advertise is
// set, it must be that address.
func (p *Plan) CheckSelf(self wire.NodeID, advertise string) error {
	addr, listed := p.Nodes[self]
	host, _, _ := net.SplitHostPort(addr)
	ip, _ := netip.ParseAddr(host)
	switch {
	case !listed:
		return &catalog.ConfigError{Text: fmt.Sprintf("node %d is not in the initial cluster %s", self, ListText(p.Nodes))}
	case advertise != "" && advertise != addr:
		return &catalog.ConfigError{
			Text: fmt.Sprintf("the initial cluster has node %d at %s, but it advertises %s", self, addr, advertise),
		}
	case host == "" || ip.IsUnspecified():
		return &catalog.ConfigError{
			Text: fmt.Sprintf("other nodes cannot connect to %s: advertise an address of this machine", addr),
		}
	}
	return nil
}

// Elsewhere reports whether a node clearly listens at another address (listen) than the one at
// which its peers dial it (registered). That is so if the ports differ, or if the hosts are
// different IP addresses. A wildcard such as 0.0.0.0 in listen matches any host. Elsewhere resolves
// no names and knows nothing of port forwarding.
func Elsewhere(listen, registered string) bool {
	host, port, errListen := net.SplitHostPort(listen)
	dialled, dialledPort, errDialled := net.SplitHostPort(registered)
	if errListen != nil || errDialled != nil {
		return false
	}
	here, errHere := netip.ParseAddr(host)
	there, errThere := netip.ParseAddr(dialled)
	known := errHere == nil && errThere == nil && !here.IsUnspecified()
	return port != dialledPort || (known && here.Unmap() != there.Unmap())
}
