package keyspaces

import (
	"context"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/watch"
)

const (
	// replyTimeout is how long another node's response may take to arrive. It doubles after each
	// timeout, up to maxDoublings times, because the events of one revision can be large.
	replyTimeout = 2 * time.Second
	maxDoublings = 6
	// maxPolls is the largest number of this node's calls that may wait at other nodes for a new
	// revision. It is needed because the host limits the calls in progress of all services
	// together. Beyond maxPolls, a historySource asks without waiting, and asks again every
	// pollInterval.
	maxPolls     = 3072
	pollInterval = time.Second
	// localZoneRetryInterval is how often a historySource that gets its events from another zone
	// tries this node's zone again. If the member in this zone lags, each try delays the watches by
	// historyWait.
	localZoneRetryInterval = time.Minute
)

// historySource reads the history of one keyspace, that is, its events from some revision on, for
// the watches at this node. It tries the replicas in this order:
//
//  1. The local replica, if it serves, which means that it applies what its group commits.
//  2. The other members, beginning with those in this node's zone. A member that has no new
//     revision holds the call for up to historyWait, unless too many calls are waiting (maxPolls).
//  3. The local replica, even if it is stale.
type historySource struct {
	node  *Node
	group flotilla.GroupID
	// cursor is the index of the member to ask next. It advances when that member fails or has no
	// new events, so that the watches do not stay with a member that lags.
	cursor atomic.Uint32
	// doublings is the number of times that replyTimeout is currently doubled.
	doublings atomic.Int32
	// triedLocalZoneAt is when the cursor was last put back to this zone, in Unix seconds.
	triedLocalZoneAt atomic.Int64
	// term is the highest Raft term that another member has answered with.
	term atomic.Uint64
}

// position returns the keyspace's current revision and compact revision, as the first available
// replica has them.
func (s *historySource) position(ctx context.Context) (watch.Position, error) {
	if m, _ := s.node.servingMachine(s.group); m != nil {
		return positionOf(m.Summary()), nil
	}
	// Ask for a revision that no replica has, to get a position without events. If nobody answers,
	// fall back on the local replica, however stale.
	h, err := s.askMembers(ctx, historyRequest{group: s.group, from: math.MaxInt64})
	if m := s.node.staleMachine(s.group); err != nil && m != nil {
		return positionOf(m.Summary()), nil
	}
	return watch.Position{Revision: h.revision, Compacted: h.Compacted}, err
}

// read returns the events from revision q.from on. If there are none yet, it waits for a while
// before it returns an empty batch, so the caller may call it in a loop.
func (s *historySource) read(ctx context.Context, q historyRequest) (history, error) {
	q.group = s.group
	s.node.awaitChange(ctx, q)
	// Try the local replica. Aborted means that the read has panicked, which is not retried
	// elsewhere.
	if h, err := s.node.readHistory(ctx, q); err == nil || ctx.Err() != nil || guard.Aborted(err) {
		return h, err
	}
	// The local replica does not serve, so ask the others. If they fail too, a stale local replica
	// will do, provided that it has the revision.
	h, err := s.poll(ctx, q)
	if m := s.node.staleMachine(s.group); err != nil && m != nil && m.Summary().Revision >= q.from {
		return s.node.readMachine(ctx, m, q)
	}
	return h, err
}

// poll reads the history at the other members. Like read, it returns an empty batch only after
// a wait.
func (s *historySource) poll(ctx context.Context, q historyRequest) (history, error) {
	// q.wait asks the member to hold the call until it has a new revision. polls counts such calls.
	q.wait = s.node.polls.Add(1) <= maxPolls
	if q.wait {
		defer s.node.polls.Add(-1)
		return s.askMembers(ctx, q)
	}
	s.node.polls.Add(-1)
	h, err := s.askMembers(ctx, q)
	if err == nil && h.Empty() {
		err = syncutil.Sleep(ctx, pollInterval)
	}
	return h, err
}

// askMembers asks the other members in turn, beginning at the cursor, and returns the first
// response.
func (s *historySource) askMembers(ctx context.Context, q historyRequest) (h history, err error) {
	host := s.node.Host()
	members, inZone := otherMembers(host.View(), s.group, host.NodeID())
	err = notServing(s.group)
	for range members {
		cursor := s.cursor.Load()
		at := int(cursor % uint32(len(members)))
		h, err = s.ask(ctx, members[at], q)
		// The first inZone members are in this node's zone.
		leftLocalZone := inZone > 0 && at >= inZone
		if err != nil || h.Empty() {
			s.cursor.CompareAndSwap(cursor, cursor+1)
		} else if leftLocalZone {
			s.retryLocalZoneIfDue()
		}
		if err == nil || ctx.Err() != nil {
			break
		}
	}
	return h, err
}

// retryLocalZoneIfDue moves the cursor back to the first member, which is in this node's zone. It
// does that at most once in localZoneRetryInterval.
func (s *historySource) retryLocalZoneIfDue() {
	now := time.Now().Unix()
	if now-s.triedLocalZoneAt.Load() >= int64(localZoneRetryInterval/time.Second) {
		s.triedLocalZoneAt.Store(now)
		s.cursor.Store(0)
	}
}

// otherMembers returns the members of group g other than self, and how many of them are in the zone
// of self. Those come first. Within each part, the order differs from group to group, so that no
// single node is asked for all groups.
func otherMembers(v *catalog.View, g flotilla.GroupID, self flotilla.NodeID) (members []flotilla.NodeID, inZone int) {
	entry, _ := v.FindGroup(g)
	// Take the present members and the voters that the group is to have, without duplicates.
	all := slices.Compact(slices.Sorted(slices.Values(append(entry.Members.Members(), entry.Voters...))))
	all = slices.DeleteFunc(all, func(id flotilla.NodeID) bool { return id == self })
	here, _ := v.Topology.Find(self)
	for i := range all {
		id := all[(uint64(i)+uint64(g))%uint64(len(all))]
		if n, _ := v.Topology.Find(id); n.Zone != "" && n.Zone == here.Zone {
			members = slices.Insert(members, inZone, id)
			inZone++
		} else {
			members = append(members, id)
		}
	}
	return members, inZone
}

// ask sends q to one member, and decodes its response.
func (s *historySource) ask(ctx context.Context, member flotilla.NodeID, q historyRequest) (history, error) {
	doublings := s.doublings.Load()
	ctx, cancel := context.WithTimeout(ctx, historyWait+replyTimeout<<doublings)
	defer cancel()
	reply, err := historyService.Call(ctx, s.node.Host(), member, q)
	if err != nil {
		if ctx.Err() == context.DeadlineExceeded {
			s.doublings.Store(min(doublings+1, maxDoublings))
		}
		return history{}, &flotilla.Error{
			Code:  flotilla.CodeUnreachable,
			Group: s.group,
			Cause: err,
		}
	}

	s.doublings.Store(0)
	h, err := decodeHistory(q.from, reply)
	syncutil.StoreMax(&s.term, uint64(h.term))
	h.NoPrev = q.noPrev
	return h, err
}
