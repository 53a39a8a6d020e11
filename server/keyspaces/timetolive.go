package keyspaces

import (
	"context"
	"time"

	"flotilla"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/replica/guard"
	"flotilla/mvcc/mvccwire"
)

// leaseRequest names a lease. Clients may choose its id, also a negative one.
type leaseRequest struct {
	Group flotilla.GroupID
	Lease int64 `max:"any"`
}

// TimeToLive returns the time that a lease has left, by the clock of its keyspace's leader. ttl is
// the time for which the lease was granted. The result is 0 for a lease that is due or gone. Errors
// are *flotilla.Error.
//
// The leader keeps the deadlines of leases in a queue in memory, which usually has the answer. If
// it does not, the machine says whether the lease exists, and the time is estimated. A lease's time
// does not run while its keyspace is being imported, or follows a source.
func (n *Node) TimeToLive(
	ctx context.Context,
	g flotilla.GroupID,
	lease int64,
	ttl time.Duration,
) (time.Duration, error) {
	request := leaseRequest{g, lease}
	// Try this node first, and ask the leader if this node does not lead.
	left, err := n.leases.serveTimeToLive(ctx, 0, request)
	if flotilla.CodeOf(err) == flotilla.CodeNotLeader {
		left, err = timeToLiveService.CallMember(ctx, n.host.Group(g), request)
	}
	// If the lease's time has not begun or is unknown, report all of it.
	if err != nil || left == nil {
		return ttl, err
	}
	return time.Duration(min(*left, uint64(ttl))), nil
}

// serveTimeToLive answers at the leader with the nanoseconds that a lease has left, or with nil if
// its time has not begun or is unknown.
func (l *leases) serveTimeToLive(ctx context.Context, _ flotilla.NodeID, q leaseRequest) (*uint64, error) {
	g, lease := q.Group, q.Lease
	if leader, _ := l.updateLeader(g); leader != l.node.host.NodeID() {
		return nil, &flotilla.Error{Code: flotilla.CodeNotLeader, Group: g, Leader: leader}
	}
	if l.node.follows(g) { // the source keeps the time of the leases
		return nil, nil
	}

	var left time.Duration
	var known bool
	guard.Locked(&l.mu, func() {
		left, known = l.queue.Remaining(g, lease, l.now())
	})
	if known && !l.importing(g) {
		return new(uint64(left)), nil
	}

	// The queue of deadlines cannot answer. The lease has just ended, or its time does not run yet,
	// or it is not in the queue because it is new or the queue is full. Ask the machine whether the
	// lease exists.
	query := mvccwire.Request(mvccwire.OpLeaseInfo, mvccwire.AppendInt(nil, etcdfield.LeaseTimeToLiveRequestID, lease))
	// A fenced keyspace has handed its writes over to another, and refuses ordinary queries.
	// Inspect marks this query so that it passes. That lets no client around the fence: in a fenced
	// keyspace, only the calls of a keyspace that follows it get this far.
	reply, err := l.node.host.Group(g).Query(ctx, linkwire.Inspect(query))
	if err != nil {
		return nil, err
	}

	answer, err := mvccwire.ReadAnswer(reply)
	var fields [etcdfield.LeaseTimeToLiveResponseTTL + 1]int64
	if err == nil {
		err = mvccwire.Decode(answer.Message, fields[:], nil)
	}
	// As in etcd, a TTL of -1 says that the lease is gone.
	if fields[etcdfield.LeaseTimeToLiveResponseTTL] < 0 {
		return new(uint64(0)), nil
	}
	if err != nil || l.importing(g) {
		return nil, err
	}
	return l.estimate(g, lease), nil
}

// estimate returns the time that a lease outside the queue has left, or nil if that is not known.
func (l *leases) estimate(g flotilla.GroupID, lease int64) *uint64 {
	// Read the lease from the machine, as a list of one lease that begins at this id.
	page, err := l.page(g, lease, 1)
	if err != nil || len(page) == 0 || page[0].ID != lease {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if left, known := l.queue.Estimate(g, page[0], l.now()); known {
		return new(uint64(left))
	}
	return nil
}
