package source

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Alarms returns the alarms that are raised, linearizably. etcd answers through its log, at the cost of a write.
func (c *Client) Alarms(ctx context.Context) ([]*pb.AlarmMember, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) ([]*pb.AlarmMember, error) {
		var r pb.AlarmResponse
		err := s.call(ctx, pb.Maintenance_Alarm_FullMethodName, &pb.AlarmRequest{Action: pb.AlarmRequest_GET}, &r)
		return r.Alarms, err
	})
}

// Fence raises the alarm CORRUPT with attempt as its member id, after which the source refuses all writes. The request is not
// repeated, so after a success no second copy of it can arrive late. After an error the alarm may stand, or be raised later.
func (c *Client) Fence(ctx context.Context, attempt uint64) error {
	return c.do(ctx, func(s *session) error {
		// At flotilla, a restore can put another keyspace behind the same connection, and that one must not be fenced.
		if _, err := s.revision(ctx); err != nil {
			return err
		}
		request := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: attempt, Alarm: pb.AlarmType_CORRUPT}
		_, _, err := s.sendOnce(ctx, pb.Maintenance_Alarm_FullMethodName, request)
		return err
	})
}

// Lift disarms the alarm of one attempt, and leaves all others. It succeeds if that alarm is not raised.
func (c *Client) Lift(ctx context.Context, attempt uint64) error {
	request := &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: attempt, Alarm: pb.AlarmType_CORRUPT}
	return c.do(ctx, func(s *session) error {
		return s.call(ctx, pb.Maintenance_Alarm_FullMethodName, request, &pb.AlarmResponse{})
	})
}
