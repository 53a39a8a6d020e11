package etcd

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/server/link"
)

// hashHandler returns the handler of etcd's Hash or HashKV, as op says, which hashes this node's
// replica. The read is linearizable, so the replica catches up first, and all nodes of an idle
// keyspace give the same hash.
func hashHandler(op mvccwire.Op) func(*call, []byte) (encoded, error) {
	return func(c *call, message []byte) (encoded, error) {
		return c.reply(answerOf(c.scan(mvccwire.Request(op, message), linearizableRead)))
	}
}

// status serves etcd's Status. It must answer without a leader too. So it reads with stale set to
// true, and sets isDiagnostic, which accepts even the state of a replica that is cut off from its
// group. The response's Errors list the alarms, and whatever else keeps the keyspace from serving.
//
// The caller may be a link, through which a keyspace of another cluster follows this one. The
// response then also has this keyspace's identity, by which the link recognizes its source.
func (c *call) status([]byte) (encoded, error) {
	c.isDiagnostic = true
	c.server.node.AwaitCommitBounds(c.ctx, c.keyspace.id)
	summary, err := c.summary(staleRead)
	if err != nil {
		return nil, err
	}

	alarms, err := c.raisedAlarms(staleRead)
	if err != nil {
		return nil, err
	}

	position, err := retry(c, c.server.cfg.requestTimeout(), c.keyspace.group.Position)
	if err != nil {
		return nil, err
	}

	response := newStatus(c.header(summary.Revision), summary.Size, position)
	response.DbSizeQuota = summary.Quota
	for _, a := range alarms {
		response.Errors = append(response.Errors, alarmText(a))
	}
	// Report a local replica that is not applying its log. It is normal for a node to have no
	// replica (Absent).
	if condition := c.keyspace.group.Condition(); condition != multiraft.Absent && !condition.Serves() {
		response.Errors = append(response.Errors, "flotilla: the replica on this node is "+condition.String())
	}

	// If this keyspace itself follows a source and does not forward requests to it, say so.
	if l := c.knownLink(); l.Follows() && link.Refusal(l) != nil {
		response.Errors = append(response.Errors, link.Refusal(l).Error())
	}
	if c.isLink() {
		identity, err := retry(c, c.server.cfg.requestTimeout(), func(ctx context.Context) (linkwire.Identity, error) {
			return link.IdentityOf(ctx, c.server.node, c.keyspace.id)
		})
		if err != nil {
			return nil, err
		}
		// etcd's message has no field for the identity, so it travels as extra fields.
		response.ProtoReflect().SetUnknown(identity.Append(nil))
	}
	return encode(response)
}

// newStatus builds the response to Status. position has the group's leader, term and log indexes.
func newStatus(header *pb.ResponseHeader, size int64, position flotilla.Position) *pb.StatusResponse {
	size = max(size, 1) // etcdctl divides by the size, so it must not be 0.
	response := &pb.StatusResponse{
		Header:           header,
		Version:          serverVersion,
		StorageVersion:   clusterVersion,
		DowngradeInfo:    &pb.DowngradeInfo{},
		DbSize:           size,
		DbSizeInUse:      size,
		Leader:           uint64(position.Leader),
		RaftTerm:         uint64(position.Term),
		RaftIndex:        uint64(position.Commit),
		RaftAppliedIndex: uint64(position.Applied),
	}
	if position.Leader == wire.NoNode {
		response.Errors = append(response.Errors, rpctypes.ErrNoLeader.Error())
	}
	return response
}

// alarmText returns etcd's text for an alarm. It does not use the message's String method, because
// the protobuf library varies the spaces in that text on purpose.
func alarmText(a *pb.AlarmMember) string {
	if a.MemberID == 0 {
		return "alarm:" + a.Alarm.String()
	}
	return fmt.Sprintf("memberID:%d alarm:%s", a.MemberID, a.Alarm)
}

func summaryQuery() []byte { return mvccwire.Request(mvccwire.OpSummary, nil) }

// summary returns the keyspace's revision, size and quota. stale allows a serializable read.
func (c *call) summary(stale bool) (mvccwire.Summary, error) {
	answer, err := answerOf(c.read(summaryQuery(), stale, noExtraTime))
	if err != nil {
		return mvccwire.Summary{}, err
	}
	return mvccwire.ReadSummary(answer.Message)
}
