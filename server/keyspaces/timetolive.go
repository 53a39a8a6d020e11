package keyspaces

import (
	"context"
	"time"

	"flotilla"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/guard"
)

// leaseRequest identifies a lease in a request to another node. Clients may choose any id for a
// lease, even a negative one, so the tag lifts the encoding's limit on the value.
type leaseRequest struct {
	Group flotilla.GroupID
	Lease int64 `max:"any"`
}

// TimeToLive returns the time that a lease of keyspace g has left, by the clock of the keyspace's
// leader. ttl is the time for which the lease was granted. The result is 0 for a lease that has run
// out or is gone. Errors are *flotilla.Error.
//
// The leader keeps the deadlines of leases in a queue in memory, which usually has the answer.
// Otherwise the leader asks the keyspace's state machine whether the lease exists, and estimates
// the time.
//
// A lease's time does not run while its keyspace is being imported, or replicates another cluster
// (follows a source). The result is then ttl.
func (n *Node) TimeToLive(
	ctx context.Context,
	g flotilla.GroupID,
	lease int64,
	ttl time.Duration,
) (time.Duration, error) {
	request := leaseRequest{g, lease}
	// Try this node first, and ask the leader if this node does not lead. The argument 0 is the id
	// of the asking node, which is not used.
	left, err := n.leases.serveTimeToLive(ctx, 0, request)
	if flotilla.CodeOf(err) == flotilla.CodeNotLeader {
		left, err = timeToLiveService.CallMember(ctx, n.host.Group(g), request)
	}
	// If the lease's time is not running or is unknown, report the full ttl.
	if err != nil || left == nil {
		return ttl, err
	}
	return time.Duration(min(*left, uint64(ttl))), nil
}

// serveTimeToLive runs at the leader. It returns the nanoseconds that a lease has left, or nil if
// its time is not running or is unknown.
func (l *leases) serveTimeToLive(ctx context.Context, _ flotilla.NodeID, q leaseRequest) (*uint64, error) {
	g, lease := q.Group, q.Lease
	if leader, _ := l.updateLeader(g); leader != l.node.host.NodeID() {
		return nil, &flotilla.Error{Code: flotilla.CodeNotLeader, Group: g, Leader: leader}
	}
	if l.node.follows(g) { // the source decides when leases expire
		return nil, nil
	}
	// A follower may have acknowledged a renewal that the queue has yet to learn of. The read in
	// isGone waits for that.
	if replica, _ := l.node.host.Replica(g); !l.node.LeadsUpToDate(&replica) {
		if _, err := l.isGone(ctx, g, lease); err != nil {
			return nil, err
		}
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
	// or it is not in the queue because it is new or the queue is full.
	gone, err := l.isGone(ctx, g, lease)
	if gone {
		return new(uint64(0)), nil
	}
	if err != nil || l.importing(g) {
		return nil, err
	}
	return l.estimate(g, lease), nil
}

// isGone asks the state machine of g whether a lease has ended.
func (l *leases) isGone(ctx context.Context, g flotilla.GroupID, lease int64) (bool, error) {
	query := mvccwire.Request(mvccwire.OpLeaseInfo, mvccwire.AppendInt(nil, etcdfield.LeaseTimeToLiveRequestID, lease))
	// A keyspace refuses ordinary queries while it is fenced, that is, after it has handed its
	// writes over to another keyspace. Inspect marks this query so that it is answered anyway.
	// Ordinary clients gain no access from that, because a fenced keyspace refuses their calls
	// earlier. Only the calls of a keyspace that replicates it get this far.
	reply, err := l.node.host.Group(g).Query(ctx, linkwire.Inspect(query))
	if err != nil {
		return false, err
	}

	answer, err := mvccwire.ReadAnswer(reply)
	// Decode stores each integer field of the protobuf response in fields, at the index of its
	// field number.
	var fields [etcdfield.LeaseTimeToLiveResponseTTL + 1]int64
	if err == nil {
		err = mvccwire.Decode(answer.Message, fields[:], nil)
	}
	// As in etcd, a TTL of -1 says that the lease is gone.
	return fields[etcdfield.LeaseTimeToLiveResponseTTL] < 0, err
}

// estimate returns the nanoseconds left for a lease that is not in the queue, or nil if they are
// unknown.
func (l *leases) estimate(g flotilla.GroupID, lease int64) *uint64 {
	// Read the lease from the state machine. l.readPage lists leases from a given id on, so it
	// returns a later lease if this one is gone.
	page, err := l.readPage(g, lease, 1)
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
