package etcd

import (
	"cmp"
	"fmt"
	"net"
	"net/url"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
)

// memberList serves etcd's MemberList. It lists the nodes that serve etcd's API. None is marked as
// a learner, because every node takes every request. A node without an etcd port is left out,
// because clients expect a client URL for every started member.
//
// Clients replace their endpoints with the URLs in this list. Many keyspaces share each node, so
// each URL must lead this client to the same keyspace again (clientURLs). That depends on how the
// client has selected its keyspace:
//
//   - c.hostKeyspace is set if the dialled host name has selected it, as shop.etcd.example.com
//     selects shop.
//   - c.pathKeyspace is set if the gRPC path names it, which works at any host.
//   - c.conn.serverCertKeyspace is set if the dialled host name is in the keyspace's own server
//     certificate.
//   - Otherwise the client's certificate or its login has selected it, or it is the default
//     keyspace.
func (c *call) memberList(message []byte) (encoded, error) {
	var request pb.MemberListRequest
	if err := decode(message, &request); err != nil {
		return nil, err
	}
	// The call has no keyspace if its caller has yet to log in.
	if c.keyspace.group == nil {
		return c.membersBeforeLogin(&request)
	}
	// The result of summary is not needed. It is called because a read fails without a quorum or a
	// leader, and brings the term in the response's header up to date. needsLeader says that the
	// client wants an error from a node that knows no leader. The argument allows a stale read
	// unless the request is linearizable. If no check is needed, learnTerm updates only the term.
	if request.Linearizable || c.needsLeader {
		if _, err := c.summary(!request.Linearizable); err != nil {
			return nil, err
		}
	} else {
		c.learnTerm()
	}
	return encode(&pb.MemberListResponse{Header: c.header(0), Members: c.members()})
}

// membersBeforeLogin answers MemberList for a caller that has not logged in. Some clients, such as
// Patroni, ask for the members first. The answer has the client URLs, but reveals nothing about any
// keyspace.
func (c *call) membersBeforeLogin(request *pb.MemberListRequest) (encoded, error) {
	if request.Linearizable || !c.conn.isAnonymous() {
		return nil, c.loginNeeded()
	}
	var err error
	// Set hostKeyspace to the keyspace that the host name suggests, whether or not it exists, so
	// that the URLs do not reveal whether it does. For a caller with a token, the earlier selection
	// of the keyspace (choose) has set the field only if that keyspace exists.
	c.hostKeyspace, err = c.namedByHost()
	if err != nil {
		return nil, err
	}
	response := &pb.MemberListResponse{
		Header:  &pb.ResponseHeader{MemberId: uint64(c.server.host.NodeID())},
		Members: c.members(),
	}
	for _, m := range response.Members {
		m.PeerURLs = nil
	}
	return encode(response)
}

// members returns an entry for each node that is not removed, and that has a client URL for this
// caller. This node always has one.
func (c *call) members() (members []*pb.Member) {
	for _, n := range c.server.host.View().Topology.Nodes {
		urls := c.clientURLs(n.ID)
		if urls == nil && n.ID == c.server.host.NodeID() {
			urls = []string{c.dialledURL()}
		}
		if n.State != catalog.NodeRemoved && urls != nil {
			members = append(members, &pb.Member{
				ID:         uint64(n.ID),
				Name:       fmt.Sprintf("node-%d", n.ID),
				PeerURLs:   []string{"quic://" + n.Addr},
				ClientURLs: urls,
			})
		}
	}
	return members
}

// clientURLs returns the URL at which this client finds its keyspace at the given node, or nil if
// there is none. Clients replace their endpoints with these URLs. So a client that has chosen its
// keyspace by host name must never get a node's bare address, which is its URL as advertised and
// would lead to another keyspace.
func (c *call) clientURLs(node flotilla.NodeID) []string {
	s := c.server
	u, dialled := s.advertised(node), c.dialled()
	// Leave out a node that advertises no URL. Also leave out a node that uses TLS while this one
	// does not (cfg.Plain), or the reverse. Without TLS, the client's certificate would not select
	// its keyspace.
	if u.Host == "" || (u.Scheme == "http") != s.cfg.Plain {
		return nil
	}

	// u is the URL that the listed node advertises, and own is that of this node. dialled and port
	// are the host and the port that the client has asked for.
	own := s.advertised(s.host.NodeID())
	switch port := (&url.URL{Host: firstAddress(c.hostHeader)}).Port(); {
	case c.conn.serverCertKeyspace != "":
		// The client was shown its keyspace's own certificate, and can verify no other host name.
		u.Host = net.JoinHostPort(dialled, cmp.Or(port, u.Port(), "443"))
	case !c.needsHostName():
		// The advertised URL leads this client to its keyspace.
	case dialled == c.hostKeyspace+"."+hostOf(own.Host) && !isAddress(u.Hostname()):
		// The client has dialled KEYSPACE.HOST, where HOST is what this node advertises. So each
		// node has its own wildcard name. For example, a client that has dialled
		// shop.n1.example.com gets shop.n2.example.com for the node n2.example.com. That needs the
		// listed node to advertise a name, and not an IP address.
		u.Host = c.hostKeyspace + "." + u.Host
	case port == "" || port == own.Port():
		// The client has dialled this node's own port. Keep its host name, with the other
		// node's port.
		u.Host = net.JoinHostPort(dialled, cmp.Or(u.Port(), "443"))
	default:
		// The client has dialled another port, such as a load balancer's. Keep its host and port.
		u.Host = net.JoinHostPort(dialled, port)
	}
	return []string{u.String()}
}

// needsHostName reports whether the client would reach another keyspace if it dialled a node's bare
// address in place of the host name that it has used.
func (c *call) needsHostName() bool {
	if c.hostKeyspace == "" || c.pathKeyspace != "" {
		// The host name has selected no keyspace, or the gRPC path selects it.
		return false
	}
	if c.hostKeyspace == DefaultKeyspace {
		// A bare address leads to the default keyspace too. But it would lead a client with a
		// certificate of a tenant's own CA to that tenant's keyspace.
		return c.conn.credential.kind == foreignCertificate
	}
	return true
}

// dialledURL returns the URL by which the client has reached this node. It is used if the node
// advertises no URL.
func (c *call) dialledURL() string {
	u := url.URL{Scheme: "https", Host: firstAddress(c.hostHeader)}
	if c.server.cfg.Plain {
		u.Scheme = "http"
	}
	if _, _, err := net.SplitHostPort(u.Host); err != nil {
		_, port, _ := net.SplitHostPort(c.conn.raw.LocalAddr().String())
		u.Host = net.JoinHostPort(c.dialled(), port)
	}
	return u.String()
}

// advertised returns the URL in a node's Config.EtcdAddr, or the zero URL.
func (s *Server) advertised(node flotilla.NodeID) url.URL {
	if u, err := url.Parse(s.host.EtcdAddr(node)); err == nil {
		return *u
	}
	return url.URL{}
}
