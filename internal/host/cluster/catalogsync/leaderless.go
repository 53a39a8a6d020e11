package catalogsync

import (
	"context"

	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// This file lets a node work while group 0 has no leader.
//
// A node normally asks that leader whether its own catalog is current. Without a leader, the best
// that it can get is the newest catalog among its peers. So the nodes report to each other how much
// of group 0 they have applied, and a node that is behind gets a snapshot of the catalog from a
// peer. A peer "offers" its catalog if it is able to send such a snapshot. Two things wait until no
// peer offers a newer one: the start of a node (AwaitLeaderless), and a catch-up that
// tolerates the lack of a leader (TolerateNoLeader).

// awaitLeaderElections is for how many election timeouts a starting node waits for a leader of
// group 0 before it goes on without one. That is enough for an election, and for the reports of all
// connected peers.
const awaitLeaderElections = 3

// peerSummary sums up the peers' recent reports.
type peerSummary struct {
	hasPeers      bool       // at least one peer has reported
	peerLeads     bool       // a peer leads a group
	newestOffered wire.Index // the highest applied index of a peer that offers its catalog
}

func (s *Syncer) peerSummary() (summary peerSummary) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, last := range s.lastReport {
		if s.withinElections(freshElections, last.at) {
			summary.hasPeers = true
			summary.peerLeads = summary.peerLeads || last.Leads
			// Wait only for peers that can send, or one full disk could block all other nodes.
			if last.CanSend {
				summary.newestOffered = max(summary.newestOffered, last.Applied)
			}
		}
	}
	return summary
}

// ReachesLeader reports whether this node can reach the leader of any group. That is so if one of
// its own replicas is neither quarantined nor without a leader, or if a peer reports that it leads
// a group.
func (s *Syncer) ReachesLeader() bool {
	t := s.cfg.Engine.Totals()
	return t.Groups > t.Quarantined+t.Leaderless || s.peerSummary().peerLeads
}

// AwaitLeaderless returns nil once a starting node should go on without a leader of group 0: the
// node has known no such leader for a while, and no peer offers a newer catalog. Unless alone is
// set, the node must also have reached the leader of another group all that time. AwaitLeaderless
// fails only if ctx ends.
func (s *Syncer) AwaitLeaderless(ctx context.Context, alone bool) error {
	const pollsPerElection = 4
	const enoughPolls = awaitLeaderElections * pollsPerElection
	behind := func() bool { return s.group0Status().Applied < s.peerSummary().newestOffered }

	for polls := 0; polls <= enoughPolls || behind(); polls++ {
		if err := syncutil.Sleep(ctx, s.cfg.ElectionTimeout/pollsPerElection); err != nil {
			return err
		}
		own := s.group0Status()
		leaderless := own.Err == nil && own.Leader == wire.NoNode
		if !leaderless || (!alone && !s.ReachesLeader()) {
			polls = 0 // the wait begins again
		}
	}
	return nil
}

// TolerateNoLeader filters err, the result of a linearizable read of group 0. It returns nil in
// place of CodeNoLeader if all of these hold:
//
//   - The mode is BestEffort or EvenAlone.
//   - This node has a recent report from a peer, or the mode is EvenAlone.
//   - Its catalog has caught up with those that its peers offer. TolerateNoLeader waits a while
//     for that.
func (s *Syncer) TolerateNoLeader(ctx context.Context, mode Mode, err error) error {
	if wire.CodeOf(err) != wire.CodeNoLeader || !mode.ToleratesNoLeader() {
		return err
	}
	peers := s.peerSummary()
	if !peers.hasPeers && mode != EvenAlone {
		return err
	}
	// A node waits awaitSnapshotElections for one peer's snapshot, and then asks another peer.
	// Allow time for two such attempts.
	ctx, cancel := context.WithTimeout(ctx, 2*awaitSnapshotElections*s.cfg.ElectionTimeout)
	defer cancel()
	for s.group0Status().Applied < peers.newestOffered {
		if !s.canStoreSnapshot() || syncutil.Sleep(ctx, s.cfg.ElectionTimeout/10) != nil {
			return err
		}
	}
	return nil
}
