package etcd

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla/mvcc/mvccwire"
	"flotilla/raft/wire"
)

var maintenanceMethods = []method{
	{
		name: pb.Maintenance_Status_FullMethodName, paths: []string{"/v3/maintenance/status"},
		request: &pb.StatusRequest{}, response: &pb.StatusResponse{}, unary: (*call).status,
	},
	{
		name: pb.Maintenance_Alarm_FullMethodName, paths: []string{"/v3/maintenance/alarm"},
		request: &pb.AlarmRequest{}, response: &pb.AlarmResponse{}, unary: checked(mvccwire.OpAlarm),
	},
	{
		name: pb.Maintenance_Hash_FullMethodName, paths: []string{"/v3/maintenance/hash"},
		request: &pb.HashRequest{}, response: &pb.HashResponse{}, unary: hashed(mvccwire.OpHash),
	},
	{
		name: pb.Maintenance_HashKV_FullMethodName, paths: []string{"/v3/maintenance/hashkv"},
		request: &pb.HashKVRequest{}, response: &pb.HashKVResponse{}, unary: hashed(mvccwire.OpHashKV),
	},
	{
		name: pb.Maintenance_Defragment_FullMethodName, paths: []string{"/v3/maintenance/defragment"}, writes: true,
		request: &pb.DefragmentRequest{}, response: &pb.DefragmentResponse{}, unary: func(*call, []byte) (encoded, error) { return nil, nil },
	},
	{
		name: pb.Maintenance_MoveLeader_FullMethodName, paths: []string{"/v3/maintenance/transfer-leadership"},
		request: &pb.MoveLeaderRequest{}, unary: refuse("leaders are a matter of the whole cluster: use `flotilla group transfer`"),
	},
	{
		name: pb.Maintenance_Downgrade_FullMethodName, paths: []string{"/v3/maintenance/downgrade"},
		request: &pb.DowngradeRequest{}, unary: refuse("a keyspace has no version of its own: to move it to an etcd, use `flotilla keyspace export`"),
	},
}

// hashed returns the handler that hashes this node's replica. It catches up first, so that the nodes of a resting keyspace agree.
func hashed(op mvccwire.Op) func(*call, []byte) (encoded, error) {
	return func(c *call, message []byte) (encoded, error) {
		return c.reply(answerOf(c.scan(mvccwire.Request(op, message), false)))
	}
}

// status answers without a leader too, if a replica is here.
func (c *call) status([]byte) (encoded, error) {
	summary, err := c.summary(true)
	if err != nil {
		return nil, err
	}
	position, err := persist(c, c.server.cfg.requestTimeout(), c.keyspace.group.Position)
	if err != nil {
		return nil, err
	}
	size := max(summary.Size, 1) // etcdctl divides by it
	response := &pb.StatusResponse{
		Header: c.header(summary.Revision), Version: serverVersion, StorageVersion: clusterVersion, DowngradeInfo: &pb.DowngradeInfo{},
		DbSize: size, DbSizeInUse: size, DbSizeQuota: summary.Quota,
		Leader: uint64(position.Leader), RaftTerm: uint64(position.Term),
		RaftIndex: uint64(position.Commit), RaftAppliedIndex: uint64(position.Applied),
	}
	if position.Leader == wire.NoNode {
		response.Errors = append(response.Errors, rpctypes.ErrNoLeader.Error())
	}
	if summary.NoSpace {
		response.Errors = append(response.Errors, "alarm:NOSPACE")
	}
	return encode(response)
}

func (c *call) summary(stale bool) (mvccwire.Summary, error) {
	answer, err := answerOf(c.read(mvccwire.Request(mvccwire.OpSummary, nil), stale, 0))
	if err != nil {
		return mvccwire.Summary{}, err
	}
	return mvccwire.ReadSummary(answer.Message)
}
