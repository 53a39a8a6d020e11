package etcd

import (
	"context"
	"encoding/binary"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"

	"flotilla"
	"flotilla/internal/format/etcdfield"
)

// This file builds the header of etcd's responses. Clients such as Patroni stop using a member
// whose raft_term is below one that they have seen. So a header must have the real term: that of
// the local replica, or of the replica at another node that has answered in its place. The handle
// keyspace.group knows both, because it comes from Group.Monotonic.

// header returns the header of a response at this revision.
func (c *call) header(revision int64) *pb.ResponseHeader {
	return &pb.ResponseHeader{
		ClusterId: c.keyspace.clusterID,
		MemberId:  uint64(c.server.host.NodeID()),
		Revision:  revision,
		RaftTerm:  uint64(c.keyspace.group.Term()),
	}
}

// learnTerm brings the term up to date before a response that comes from no replica. Unless the
// local replica serves, it queries another one, so that the header does not make this node look
// stale. If no replica answers in time, the node really is stale.
func (c *call) learnTerm() {
	if c.keyspace.group.Condition().Serves() {
		return
	}
	ctx, cancel := context.WithTimeout(c.ctx, c.server.cfg.ElectionTimeout)
	defer cancel()
	_, _ = c.keyspace.group.QuerySerializable(ctx, summaryQuery())
}

// maxResponseHeader is the most that appendHeader appends: a tag and a length, and four fields with
// a tag and a varint each.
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
