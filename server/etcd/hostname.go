package etcd

import (
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/catalog"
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
	if ifItExists {
		if _, err := c.find(name); err != nil && status.Code(err) != codes.NotFound {
			return "", err
		}
		if !binding.IsKeyspaceName(c.server.host.View(), name) {
			name = ""
		}
	}
	c.conn.named.Store(&hostChoice{c.authority, name})
	return name, nil
}

// maxClusterNames bounds a node's clusterNames, because clients choose them.
const maxClusterNames = 1024

// clusterNames are first labels of dialled hosts that group 0 has confirmed to be no keyspace's, such as that of a load balancer
// under a wildcard. Their clients can connect again while group 0 is out of reach. The zero value is ready, and safe for concurrent use.
type clusterNames struct {
	mu  sync.RWMutex
	set map[string]bool
}

func (n *clusterNames) has(name string) bool {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return n.set[name]
}

func (n *clusterNames) add(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.set == nil || len(n.set) >= maxClusterNames { // those in use are confirmed again by their next call
		n.set = map[string]bool{}
	}
	n.set[strings.Clone(name)] = true
}

// confirmHost catches up with group 0 before this node first ignores a dialled name. The name may be that of a keyspace which the node
// has not heard of, and its clients would then land in the one that their CA is bound to.
func (c *call) confirmHost(name string) error {
	if _, exists := c.server.host.View().Keyspace(name); exists || c.server.clusterNames.has(name) || catalog.CheckKeyspaceName(name) != nil {
		return nil
	}
	if _, err := c.find(name); status.Code(err) != codes.NotFound {
		return err
	}
	if !c.diagnoses { // for a health check, find does not insist on group 0
		c.server.clusterNames.add(name)
	}
	return nil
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
