package catalogsync

import (
	"context"

	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// timeoutElections is for how many election timeouts a starting node waits for a leader of group 0
// while other groups have theirs. That is enough for an election, and for the reports of all
// connected peers.
const timeoutElections = 3

// peerSummary sums up the fresh reports of the peers.
type peerSummary struct {
	hasPeers  bool       // there is such a report
	peerLeads bool       // a peer leads a group
	furthest  wire.Index // of the peers that can send their catalog
}

func (r *Syncer) peerSummary() (s peerSummary) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, h := range r.lastReport {
		if r.within(freshElections, h.at) {
			s.hasPeers, s.peerLeads = true, s.peerLeads || h.Leads
			if h.CanSend { // otherwise one full disk could cut all other nodes off
				s.furthest = max(s.furthest, h.Applied)
			}
		}
	}
	return s
}

// ReachesLeader reports whether any group has a leader that this node can reach, with or without a
// replica of that group.
func (r *Syncer) ReachesLeader() bool {
	t := r.cfg.Engine.Totals()
	return t.Groups > t.Quarantined+t.Leaderless || r.peerSummary().peerLeads
}

// AwaitLeaderless returns nil once a starting node should do without group 0: it has known no
// leader of that group for a while, and no peer offers a newer catalog. Unless alone is set, it
// must also have reached the leader of another group all that time. It fails only if ctx ends.
func (r *Syncer) AwaitLeaderless(ctx context.Context, alone bool) error {
	const pollsPerElection = 4
	for polls := 0; polls <= timeoutElections*pollsPerElection ||
		r.replica().Applied < r.peerSummary().furthest; polls++ {
		if err := syncutil.Sleep(ctx, r.cfg.ElectionTimeout/pollsPerElection); err != nil {
			return err
		}
		if own := r.replica(); own.Err != nil || own.Leader != wire.NoNode || !alone && !r.ReachesLeader() {
			polls = 0
		}
	}
	return nil
}

type bestEffortKey struct{}

// BestEffort marks the context of work that only uses the cluster. While group 0 has no leader,
// such work relies on the newest reachable catalog, and does not fail. That catalog may lack a
// change that was made beyond a partition, so no change may be decided by it.
func BestEffort(ctx context.Context) context.Context {
	return context.WithValue(ctx, bestEffortKey{}, true)
}

// IsBestEffort reports whether ctx comes from BestEffort.
func IsBestEffort(ctx context.Context) bool { return ctx.Value(bestEffortKey{}) != nil }

// Strict undoes BestEffort.
func Strict(ctx context.Context) context.Context {
	return context.WithValue(ctx, bestEffortKey{}, nil)
}

// TolerateNoLeader takes the result of a linearizable read of group 0. It returns nil in place of
// CodeNoLeader if ctx comes from BestEffort, this node has a fresh report of a peer, and its
// catalog has caught up with those that its peers offer now.
func (r *Syncer) TolerateNoLeader(ctx context.Context, err error) error {
	if wire.CodeOf(err) != wire.CodeNoLeader || !IsBestEffort(ctx) {
		return err
	}
	peers := r.peerSummary()
	if !peers.hasPeers {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*awaitSnapshotElections*r.cfg.ElectionTimeout)
	defer cancel()
	for r.replica().Applied < peers.furthest {
		if !r.canStoreSnapshot() || syncutil.Sleep(ctx, r.cfg.ElectionTimeout/10) != nil {
			return err
		}
	}
	return nil
}
