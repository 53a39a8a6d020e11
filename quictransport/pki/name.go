package pki

import (
	"crypto/x509"
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"flotilla/raft/wire"
)

// Scheme is the URI scheme of names in certificates.
const Scheme = "flotilla"

// Role says whether a certificate belongs to a node or a client.
type Role uint8

// The roles. 0 is no role.
const (
	// RoleNode is a member of the cluster. It may use every protocol.
	RoleNode Role = 1
	// RoleClient may speak the client protocol only.
	RoleClient Role = 2
)

// String returns "node" or "client".
func (r Role) String() string {
	switch r {
	case RoleNode:
		return "node"
	case RoleClient:
		return "client"
	}
	return fmt.Sprintf("role %d", uint8(r))
}

// Name is the identity in a certificate. It is stored there as a URI, either
// flotilla://CLUSTER/node/ID or flotilla://CLUSTER/client.
type Name struct {
	Cluster string
	Role    Role
	// Node is the node's id for RoleNode, wire.NoNode otherwise.
	Node wire.NodeID
}

// NodeName returns the name of the node id in a cluster.
func NodeName(cluster string, id wire.NodeID) Name {
	return Name{Cluster: cluster, Role: RoleNode, Node: id}
}

// ClientName returns the name that all clients of a cluster share.
func ClientName(cluster string) Name { return Name{Cluster: cluster, Role: RoleClient} }

// String returns the name's URI.
func (n Name) String() string { return n.uri().String() }

func (n Name) uri() *url.URL {
	path := "/client"
	if n.Role == RoleNode {
		path = "/node/" + n.Node.String()
	}
	return &url.URL{Scheme: Scheme, Host: n.Cluster, Path: path}
}

// Validate returns an error if n is not a legal name for a certificate.
func (n Name) Validate() error {
	if err := ValidateCluster(n.Cluster); err != nil {
		return err
	}
	switch {
	case n.Role == RoleNode && (n.Node == wire.NoNode || n.Node > wire.MaxNodeID):
		return fmt.Errorf("node id %d: must be 1 to 2^63-1", uint64(n.Node))
	case n.Role == RoleClient && n.Node != wire.NoNode:
		return fmt.Errorf("client name with node id %d", uint64(n.Node))
	case n.Role != RoleNode && n.Role != RoleClient:
		return fmt.Errorf("%v is neither node nor client", n.Role)
	}
	return nil
}

// ValidateCluster returns an error unless name is a legal cluster name. That is 1 to 63 characters
// of a-z, 0-9, '-' and '.', with a letter or digit at both ends, and no two dots in a row. Upper
// case is refused because the name becomes the host of a URI, where case is ignored.
func ValidateCluster(name string) error {
	if name == "" || len(name) > maxClusterName {
		return fmt.Errorf("cluster name %q: must have 1 to %d characters", name, maxClusterName)
	}
	for i := range len(name) {
		c := name[i]
		alphanumeric := (c >= 'a' && c <= 'z') || (c >= '0' && c <= '9')
		innerSeparator := i > 0 && i < len(name)-1 && (c == '-' || (c == '.' && name[i-1] != '.'))
		if !alphanumeric && !innerSeparator {
			return fmt.Errorf("cluster name %q: only a-z, 0-9 and inner '-' and '.' are allowed", name)
		}
	}
	return nil
}

// ParseName parses a name's URI.
func ParseName(uri string) (Name, error) {
	u, err := url.Parse(uri)
	if err != nil {
		return Name{}, fmt.Errorf("parse name: %w", err)
	}
	return parseURI(u)
}

func parseURI(u *url.URL) (Name, error) {
	n := Name{Cluster: u.Host, Role: RoleClient}
	if id, ok := strings.CutPrefix(u.Path, "/node/"); ok {
		v, err := strconv.ParseUint(id, 10, 64)
		if err != nil {
			return Name{}, fmt.Errorf("parse name %q: node id: %w", u, err)
		}
		n.Role, n.Node = RoleNode, wire.NodeID(v)
	} else if u.Path != "/client" {
		return Name{}, fmt.Errorf("parse name %q: neither /node/ID nor /client", u)
	}

	if err := n.Validate(); err != nil {
		return Name{}, fmt.Errorf("parse name %q: %w", u, err)
	}
	// One name has one canonical form: user info, queries, "+1" or "01" as an id are refused.
	if n.String() != u.String() {
		return Name{}, fmt.Errorf("parse name %q: want %q", u, n)
	}
	return n, nil
}

// NameOf returns the flotilla name in cert. It fails unless there is exactly one.
//
// It also fails for a restricted certificate, whose URI grants less than AllRights. Otherwise a
// caller that looks only at the name would let the holder do everything. Use RightsOf to read such
// a certificate.
func NameOf(cert *x509.Certificate) (Name, error) {
	u, err := uriOf(cert)
	if err != nil {
		return Name{}, err
	}
	return parseURI(u)
}

// uriOf returns the only URI of Scheme in cert.
func uriOf(cert *x509.Certificate) (*url.URL, error) {
	var found []*url.URL
	for _, u := range cert.URIs {
		if u.Scheme == Scheme {
			found = append(found, u)
		}
	}
	if len(found) != 1 {
		return nil, fmt.Errorf("certificate %q carries %d names of scheme %s, want 1",
			cert.Subject.CommonName, len(found), Scheme)
	}
	return found[0], nil
}
