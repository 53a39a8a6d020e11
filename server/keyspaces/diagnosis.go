package keyspaces

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/format/mvccwire"
)

// replicaTimeout is how long a diagnosis waits for a replica to report figures that it has
// in memory.
const replicaTimeout = time.Second

var errNoReplicaAnswers = errors.New("no replica has answered: their nodes are down, or are starting")

// spaceRequest is the request of spaceService, a call between nodes. It asks a replica how much of
// the keyspace's size is live data and how much is history. With Prefixes, the replica also finds
// the key prefixes that take the most space.
type spaceRequest struct {
	Group    flotilla.GroupID
	Prefixes bool
}

// spaceReply is the answer to a spaceRequest. Serves says that the replica is in service, and Leads
// that it is the leader.
type spaceReply struct {
	Space         ops.Space
	Serves, Leads bool
}

// permitRequest asks a replica whether a caller has a certain right in the keyspace.
type permitRequest struct {
	Group flotilla.GroupID
	// Message is the body of a mvccwire.OpPermit query, which includes the caller.
	Message []byte
}

// Diagnose says why a keyspace is full or slow. The result has three parts, which are gathered in
// parallel:
//   - Callers says what the keyspace's clients do. Each node records the requests of its own
//     clients, so every node of the cluster is asked.
//   - Space says what the keyspace's size consists of. It comes from one replica (bestReplica).
//   - WriteRate says whether its writes wait for their rate.
//
// Diagnose needs no quorum and wakes no sleeping group. If q.Keys is set, the replica also reads
// its file to find the largest key prefixes. Otherwise the result names no key.
//
// It is exported for packages server and server/etcd, which check the caller's rights.
func (n *Node) Diagnose(ctx context.Context, q diagnose.Query) (d ops.Diagnosis) {
	if !n.hasHost.Load() {
		return ops.Diagnosis{Space: ops.Space{Problem: "the node is starting"}}
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		defer n.guard.Recover(q.Group, "the diagnosis", nil)
		// diskSpace.nodes lists all nodes of the cluster that are not removed.
		d.Callers = diagnose.Gather(ctx, n.host, n.diskSpace.nodes(), q)
	})
	wg.Go(func() {
		defer n.guard.Recover(q.Group, "the diagnosis", nil)
		d.WriteRate = n.diagnoseWriteRate(ctx, q.Group)
	})
	d.Space = n.space(ctx, q)
	wg.Wait()
	return d
}

// space returns what the size of the keyspace consists of. It first gets the totals from the best
// replica. If q.Keys is set, it then asks the same replica for the prefixes too. A failure is
// reported in the field Problem.
func (n *Node) space(ctx context.Context, q diagnose.Query) ops.Space {
	totals, err := n.bestReplica(ctx, q.Group)
	if err == nil && q.Keys {
		ctx, cancel := context.WithTimeout(ctx, countWaitTimeout+replicaTimeout)
		defer cancel()
		var withPrefixes spaceReply
		withPrefixes, err = spaceService.Call(ctx, n.host, totals.Node, spaceRequest{Group: q.Group, Prefixes: true})
		if err == nil {
			return withPrefixes.Space
		}
	}
	if err != nil {
		totals.Problem = err.Error()
	}
	return totals
}

// bestReplica asks all voters of g for their figures without the prefixes, and returns those of one
// voter. The field Node of the result says which. It prefers, in this order:
//  1. The leader. Its figures are current. Also, all nodes then ask the same replica for the
//     prefixes, so that these are counted only once.
//  2. The most advanced replica that is in service.
//  3. The most advanced of the others, which are called stalled here.
func (n *Node) bestReplica(ctx context.Context, g flotilla.GroupID) (ops.Space, error) {
	ctx, cancel := context.WithTimeout(ctx, replicaTimeout)
	defer cancel()
	var serving, stalled []ops.Space
	for a := range spaceService.Each(ctx, n.host, n.votersOf(g), spaceRequest{Group: g}) {
		switch {
		// Ignore a voter that has not answered.
		case a.Err != nil:
		case !a.Reply.Serves:
			stalled = append(stalled, a.Reply.Space)
		case a.Reply.Leads:
			return a.Reply.Space, nil
		default:
			serving = append(serving, a.Reply.Space)
		}
	}

	for _, candidates := range [][]ops.Space{serving, stalled} {
		if len(candidates) > 0 {
			return slices.MaxFunc(candidates, func(a, b ops.Space) int {
				return cmp.Or(
					cmp.Compare(a.Revision, b.Revision),
					cmp.Compare(a.Compacted, b.Compacted),
					cmp.Compare(a.Node, b.Node),
				)
			}), nil
		}
	}
	return ops.Space{}, errNoReplicaAnswers
}

// serveSpace answers a spaceRequest from the local replica, even if that replica is out of date.
func (n *Node) serveSpace(ctx context.Context, _ flotilla.NodeID, q spaceRequest) (spaceReply, error) {
	m := n.staleMachine(q.Group)
	if m == nil {
		return spaceReply{}, notServing(q.Group)
	}

	n.AwaitCommitBounds(ctx, q.Group)
	replica, _ := n.host.Replica(q.Group)
	space := ops.Space{Node: n.host.NodeID()}
	if q.Prefixes {
		var err error
		// Pending says that the count is still running, and that Prefixes are from an earlier one.
		space.Prefixes, space.Pending, err = n.largestPrefixes(ctx, q.Group, m)
		if err != nil {
			space.Problem = "the prefixes were not counted: " + err.Error()
		}
	}

	s := m.Summary()
	space.Revision = s.Revision
	space.Keys = s.Keys
	space.Compacted = s.Compacted
	space.LiveBytes = s.SizeInUse
	space.HistoryBytes = s.Size - s.SizeInUse
	policy, source := n.retentionOf(q.Group)
	space.Retention = ops.Retention{
		Value:  policy.String(),
		Source: string(source),
		Keeps:  policy.Kept(),
	}
	return spaceReply{Space: space, Serves: replica.Condition.Serves(), Leads: replica.Leader == space.Node}, nil
}

// AskPermit checks a caller's rights in the keyspace g, before a diagnosis. query is an encoded
// query of mvccwire.OpPermit, and is run at the replica that bestReplica chooses. Unlike an
// ordinary query, this needs no quorum and never wakes the group. It is exported for package
// server/etcd.
func (n *Node) AskPermit(ctx context.Context, g flotilla.GroupID, query []byte) ([]byte, error) {
	replica, err := n.bestReplica(ctx, g)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, replicaTimeout)
	defer cancel()
	// Drop the first byte of query, which is the operation. servePermit puts it back.
	return permitService.Call(ctx, n.host, replica.Node, permitRequest{g, query[1:]})
}

func (n *Node) servePermit(ctx context.Context, _ flotilla.NodeID, q permitRequest) ([]byte, error) {
	if n.staleMachine(q.Group) == nil {
		return nil, notServing(q.Group)
	}
	return n.groupForPeer(q.Group).QueryStale(ctx, mvccwire.Request(mvccwire.OpPermit, q.Message))
}
