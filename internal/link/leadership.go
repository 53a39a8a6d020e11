package link

import (
	"context"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/link/source"
	"flotilla/internal/replica/guard"
	"flotilla/internal/util/syncutil"
)

// A keyspace that follows a source, which is another cluster, has a runner at its leader. Only that
// runner calls the source, whether to copy it, to forward writes, or to raise or lift the fence
// that makes it refuse writes. So a leader that cannot reach the source hands over to a voter
// that can:
//
//  1. watchAccess notices that the runner's work fails.
//  2. handOver measures this node's access to the source. An access is a rank: noAccess, then
//     answered (the source replies but does not serve), then served.
//  3. It runs a survey, which asks the other voters to measure theirs.
//  4. If one has better access, chooseSuccessor picks it, and it gets the leadership.
//
// The new leader's surveys then keep placement from moving the leadership back (limitLeaders).

// suspectAccess wakes watchAccess, so that it checks immediately. It does not block.
func (r *runner) suspectAccess() { syncutil.Notify(r.suspicion) }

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
		// Unlifted lists the aborted tries to take over from the source whose fences may
		// still stand.
		mayBeFenced := r.link().Follows() && len(r.link().Unlifted) > 0
		switch {
		case !mayBeFenced && !r.inTrouble():
			due, backoff = time.Time{}, 0
		case time.Now().Before(due):
			// The backoff has not passed yet.
		case mayBeFenced: // urgent, because neither side may be taking writes
			r.handOver(ctx, fencedProbeTimeout)
			due = time.Now().Add(fenceInterval)
		default:
			// Some work fails. Try to hand over, less and less often.
			r.handOver(ctx, probeTimeout)
			backoff = min(max(2*backoff, surveyInterval), maxSuccessorBackoff)
			due = time.Now().Add(backoff)
		}

		timer.Reset(untilNext(idleProbeInterval))
		select {
		case <-timer.C:
		case <-changed:
			due = time.Time{}
		case <-r.suspicion:
			due = time.Time{}
		case <-ctx.Done():
		}
	}
}

// inTrouble reports whether some work has failed, or the source has been silent for longer than its
// periodic probe allows. The second test notices a hung source early, since a call that hangs takes
// much longer to fail. It applies only while the link replays changes and is not copying a
// snapshot, because there are no probes at other times.
func (r *runner) inTrouble() bool {
	if r.problemSet.any() {
		return true
	}
	probing := r.link().Replays() && !r.copying.active.Load()
	return probing && r.lag.sinceContact(time.Now()) > idleProbeInterval+probeTimeout
}

// handOver gives the leadership to a voter that has better access to the source than this node, if
// there is one. All nodes get the same timeout, so that a slow source does not look better from
// elsewhere.
func (r *runner) handOver(ctx context.Context, timeout time.Duration) {
	candidates := slices.DeleteFunc(slices.Clone(r.voters()), func(n flotilla.NodeID) bool {
		return !r.maySucceed(n)
	})
	// Do nothing if this node has handed the keyspace over within the last handOverInterval.
	if _, lately := r.m.handedOver.Load(r.id); lately || len(candidates) == 0 {
		return
	}

	own := r.ownAccess(ctx, timeout)
	if own == served {
		return
	}

	q := successorQuestion
	q.Timeout = timeout
	s := r.survey(ctx, candidates, q)
	// Stay unless a candidate has better access than this node. Measure this node's access a second
	// time, because the source may have just come back for all nodes, as after an election there.
	if best := s.best(); best <= own || best <= r.ownAccess(ctx, timeout) || ctx.Err() != nil {
		return
	}

	to := r.chooseSuccessor(s)
	r.log.Warn("a keyspace's leader cannot use the source, and hands over to a voter that can", "to", to)
	if err := r.group.HandOver(ctx, to); err != nil && ctx.Err() == nil {
		r.log.Warn("a keyspace's leader could not hand over", "to", to, "error", err)
		return
	}
	r.m.handedOver.Store(r.id, nil)
	time.AfterFunc(handOverInterval, func() { r.m.handedOver.Delete(r.id) })
}

// ownAccess returns this node's access to the source, measured on the runner's own connections. It
// asks the member that is in use first, and all members in parallel after stragglerWait.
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
				// The kind of the error says whether the source has at least answered.
				got[i] = accessOf(source.KindOf(err))
			}
		})
	}
	asking.Wait()
	return slices.Max(got)
}

// mayLead reports whether placement would leave the leadership at node n. Placement moves it away
// from a node that is being drained or is losing its replica.
func (r *runner) mayLead(n flotilla.NodeID) bool {
	view := r.m.host.View()
	g, _ := view.FindGroup(r.id)
	node, _ := view.Topology.Find(n)
	return node.State == catalog.NodeActive && slices.Contains(g.Voters, n) && !slices.Contains(g.Lost, n)
}

// maySucceed reports whether voter n can take the leadership from this node now, and would keep it.
// It cannot if it declines to lead (Unfit), lags (Behind), or does not serve the group (Refusing).
func (r *runner) maySucceed(n flotilla.NodeID) bool {
	replica, _ := r.m.host.Replica(r.id)
	return n != r.m.host.NodeID() &&
		r.mayLead(n) &&
		!slices.Contains(slices.Concat(replica.Unfit, replica.Behind, replica.Refusing), n)
}

// chooseSuccessor picks the next leader among the voters with the best access: the preferred
// leader, or else one in its zone, or else any. The group's id decides among equals, so that many
// keyspaces spread over them.
func (r *runner) chooseSuccessor(s surveyResult) flotilla.NodeID {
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

// handsOver reports whether the leader of keyspace id, which has problem p, is about to hand over
// to a voter that does not have it.
func (m *Manager) handsOver(ctx context.Context, id flotilla.GroupID, p Problem) bool {
	if p.Kind != Credentials && p.Kind != Unreachable {
		return false
	}
	reply, err := surveyService.call(ctx, m, id, peerrpc.None{})
	return err == nil && reply.Successor
}
