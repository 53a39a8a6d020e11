package link

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/link/linkwire"
)

// localLiftTimeout is how long a leader waits for the source before it has the other nodes lift a fence.
const localLiftTimeout = time.Second

// liftService has a node lift the alarms of all aborted attempts of a keyspace.
var liftService = peerrpc.NewService("link.lift", peerrpc.GroupID, peerrpc.Empty)

// liftAborted aborts an abandoned attempt, and lifts the alarms of aborted ones. An attempt whose alarm it does not find stays on the
// list, because the request of a paused leader may arrive at any time.
func (r *runner) liftAborted(ctx context.Context, l linkwire.Link) error {
	if l.State == linkwire.Switching {
		if _, err := r.change(ctx, linkwire.Change{Step: linkwire.Abort, Attempt: l.Attempt}); err != nil {
			return err
		}
		r.log.Warn("an interrupted switch was aborted", "attempt", l.Attempt)
		l = r.link()
	}
	if len(l.Unlifted) == 0 {
		return nil
	}
	var alarms []*pb.AlarmMember
	if err := r.orLiftElsewhere(ctx, func(ctx context.Context) (err error) {
		alarms, err = r.source.Alarms(ctx)
		return err
	}); err != nil {
		return err
	}
	for _, id := range l.Unlifted {
		if !hasFence(alarms, id) {
			continue
		}
		if err := r.liftAndRecord(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

func (r *runner) liftAndRecord(ctx context.Context, aborted uint64) error {
	if err := r.source.Lift(ctx, aborted); err != nil {
		return err
	}
	r.log.Info("the fence of an aborted switch was lifted", "attempt", aborted)
	_, err := r.change(ctx, linkwire.Change{Step: linkwire.Lifted, Attempt: aborted})
	return err
}

// orLiftElsewhere makes a call to the source. If that fails, it has the keyspace's nodes lift the alarms of aborted attempts, and
// returns nil once one has. A leader that is cut off only from the source stays the leader, so no successor would do that.
func (r *runner) orLiftElsewhere(ctx context.Context, call func(context.Context) error) error {
	alone, cancel := context.WithTimeout(ctx, localLiftTimeout)
	defer cancel()
	err := call(alone)
	if err == nil {
		return nil
	}
	g, _ := r.m.host.View().FindGroup(r.id)
	for answer := range liftService.Each(ctx, r.m.host, g.Members.Members(), r.id) {
		if answer.Err == nil {
			return nil
		}
	}
	return err
}

// serveLift is safe at any node and any time, because an aborted attempt never commits.
func (m *Manager) serveLift(ctx context.Context, _ flotilla.NodeID, id flotilla.GroupID) (none peerrpc.None, _ error) {
	l, _, err := m.node.ReadLink(ctx, id)
	if err != nil || !l.Follows() {
		return none, err
	}
	client, err := m.clientOf(id, l)
	if err != nil {
		return none, err
	}
	defer client.Close()
	for _, aborted := range l.Unlifted {
		if err := client.Lift(ctx, aborted); err != nil {
			return none, err
		}
	}
	return none, nil
}
