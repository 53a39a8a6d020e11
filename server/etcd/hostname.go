package etcd

import (
	"context"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
)

// hostNames has the keyspaces that the hosts of a call name. There are two hosts: the one that the
// client has dialled, and the one in the request's Host header. They differ if a client or a proxy
// uses one TLS connection for several hosts. Only isNoted ever changes.
type hostNames struct {
	// hostHeader and catalogVersion are what the other fields were derived from.
	hostHeader     string
	catalogVersion uint64
	// selected is the keyspace that the dialled host selects, or "". It need not exist.
	selected string
	// existing has the keyspaces that the two hosts name, as far as they exist. One that was
	// deleted counts too, unless the node's certificate lists its host, which may be a load
	// balancer's.
	existing [2]naming
	// shared has those of the two hosts that would name a keyspace if it existed, as that of a load
	// balancer does. isNoted says that they are in Server.sharedHosts.
	shared  [2]string
	isNoted atomic.Bool
}

// namedByHosts returns the keyspaces that the call's hosts name. The connection keeps the result
// until the header or the catalog changes.
//
// As a rule, the host's first label is the keyspace: shop.etcd.example.com selects shop. But
// clients also reach the cluster under names that mean no keyspace, such as that of a load
// balancer. These are told apart in steps:
//
//  1. keyspaceOfHost compares the host with the names in the node's certificate. Usually that
//     decides.
//  2. If a doubt remains, the host selects a keyspace only if one of that name exists or has
//     existed (IsKeyspaceName).
//  3. The local catalog may lag, so the node asks group 0 before it concludes that there is no such
//     keyspace (catchUpOnHost). It then remembers the label as an alias, which is just another name
//     for the cluster.
//
// If the client was shown a keyspace's own server certificate, the host selects that keyspace.
func (c *call) namedByHosts() (*hostNames, error) {
	s, last := c.server, c.conn.lastHosts.Load()
	sameHeader := last != nil && last.hostHeader == c.hostHeader
	if sameHeader && last.catalogVersion == s.host.View().Topology.Version {
		return last, nil
	}

	dialled, ifItExists := c.conn.serverCertKeyspace, false
	if dialled == "" {
		dialled, ifItExists = s.keyspaceOfHost(c.dialled())
	}
	inHeader, headerIsListed := c.namedByHeader()
	// Group 0 is not asked again after a change of the catalog. So an open connection goes on while
	// group 0 has no leader.
	if !sameHeader {
		if err := c.catchUpOnHosts(dialled, inHeader, ifItExists); err != nil {
			return nil, err
		}
	}

	view := s.host.View()
	names := &hostNames{hostHeader: c.hostHeader, catalogVersion: view.Topology.Version}
	if !ifItExists || certauth.IsKeyspaceName(view, dialled) {
		names.selected = dialled
	}
	hosts := [...]string{c.dialled(), hostOf(firstAddress(c.hostHeader))}
	isListed := [...]bool{ifItExists, headerIsListed}
	for i, host := range [...]naming{{byDialledHost, dialled}, {byHostHeader, inHeader}} {
		_, exists := view.Keyspace(host.keyspace)
		if exists || (host.keyspace != "" && !isListed[i] && certauth.IsKeyspaceName(view, host.keyspace)) {
			names.existing[i] = host
		} else if host.keyspace != "" && len(hosts[i]) <= maxHostBytes {
			names.shared[i] = hosts[i]
		}
	}
	// A call that may not ask group 0 must not keep the next call from doing so.
	if !c.skipsLookups {
		c.conn.lastHosts.Store(names)
	}
	return names, nil
}

// noteSharedHosts records the hosts by which a call has been let into a keyspace that they do not
// name. A new keyspace of such a name would lock that client out. If only a wildcard covers a load
// balancer, its clients are the only evidence of it.
func (c *call) noteSharedHosts() {
	names := c.conn.lastHosts.Load()
	if names == nil || names.isNoted.Load() {
		return
	}
	for _, host := range names.shared {
		// The local catalog may have lacked the call's own keyspace when names was made.
		if label, _, _ := strings.Cut(host, "."); label != "" && label != c.requestedKeyspace {
			c.server.sharedHosts.Add(host)
		}
	}
	names.isNoted.Store(true)
}

// hosts returns the host names by which clients reach this port, apart from those of keyspaces.
func (s *Server) hosts() []string { return slices.Concat(s.certifiedNames(), s.sharedHosts.Sorted()) }

// namedByHeader returns the keyspace that a client would select by dialling the host in the call's
// Host header. It returns "" if the client has dialled that very host. It also does for the host
// of any node, because some clients send their first endpoint in the header to all nodes.
func (c *call) namedByHeader() (name string, ifItExists bool) {
	host := hostOf(firstAddress(c.hostHeader))
	if host == c.dialled() {
		return "", false
	}
	s := c.server
	if shown := s.serverCertificates().shownAt(host); shown.keyspace != "" {
		return shown.keyspace, false
	}
	advertises := func(n catalog.Node) bool { return hostOf(s.advertised(n.ID).Host) == host }
	if slices.ContainsFunc(s.host.View().Topology.Nodes, advertises) {
		return "", false
	}
	return s.keyspaceOfHost(host)
}

// catchUpOnHosts makes sure that the local catalog is not too old to know the keyspaces that the
// two hosts name. ifItExists is the result of keyspaceOfHost for the dialled one.
func (c *call) catchUpOnHosts(dialled, inHeader string, ifItExists bool) error {
	c.tryToConfirmHost(inHeader)
	if c.conn.rights.Keyspace != "" {
		c.tryToConfirmHost(dialled)
	} else if ifItExists {
		return c.catchUpOnHost(dialled)
	}
	return nil
}

// tryToConfirmHost is confirmHost for a host that does not choose the call's keyspace, and can only
// contradict it. The call goes on without an answer, so that it does not depend on group 0.
func (c *call) tryToConfirmHost(name string) {
	if name == "" || c.skipsLookups {
		return
	}
	if meta, _ := c.server.host.Replica(wire.MetadataGroup); meta.Leader == wire.NoNode {
		return
	}
	ctx, cancel := context.WithTimeout(c.ctx, c.server.cfg.ElectionTimeout)
	defer cancel()
	brief := c.withContext(ctx)
	brief.window = c.window
	_ = brief.confirmHost(name)
}

// confirmHost brings the local catalog up to date if it has no keyspace with the dialled name. It
// is called for a client whose certificate is from a CA outside the cluster. If the name is no
// keyspace, such a client gets the default keyspace of its CA. With a lagging catalog, that would
// be the wrong keyspace.
//
// Group 0 is not asked if the name is a known keyspace, a known alias, or not valid for a keyspace.
func (c *call) confirmHost(name string) error {
	_, exists := c.server.host.View().Keyspace(name)
	if exists || inside.Host(c.server.host).Names().Aliases.Has(name) || catalog.CheckKeyspaceName(name) != nil {
		return nil
	}
	return c.catchUpOnHost(name)
}

// catchUpOnHost brings the local catalog up to date if it has no keyspace of the dialled name. If
// group 0 confirms that there is none, the name is remembered as an alias of the cluster.
func (c *call) catchUpOnHost(name string) error {
	aliases := &inside.Host(c.server.host).Names().Aliases
	// If group 0 has no leader, lookUp normally fails. With bestEffort it uses the newest catalog
	// that it can reach instead. That is good enough for a known alias, and for a health check or
	// an anonymous caller (acceptsStaleNames). Such an answer may be out of date, so it adds
	// no alias.
	bestEffort := c.acceptsStaleNames() || aliases.Has(name)
	if _, err := c.lookUp(name, bestEffort); status.Code(err) != codes.NotFound {
		return err
	}
	if !bestEffort {
		aliases.Add(name)
	}
	return nil
}

// blameHost returns the error for a call whose host name chooses a missing keyspace. The client may
// never have seen that name: nginx sends the name of its upstream block. The error stays notFound
// if the name is surely meant as a keyspace.
func (c *call) blameHost(notFound error) error {
	name, host := c.hostKeyspace, c.dialled()
	if host == "" || isMadeUpHost(host) || name == DefaultKeyspace ||
		certauth.IsKeyspaceName(c.server.host.View(), name) {
		return notFound
	}
	return status.Errorf(codes.NotFound,
		"flotilla: there is no keyspace %.64q, which the host name %.100q chooses: see `flotilla keyspace list`; "+
			"if that is the name of a proxy or its upstream, have it pass on the client's host, or log in as USER@KEYSPACE",
		name, host)
}

// dialled returns the host that the client has asked for, or "" if it has named none. That is the
// server name of the TLS handshake or, on a port without TLS, the host header.
func (c *call) dialled() string {
	if c.server.cfg.Plain {
		return hostOf(firstAddress(c.hostHeader))
	}
	return hostOf(c.conn.serverName)
}

// keyspaceOfHost returns the keyspace that a host name selects, or "".
//
// A host that the node's certificate lists by its full name, and not only by a wildcard, may be a
// load balancer. For such a host ifItExists is true: it selects the keyspace only if that exists or
// has existed. Any other host always selects a keyspace, so that a mistyped name fails instead of
// reaching another keyspace.
func (s *Server) keyspaceOfHost(host string) (name string, ifItExists bool) {
	// These select no keyspace: text that is no host name, an IP address, and the node's own names.
	if !hostName.MatchString(host) ||
		isAddress(host) ||
		host == "localhost" ||
		host == hostOf(s.advertised(s.host.NodeID()).Host) {
		return "", false
	}
	name, _, _ = strings.Cut(host, ".")
	listed := func(name string) bool {
		return slices.ContainsFunc(s.certifiedNames(), func(n string) bool {
			return strings.EqualFold(n, name)
		})
	}
	// The certificate has both this name and a wildcard below it, such as etcd.example.com and
	// *.etcd.example.com. So this is the cluster's own name, and only the hosts that match the
	// wildcard select keyspaces.
	if listed(host) && listed("*."+host) {
		return "", false
	}
	return name, listed(host)
}

// hostName matches what a user may have typed as the name of a host, in lower case.
var hostName = regexp.MustCompile(`^[\pL\pN_-][\pL\pN_.-]*$`)

// firstAddress returns the first host and port in a host header. Some gRPC libraries put more than
// that into the header. etcdctl 3.4 sends a URL. gRPC's C core sends a list of addresses. etcd's
// client 3.5.0 sends its endpoints as "#initially=[A;B]".
func firstAddress(header string) string {
	if plain, err := url.PathUnescape(header); err == nil {
		header = plain
	}
	if list, found := strings.CutPrefix(header, "#initially=["); found {
		header = strings.TrimSuffix(list, "]")
	}
	if end := strings.IndexAny(header, ",;"); end >= 0 {
		header = header[:end]
	}
	if _, rest, found := strings.Cut(header, "://"); found {
		header, _, _ = strings.Cut(rest, "/")
	}
	return header
}

// hostOf returns the host of an address, in lower case and without a final dot.
func hostOf(address string) string {
	return strings.ToLower(strings.TrimSuffix((&url.URL{Host: address}).Hostname(), "."))
}

func isAddress(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}
