package etcd

import (
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla/internal/admin/tenant/certauth"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// An administrator checks a new cluster with `etcdctl endpoint health`, `endpoint status` and
// `member list`, and names no keyspace. Such a call normally goes to the keyspace with the name
// "default". If the cluster has never had that keyspace, the checks would fail although the node is
// healthy. So the handlers here, named ...OfNode, answer them from the state of the node itself.
// All other calls still fail for lack of a keyspace.

// healthKey is the key that `etcdctl endpoint health` reads.
const healthKey = "health"

// asksAboutNode reports whether the node itself should answer c, after the search for its keyspace
// (choose) has failed with err. All of these must hold:
//
//   - The caller's certificate gives rights to the whole cluster.
//   - The caller has not selected a keyspace by its host or path, and has no login token.
//   - The caller is not another cluster that follows the keyspace "default" (isLink). Such a
//     cluster must not mistake the node's answers for those of that keyspace.
//   - err says that the keyspace "default" does not exist. choose says so only after a linearizable
//     read in group 0, so the node is known to reach a quorum.
//   - That keyspace has never existed (IsKeyspaceName). If it was deleted, its monitoring
//     must fail.
func (c *call) asksAboutNode(err error) bool {
	return c.conn.rights.Scope == pki.ScopeCluster &&
		c.hostKeyspace == "" &&
		c.pathKeyspace == "" &&
		c.token == "" &&
		!c.isLink() &&
		errors.Is(err, noSuchKeyspace(DefaultKeyspace)) &&
		!certauth.IsKeyspaceName(c.server.host.View(), DefaultKeyspace)
}

// nodeHeader returns the response header for these handlers. It has no cluster id and no revision,
// because only a keyspace has those.
func (c *call) nodeHeader() *pb.ResponseHeader {
	host := c.server.host
	return &pb.ResponseHeader{MemberId: uint64(host.NodeID()), RaftTerm: uint64(host.Group(wire.MetadataGroup).Term())}
}

// rangeOfNode answers the read of `etcdctl endpoint health`, and refuses any other read. The node
// is healthy if it serves requests and its Raft log works.
func (c *call) rangeOfNode(message []byte) (encoded, error) {
	var request pb.RangeRequest
	switch err := decode(message, &request); {
	case err != nil:
		return nil, err
	case string(request.Key) != healthKey || len(request.RangeEnd) > 0:
		return nil, noSuchKeyspace(DefaultKeyspace)
	case !c.server.host.Serving() || !c.server.logWorks():
		return nil, rpctypes.ErrGRPCUnhealthy
	}
	return encode(&pb.RangeResponse{Header: c.nodeHeader()})
}

// alarmsOfNode answers a request to list alarms with an empty list, because alarms belong to
// keyspaces. It refuses to raise or lift one.
func (c *call) alarmsOfNode(message []byte) (encoded, error) {
	var request pb.AlarmRequest
	if err := decode(message, &request); err != nil {
		return nil, err
	}
	if request.Action != pb.AlarmRequest_GET {
		return nil, noSuchKeyspace(DefaultKeyspace)
	}
	return encode(&pb.AlarmResponse{Header: c.nodeHeader()})
}

// statusOfNode answers `etcdctl endpoint status` with the leader and the indexes of group 0, and
// the size of all keyspaces at this node.
func (c *call) statusOfNode([]byte) (encoded, error) {
	position, err := retry(c, c.server.cfg.requestTimeout(), c.server.host.Group(wire.MetadataGroup).Position)
	if err != nil {
		return nil, err
	}
	var size int64
	// Figures has the statistics of each keyspace with a replica at this node.
	for _, k := range c.server.node.Figures() {
		size += k.SizeBytes
	}
	return encode(newStatus(c.nodeHeader(), size, position))
}

// membersOfNode answers `etcdctl member list`.
func (c *call) membersOfNode([]byte) (encoded, error) {
	return encode(&pb.MemberListResponse{Header: c.nodeHeader(), Members: c.members()})
}
