package source

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/guard"
)

// Alarms returns the alarms that are raised at the source. The result is linearizable. etcd passes
// the request through its Raft log, so it costs as much as a write.
func (c *Client) Alarms(ctx context.Context) ([]*pb.AlarmMember, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) ([]*pb.AlarmMember, error) {
		var r pb.AlarmResponse
		err := s.call(ctx, pb.Maintenance_Alarm_FullMethodName, &pb.AlarmRequest{Action: pb.AlarmRequest_GET}, &r)
		return r.Alarms, err
	})
}

// Fence makes the source refuse all writes, by raising etcd's alarm CORRUPT there. A keyspace that
// has followed the source does this before it takes over the source's clients, which is called the
// switch. The raised alarm is called the fence.
//
// attempt is the id of this attempt to switch. In etcd an alarm belongs to a member id, and Fence
// passes attempt as that id. So each attempt has an alarm of its own, which Lift can remove.
//
// Fence never sends the request twice. So after a success, no duplicate can arrive late and raise
// an alarm that was lifted meanwhile. After an error, the alarm may already be raised, or may still
// be raised later.
func (c *Client) Fence(ctx context.Context, attempt uint64) error {
	return c.do(ctx, func(s *session) error {
		// Read the revision only because that read checks the source's cluster id. If the source is
		// a flotilla cluster, a restore can put another keyspace behind the same connection, and
		// that keyspace must not be fenced.
		if _, err := s.revision(ctx); err != nil {
			return err
		}
		request := &pb.AlarmRequest{
			Action:   pb.AlarmRequest_ACTIVATE,
			MemberID: attempt,
			Alarm:    pb.AlarmType_CORRUPT,
		}
		_, _, err := s.sendOnce(ctx, pb.Maintenance_Alarm_FullMethodName, request)
		return err
	})
}

// Lift removes the alarm that Fence has raised for attempt, and leaves all other alarms. It also
// succeeds if that alarm is not raised.
func (c *Client) Lift(ctx context.Context, attempt uint64) error {
	request := &pb.AlarmRequest{
		Action:   pb.AlarmRequest_DEACTIVATE,
		MemberID: attempt,
		Alarm:    pb.AlarmType_CORRUPT,
	}
	return c.do(ctx, func(s *session) error {
		return s.call(ctx, pb.Maintenance_Alarm_FullMethodName, request, &pb.AlarmResponse{})
	})
}

// MayFence returns nil if the credentials allow Fence. It lifts an alarm that nobody has raised,
// which needs the same rights. It uses an even id, because the ids of real attempts are odd.
func (c *Client) MayFence(ctx context.Context) error {
	unusedID := rand.Uint64()<<2 | 2 // even, and never 0
	return c.Lift(ctx, unusedID)
}

// RefusesWrites reports whether the fence works. It tries a write at every member of the source,
// which is an etcd, and returns true if all members that answer refuse the write because of the
// fence. After the first refusal it waits no longer than grace for the other members. It fails only
// if no member answers.
//
// The list of alarms cannot tell whether the fence works. A member of etcd 3.4 or 3.5 acts only on
// the most recent change to any alarm. So if etcd's other alarm, NOSPACE, is raised or lifted, that
// member accepts writes again until it restarts, although CORRUPT stays listed.
//
// The write is a request to revoke lease 0, which cannot exist, so it changes nothing. It goes
// through the log, and each member answers from its own state. A put would not do, because NOSPACE
// refuses puts too.
func (c *Client) RefusesWrites(ctx context.Context, grace time.Duration) (bool, error) {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	answers := make(chan error, len(c.members))
	for _, member := range c.Members() {
		asking.Go(func() {
			answers <- guard.Catch(func() error { return member.revokeNothing(ctx) })
		})
	}

	var refused bool  // whether the fence has made some member refuse the write
	var failure error // the most serious error that the fence has not caused
	for range c.members {
		err := <-answers
		switch {
		case err == nil, errors.Is(err, rpctypes.ErrGRPCLeaseNotFound):
			// This member has carried out the write, so the fence does not hold.
			return false, nil
		case KindOf(err) != Corrupt:
			// The member has not answered, or has failed for another reason than the fence. Keep
			// the most serious such error.
			if failure == nil || severity(err) > severity(failure) {
				failure = err
			}
		case !refused:
			// This is the first refusal. Cancel the remaining calls after grace.
			refused = true
			defer time.AfterFunc(grace, cancel).Stop()
		}
	}

	if refused {
		return true, nil
	}
	return false, failure
}

func (c *Client) revokeNothing(ctx context.Context) error {
	return c.do(ctx, func(s *session) error {
		return s.call(ctx, pb.Lease_LeaseRevoke_FullMethodName, &pb.LeaseRevokeRequest{}, &pb.LeaseRevokeResponse{})
	})
}

// StopsRenewalsField is the number of a protobuf field that etcd does not have. A flotilla keyspace
// that serves as a source adds it to its AlarmResponse, if its fence also refuses the keep-alives
// of leases.
const StopsRenewalsField = 1000

// FenceStopsRenewals reports whether the fenced source refuses keep-alives, so that a client that
// stays there loses its leases and locks. etcd does not refuse them. Nor does a flotilla cluster
// whose upgrade to version 0.5 is not finalized.
func (c *Client) FenceStopsRenewals(ctx context.Context) (bool, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) (bool, error) {
		if !s.conn.isFlotilla {
			return false, nil
		}
		var r pb.AlarmResponse
		err := s.call(ctx, pb.Maintenance_Alarm_FullMethodName, &pb.AlarmRequest{Action: pb.AlarmRequest_GET}, &r)
		// Look for the field among those that etcd's AlarmResponse does not define.
		for f := (mvccwire.Fields{Rest: r.ProtoReflect().GetUnknown()}); f.Next(); {
			if f.Number == StopsRenewalsField {
				return f.Int != 0, err
			}
		}
		return false, err
	})
}
