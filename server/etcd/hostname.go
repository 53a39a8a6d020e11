package etcd

import (
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/binding"
)

// hostChoice is the keyspace that an authority has named on one connection, or "" if it names none.
type hostChoice struct{ authority, keyspace string }

// namedByHost returns the name of the keyspace that the dialled host selects, or "". The keyspace need not exist.
func (c *call) namedByHost() (string, error) {
	if last := c.conn.named.Load(); last != nil && last.authority == c.authority {
		return last.keyspace, nil
	}
	name, ifItExists := c.server.keyspaceIn(c.dialled())
	var err error
	if ifItExists {
		_, err = c.find(name)
	} else if name != "" && c.conn.credential.kind == foreignCertificate {
		// If this node has not yet heard of a new keyspace, it would take the name for its own, and lead the client to another keyspace.
		_, err = c.lookUp(name, true)
	}
	if err != nil && status.Code(err) != codes.NotFound {
		return "", err
	}
	if ifItExists && !binding.IsKeyspaceName(c.server.host.View(), name) {
		name = ""
	}
	c.conn.named.Store(&hostChoice{c.authority, name})
	return name, nil
}

// dialled returns the host that the client has asked for, or "" if it has named none.
func (c *call) dialled() string {
	if c.server.cfg.Plain {
		return hostOf(firstAddress(c.authority))
	}
	return hostOf(c.conn.serverName)
}

// keyspaceIn returns the keyspace that a host name selects, or "". A name that is spelled out in the node's certificate may be that
// of a load balancer, so it counts only if there is or was such a keyspace. Any other name always counts, because it may be mistyped.
func (s *Server) keyspaceIn(host string) (name string, ifItExists bool) {
	if !hostName.MatchString(host) || isAddress(host) || host == "localhost" || host == hostOf(s.advertised(s.host.NodeID()).Host) {
		return "", false
	}
	name, _, _ = strings.Cut(host, ".")
	listed := func(name string) bool {
		return slices.ContainsFunc(s.certifiedNames(), func(n string) bool { return strings.EqualFold(n, name) })
	}
	if listed(host) && listed("*."+host) { // the keyspaces are below this name
		return "", false
	}
	return name, listed(host)
}

// hostName matches what a user may have typed as the name of a host, in lower case.
var hostName = regexp.MustCompile(`^[\pL\pN_-][\pL\pN_.-]*$`)

// firstAddress returns the host and port in an authority. Some gRPC libraries put more there: etcdctl 3.4 a URL, gRPC's C core a
// list of addresses, and etcd's client 3.5.0 its endpoints as "#initially=[A;B]".
func firstAddress(authority string) string {
	if plain, err := url.PathUnescape(authority); err == nil {
		authority = plain
	}
	if list, found := strings.CutPrefix(authority, "#initially=["); found {
		authority = strings.TrimSuffix(list, "]")
	}
	if end := strings.IndexAny(authority, ",;"); end >= 0 {
		authority = authority[:end]
	}
	if _, rest, found := strings.Cut(authority, "://"); found {
		authority, _, _ = strings.Cut(rest, "/")
	}
	return authority
}

// hostOf returns an authority's host, in lower case and without a final dot.
func hostOf(authority string) string {
	return strings.ToLower(strings.TrimSuffix((&url.URL{Host: authority}).Hostname(), "."))
}

func isAddress(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}
