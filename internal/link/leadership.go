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

// Only a keyspace's leader calls the source, whether to copy, follow, forward, fence or lift a
// fence. So a leader that cannot reach the source hands over to a voter that can. That voter's
// surveys then keep the leadership from moving back (limitLeaders).

// suspectAccess has watchAccess look at once. It does not block.
func (r *runner) suspectAccess() { syncutil.Notify(r.suspicion) }

// watchAccess looks for a successor while the link's work fails. It makes no call while all
// is well.
func (r *runner) watchAccess(ctx context.Context) {
	timer := time.NewTimer(idleProbeInterval)
	defer timer.Stop()
	var due time.Time
	var backoff time.Duration
	for ctx.Err() == nil {
		changed := r.linkChanged()
		switch fenced := r.link().Follows() && len(r.link().Unlifted) > 0; {
		case !fenced && !r.inTrouble():
			due, backoff = time.Time{}, 0
		case time.Now().Before(due):
		case fenced: // neither side may be taking writes
			r.handOver(ctx, fencedProbeTimeout)
			due = time.Now().Add(fenceInterval)
		default:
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

// inTrouble reports whether some work has failed, or a probe is overdue. A call that hangs takes
// much longer to fail.
func (r *runner) inTrouble() bool {
	return r.problemSet.any() ||
		r.link().Replays() &&
			!r.copying.active.Load() &&
			r.lag.sinceContact(time.Now()) > idleProbeInterval+probeTimeout
}

// handOver gives the leadership to a voter that gets further with the source than this node. All
// get the same timeout, so that a slow source does not look better from elsewhere.
func (r *runner) handOver(ctx context.Context, timeout time.Duration) {
	candidates := slices.DeleteFunc(slices.Clone(r.voters()), func(n flotilla.NodeID) bool {
		return !r.maySucceed(n)
	})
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
	// The source may have come back for all just now, as after an election.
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

// ownAccess asks on the connections with which the runner works: first the member that is in use,
// and soon afterwards all at once.
func (r *runner) ownAccess(ctx context.Context, timeout time.Duration) access {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	members := append([]*source.Client{r.source}, r.source.Members()...)
	got := make([]access, len(members))
	var asking sync.WaitGroup
	for i, member := range members {
		asking.Go(func() {
			if i > 0 && syncutil.Sleep(ctx, stragglerWait) != nil {
				return
			}
			switch err := guard.Catch(func() error {
				_, err := member.Revision(ctx)
				return err
			}); {
			case err == nil:
				got[i] = served
				cancel()
			case source.KindOf(err) != "":
				got[i] = accessOf(source.KindOf(err))
			}
		})
	}
	asking.Wait()
	return slices.Max(got)
}

// mayLead reports whether placement would leave the leadership at node n. It takes that from a node
// that is drained or loses its replica.
func (r *runner) mayLead(n flotilla.NodeID) bool {
	view := r.m.host.View()
	g, _ := view.FindGroup(r.id)
	node, _ := view.Topology.Find(n)
	return node.State == catalog.NodeActive && slices.Contains(g.Voters, n) && !slices.Contains(g.Lost, n)
}

// maySucceed reports whether voter n can take the leadership from this node now, and would keep it.
func (r *runner) maySucceed(n flotilla.NodeID) bool {
	replica, _ := r.m.host.Replica(r.id)
	return n != r.m.host.NodeID() &&
		r.mayLead(n) &&
		!slices.Contains(slices.Concat(replica.Unfit, replica.Behind, replica.Refusing), n)
}

// chooseSuccessor takes one of the voters that get furthest: the preferred leader, or one in its
// zone, or any. The group's id decides among equals, so that many keyspaces spread over them.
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

// handsOver reports whether the leader of a keyspace that has a problem is about to give way to a
// voter that lacks it.
func (m *Manager) handsOver(ctx context.Context, id flotilla.GroupID, p Problem) bool {
	if p.Kind != Credentials && p.Kind != Unreachable {
		return false
	}
	reply, err := surveyService.call(ctx, m, id, peerrpc.None{})
	return err == nil && reply.Successor
}
