package etcd

import (
	"context"
	"encoding/binary"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"

	"flotilla"
	"flotilla/internal/format/etcdfield"
)

// Clients such as Patroni leave a member whose raft_term is below one that they have seen, so a
// header must name the real term: that of the local replica, or of the one that answered for it.
// The keyspace's monotonic handle knows both.

func (c *call) header(revision int64) *pb.ResponseHeader {
	return &pb.ResponseHeader{
		ClusterId: c.keyspace.clusterID,
		MemberId:  uint64(c.server.host.NodeID()),
		Revision:  revision,
		RaftTerm:  uint64(c.keyspace.group.Term()),
	}
}

// learnTerm is for answers that come from no replica. Unless the one here serves, it asks another,
// so that their header does not make this node look stale. If none answers in time, the node
// is stale.
func (c *call) learnTerm() {
	if c.keyspace.group.Condition().Serves() {
		return
	}
	ctx, cancel := context.WithTimeout(c.ctx, c.server.cfg.ElectionTimeout)
	defer cancel()
	_, _ = c.keyspace.group.QuerySerializable(ctx, summaryQuery())
}

// maxResponseHeader is the most that appendHeader appends.
const maxResponseHeader = 2 + 4*(1+binary.MaxVarintLen64)

// appendHeader appends the header with its tag, as the first field of a response.
func (c *call) appendHeader(dst []byte, revision int64) []byte {
	return c.appendHeaderOf(dst, revision, c.keyspace.group.Term())
}

func (c *call) appendHeaderOf(dst []byte, revision int64, term flotilla.Term) []byte {
	fields := make([]byte, 0, maxResponseHeader)
	number := func(field protowire.Number, value uint64) {
		fields = protowire.AppendVarint(protowire.AppendTag(fields, field, protowire.VarintType), value)
	}
	number(etcdfield.ResponseHeaderClusterID, c.keyspace.clusterID)
	number(etcdfield.ResponseHeaderMemberID, uint64(c.server.host.NodeID()))
	number(etcdfield.ResponseHeaderRevision, uint64(revision))
	number(etcdfield.ResponseHeaderRaftTerm, uint64(term))
	return protowire.AppendBytes(protowire.AppendTag(dst, etcdfield.AnyResponseHeader, protowire.BytesType), fields)
}
