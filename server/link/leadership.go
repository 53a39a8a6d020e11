package link

import (
	"context"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/link/source"
)

// A link's work is done by a runner at the keyspace's leader. Only that runner calls the source. It
// copies the source, forwards writes to it, and raises or lifts the fence. The fence is an alarm
// that makes the source refuse writes during a switch, in which the keyspace takes over from the
// source.
//
// So a leader that cannot reach the source hands over to a voter that can:
//
//   1. watchAccess notices that the runner's work fails.
//   2. handOver measures this node's access to the source. There are three grades of access, from
//      worst to best: noAccess, answered (the source replies, but with an error), and served.
//   3. handOver runs a survey, which asks the other voters to measure their access.
//   4. If some have better access, chooseNextLeader picks one, and it gets the leadership.
//
// The cluster's placement normally moves each leadership to the group's preferred leader
// (Group.Leader in the catalog). So that placement does not undo the hand-over, the new leader
// limits the leadership to the nodes that have access (limitLeaders in voters.go).

// wakeAccessWatch wakes watchAccess, so that it checks immediately whether to hand over. It does
// not block.
func (r *runner) wakeAccessWatch() { syncutil.Notify(r.accessWake) }

// watchAccess tries to hand over the leadership while the link's work fails, or while an aborted
// switch may have left the source fenced. It makes no call while all is well.
func (r *runner) watchAccess(ctx context.Context) {
	timer := time.NewTimer(idleProbeInterval)
	defer timer.Stop()
	// due is the earliest time for the next try to hand over. The zero time means now.
	var due time.Time
	var backoff time.Duration
	for ctx.Err() == nil {
		changed := r.linkChanged()
		// Unlifted lists the aborted switches whose fences may still be raised at the source.
		// Follows says that the keyspace has not taken over.
		mayBeFenced := r.link().Follows() && len(r.link().Unlifted) > 0
		switch {
		case !mayBeFenced && !r.inTrouble():
			due, backoff = time.Time{}, 0
		case time.Now().Before(due):
			// The backoff has not passed yet.
		case mayBeFenced: // urgent, because possibly neither source nor keyspace takes writes
			r.handOver(ctx, fencedProbeTimeout)
			due = time.Now().Add(fenceInterval)
		default:
			// Some of the link's work fails. Try to hand over, with a backoff that doubles
			// each time.
			r.handOver(ctx, probeTimeout)
			backoff = min(max(2*backoff, surveyInterval), maxHandOverBackoff)
			due = time.Now().Add(backoff)
		}

		timer.Reset(untilNext(idleProbeInterval))
		select {
		case <-timer.C:
		case <-changed:
			due = time.Time{}
		case <-r.accessWake:
			due = time.Time{}
		case <-ctx.Done():
		}
	}
}

// inTrouble reports whether some work of the runner has a problem, or the source has been silent
// for too long. The runner probes an idle source every idleProbeInterval, so an answer is overdue
// after that interval plus probeTimeout.
//
// The test for silence notices a hung source early, since a call that hangs takes much longer to
// fail. It applies only while the link replays changes and is not copying a snapshot, because there
// are no probes at other times.
func (r *runner) inTrouble() bool {
	if r.problemSet.any() {
		return true
	}
	return r.isProbing() && r.lag.sinceContact(time.Now()) > idleProbeInterval+probeTimeout
}

// isProbing reports whether the runner asks the source regularly, so that a silence means trouble.
func (r *runner) isProbing() bool {
	return !r.paused && r.link().Replays() && !r.copying.active.Load()
}

// handOver gives the leadership to a voter that has better access to the source than this node, if
// there is one. All nodes measure with the same timeout, so that a slow source does not look better
// from another node.
func (r *runner) handOver(ctx context.Context, timeout time.Duration) {
	candidates := slices.DeleteFunc(slices.Clone(r.voters()), func(n flotilla.NodeID) bool {
		return !r.mayBecomeLeader(n)
	})
	// Do nothing if no voter can take over, or if this node has handed the keyspace over within the
	// last handOverInterval. The Manager's set handedOver lists such keyspaces.
	if _, lately := r.m.handedOver.Load(r.id); lately || len(candidates) == 0 {
		return
	}

	own := r.ownAccess(ctx, timeout)
	if own == served {
		return
	}

	q := handOverQuestion
	q.Timeout = timeout
	s := r.survey(ctx, candidates, q)
	// Stay unless a candidate has better access than this node. Measure this node's access a second
	// time, because the source may have just come back for all nodes, as after an election there.
	if best := s.best(); best <= own || best <= r.ownAccess(ctx, timeout) || ctx.Err() != nil {
		return
	}

	to := r.chooseNextLeader(s)
	r.log.Warn("a keyspace's leader cannot use the source, and hands over to a voter that can", "to", to)
	if err := r.group.HandOver(ctx, to); err != nil && ctx.Err() == nil {
		r.log.Warn("a keyspace's leader could not transfer its leadership", "to", to, "error", err)
		return
	}
	r.m.handedOver.Store(r.id, nil)
	time.AfterFunc(handOverInterval, func() { r.m.handedOver.Delete(r.id) })
}

// ownAccess returns this node's access to the source, measured on the runner's own connections. It
// first asks the member of the source that the runner is using. If that member has not served a
// read within stragglerWait, ownAccess asks all members in parallel. The best result counts.
func (r *runner) ownAccess(ctx context.Context, timeout time.Duration) access {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	// The first client, r.source, goes to the member in use. Each of the others goes to one member.
	members := append([]*source.Client{r.source}, r.source.Members()...)
	got := make([]access, len(members))
	var asking sync.WaitGroup
	for i, member := range members {
		asking.Go(func() {
			if i > 0 && syncutil.Sleep(ctx, stragglerWait) != nil {
				return
			}
			err := guard.Catch(func() error {
				_, err := member.Revision(ctx)
				return err
			})
			switch {
			case err == nil:
				got[i] = served
				cancel()
			case source.KindOf(err) != "":
				// The kind of the error says whether the source has at least answered. An error
				// without a kind leaves got[i] at noAccess.
				got[i] = accessOf(source.KindOf(err))
			}
		})
	}
	asking.Wait()
	return slices.Max(got)
}

// placementAllowsLeader reports whether placement would leave the leadership at node n. Placement
// moves it away from a node that is being drained, is not among the planned voters (g.Voters), or
// has lost its disk (g.Lost).
func (r *runner) placementAllowsLeader(n flotilla.NodeID) bool {
	view := r.m.host.View()
	g, _ := view.FindGroup(r.id)
	node, _ := view.Topology.Find(n)
	return node.State == catalog.NodeActive && slices.Contains(g.Voters, n) && !slices.Contains(g.Lost, n)
}

// mayBecomeLeader reports whether voter n can take the leadership from this node now, and would
// stay the leader. It cannot if it declines to lead (Unfit), lags (Behind), or does not serve the
// group (Refusing).
func (r *runner) mayBecomeLeader(n flotilla.NodeID) bool {
	replica, _ := r.m.host.Replica(r.id)
	return n != r.m.host.NodeID() &&
		r.placementAllowsLeader(n) &&
		!slices.Contains(slices.Concat(replica.Unfit, replica.Behind, replica.Refusing), n)
}

// chooseNextLeader picks the next leader among the voters with the best access. s.views has each
// voter's answer to the survey. The first choice is the preferred leader, and the second a voter in
// the preferred leader's zone. The group's id decides among equals, so that the leaderships of many
// keyspaces spread over them.
func (r *runner) chooseNextLeader(s surveyResult) flotilla.NodeID {
	view := r.m.host.View()
	g, _ := view.FindGroup(r.id)
	preferred, _ := view.Topology.Find(g.Leader)
	var able, inZone []flotilla.NodeID
	for _, v := range s.views {
		if v.access() < s.best() {
			continue
		}
		able = append(able, v.node)
		if node, _ := view.Topology.Find(v.node); node.Zone == preferred.Zone {
			inZone = append(inZone, v.node)
		}
	}
	if slices.Contains(able, g.Leader) {
		return g.Leader
	}

	choice := able
	if len(inZone) > 0 {
		choice = inZone
	}
	return choice[uint64(r.id)%uint64(len(choice))]
}

// willHandOver reports whether the leader of keyspace id, whose link has the problem p, is about to
// hand over to a voter that the source serves. It asks the leader to survey its voters. Only
// refused credentials and an unreachable source count as problems that another node may not have.
func (m *Manager) willHandOver(ctx context.Context, id flotilla.GroupID, p Problem) bool {
	if p.Kind != Credentials && p.Kind != Unreachable {
		return false
	}
	reply, err := surveyService.call(ctx, m, id, peerrpc.None{})
	return err == nil && reply.Successor
}
