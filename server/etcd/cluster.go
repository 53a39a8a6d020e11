package etcd

import (
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// memberList serves etcd's MemberList. It lists the nodes that serve etcd's API. None is marked as
// a learner, because every node takes every request. A node without an etcd port is left out,
// because clients expect a client URL for every started member.
// clienturls.go derives the URLs.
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
	// Set hostKeyspace to the keyspace that the host name suggests, whether or not it exists, so
	// that the URLs do not reveal whether it does. For a caller with a token, the earlier selection
	// of the keyspace (choose) has set the field only if that keyspace exists.
	hosts, err := c.namedByHosts()
	if err != nil {
		return nil, err
	}
	c.hostKeyspace = hosts.selected
	response := &pb.MemberListResponse{
		Header:  &pb.ResponseHeader{MemberId: uint64(c.server.host.NodeID())},
		Members: c.members(),
	}
	for _, m := range response.Members {
		m.PeerURLs = nil
	}
	return encode(response)
}

// members returns an entry for each node that has a client URL for this caller.
func (c *call) members() (members []*pb.Member) {
	for _, m := range c.listedMembers() {
		members = append(members, &pb.Member{
			ID:         uint64(m.ID),
			Name:       fmt.Sprintf("node-%d", m.ID),
			PeerURLs:   []string{"quic://" + m.Addr},
			ClientURLs: []string{m.url.String()},
		})
	}
	return members
}
