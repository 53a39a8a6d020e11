package etcd

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla"
	"flotilla/internal/link"
	"flotilla/internal/link/linkwire"
	"flotilla/mvcc/mvccwire"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// hashHandler returns the handler that hashes this node's replica. The read is linearizable, so the
// replica catches up first, and all nodes of an idle keyspace give the same hash.
func hashHandler(op mvccwire.Op) func(*call, []byte) (encoded, error) {
	return func(c *call, message []byte) (encoded, error) {
		return c.reply(answerOf(c.scan(mvccwire.Request(op, message), false)))
	}
}

// status serves etcd's Status. It must answer without a leader too, so it accepts a stale state
// (the arguments true below), even that of a replica that is cut off (isDiagnostic). The response's
// Errors list the alarms, and whatever else keeps the keyspace from serving.
//
// The caller may be a link, through which a keyspace of another cluster follows this one. Its
// response also has this keyspace's identity.
func (c *call) status([]byte) (encoded, error) {
	c.isDiagnostic = true
	summary, err := c.summary(true)
	if err != nil {
		return nil, err
	}

	alarms, err := c.raisedAlarms(true)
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

func newStatus(header *pb.ResponseHeader, size int64, position flotilla.Position) *pb.StatusResponse {
	size = max(size, 1) // etcdctl divides by it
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

// alarmText returns etcd's text for an alarm. The String method of protobuf would not do, because
// it varies its spaces on purpose.
func alarmText(a *pb.AlarmMember) string {
	if a.MemberID == 0 {
		return "alarm:" + a.Alarm.String()
	}
	return fmt.Sprintf("memberID:%d alarm:%s", a.MemberID, a.Alarm)
}

func summaryQuery() []byte { return mvccwire.Request(mvccwire.OpSummary, nil) }

func (c *call) summary(stale bool) (mvccwire.Summary, error) {
	answer, err := answerOf(c.read(summaryQuery(), stale, 0))
	if err != nil {
		return mvccwire.Summary{}, err
	}
	return mvccwire.ReadSummary(answer.Message)
}
