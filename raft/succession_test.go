package raft

import (
	"testing"

	"flotilla/raft/wire"
)

// survivors returns nodes 2 and 3, which follow node 1 in term. Node ahead, if any, has one
// entry more.
func survivors(t *testing.T, term wire.Term, ahead wire.NodeID) map[wire.NodeID]*testCore {
	all := map[wire.NodeID]*testCore{}
	for _, n := range []wire.NodeID{2, 3} {
		opened := openTestCore(
			t,
			Config{Self: n, Membership: wire.Membership{Voters: []wire.NodeID{1, 2, 3}}},
			newMemoryLog(),
		)
		all[n] = opened.follow(1, term)
		if n == ahead {
			all[n].append(1, 0, 0, 0, wire.Entry{Term: term, Index: 1, Kind: wire.EntryEmpty}).sync().clear()
		}
	}
	return all
}

// exchangeAll delivers messages in rounds, so that they cross, until there are none. No
// tick passes.
func exchangeAll(all map[wire.NodeID]*testCore) {
	for {
		pending := append(all[2].sync().out, all[3].sync().out...)
		if len(pending) == 0 {
			return
		}
		all[2].clear()
		all[3].clear()
		for _, m := range pending {
			if b := all[m.To]; b != nil {
				b.step(m)
			}
		}
	}
}

// The survivors elect a leader in one term and without a tick, no matter which learns of the death
// first, or which has the longer log.
func TestSuccessionNeedsNoTick(t *testing.T) {
	won := map[wire.NodeID]int{}
	for term := wire.Term(1); term <= 10; term++ {
		for _, ahead := range []wire.NodeID{0, 2, 3} {
			for _, first := range []wire.NodeID{0, 2, 3} {
				all := survivors(t, term, ahead)
				if first != 0 {
					all[first].core.LeaderDied(1)
					exchangeAll(all)
				}
				all[2].core.LeaderDied(1)
				all[3].core.LeaderDied(1)
				exchangeAll(all)
				leader := all[2].core.leader
				if leader < 2 || all[2].core.term != term+1 {
					t.Fatalf("term %d, node %d ahead, node %d told first: %+v",
						term, ahead, first, all[2].core.Status())
				}
				if ahead == 0 {
					won[leader]++
				}
			}
		}
	}
	if won[2] == 0 || won[3] == 0 {
		t.Errorf("one node always wins: %v", won)
	}
}

func TestFalseDeathDeposesNobody(t *testing.T) {
	all := survivors(t, 1, 2)
	all[3].core.LeaderDied(2) // it does not lead
	all[2].core.LeaderDied(1)
	for range 3 * DefaultElectionTicks {
		all[2].tick(1)
		all[3].tick(1).follow(1, 1)
		exchangeAll(all)
		all[3].wantRole(Follower, 1, 1)
	}
	all[2].follow(1, 1).wantRole(Follower, 1, 1)
}

func TestExpeditedRequestsAreRepeated(t *testing.T) {
	b := survivors(t, 1, 0)[2]
	b.core.LeaderDied(1)
	b.drain().clear().tick(1).sentOne(wire.MsgPreVote, 3)
	b.step(wire.Message{Type: wire.MsgPreVoteReply, From: 3, Term: 2}).sync()
	b.clear().tick(1).sentOne(wire.MsgVote, 3)
}

// A replica that ranks first may be unable to win. It must not stand in the way of a node that
// campaigns by its timeout.
func TestExpeditedElectionEnds(t *testing.T) {
	for term := wire.Term(1); term <= 10; term++ {
		b := survivors(t, term, 0)[2]
		b.core.LeaderDied(1)
		b.tick(DefaultElectionTicks / 2).clear().tick(1).step(wire.Message{
			Type: wire.MsgPreVote,
			From: 3,
			Term: term + 1,
		}).drain()
		if b.sentOne(wire.MsgPreVoteReply, 3).Reject || len(b.out) != 1 {
			t.Fatalf("term %d: sent %+v", term, b.out)
		}
	}
}

func TestUnfitSurvivorOnlyVotes(t *testing.T) {
	for term := wire.Term(1); term <= 10; term++ {
		all := survivors(t, term, 0)
		all[2].core.SetUnfit(true)
		all[2].core.LeaderDied(1)
		all[3].core.LeaderDied(1)
		exchangeAll(all)
		all[2].wantRole(Follower, term+1, 3)
	}
}

// Those who were told may be too few to elect. Giving way must then not move a replica's turn to
// campaign.
func TestGivingWayKeepsTheTimer(t *testing.T) {
	b := survivors(t, 1, 0)[2]
	b.core.LeaderDied(1)
	timeout := b.tick(2).core.electionTimeout
	b.step(wire.Message{Type: wire.MsgPreVote, From: 3, Term: 2, Index: 1, LogTerm: 1})
	if c := b.core; c.role != Follower || c.elapsed != 2 || c.electionTimeout != timeout {
		t.Errorf("%v at tick %d of %d, want a follower at 2 of %d", c.role, c.elapsed, c.electionTimeout, timeout)
	}
}

// A follower of a lost node asks at once, whether it slept or not. If that fails, it asks again
// within an election timeout.
func TestPeerLost(t *testing.T) {
	for _, asleep := range []bool{false, true} {
		b := survivors(t, 1, 0)[2]
		if asleep {
			b.step(wire.Message{Type: wire.MsgSleep, From: 1})
		}

		b.core.PeerLost(3)
		if b.core.Asleep() != asleep || b.core.HasReady() {
			t.Fatal("disturbed by the loss of a node that leads nothing")
		}

		b.core.PeerLost(1)
		b.drain().sentOne(wire.MsgPreVote, 3)
		// it gives way, in vain
		b.step(wire.Message{Type: wire.MsgPreVote, From: 3, Term: 2, Index: 1, LogTerm: 1}).drain().clear()
		b.tick(DefaultElectionTicks/2 - 1)
		if len(b.out) > 0 {
			t.Fatalf("sent %+v during the expedited election", b.out)
		}
		b.tick(DefaultElectionTicks/2).sentOne(wire.MsgPreVote, 3)
	}
}

// The only survivor that can win may have timed out just before the report, while the other still
// ignored it.
func TestSurvivorWhoseTimeoutCameFirst(t *testing.T) {
	all := survivors(t, 1, 2)
	all[2].core.Campaign()
	exchangeAll(all)
	all[3].core.PeerLost(1)
	exchangeAll(all)
	all[2].core.PeerLost(1)
	exchangeAll(all)
	all[3].wantRole(Follower, 2, 2)
}

func TestSplitVoteIsRepeatedAtTheNextTick(t *testing.T) {
	b := newTestCore(t, 1, 2, 3, 4, 5).follow(5, 1)
	b.core.PeerLost(5)
	for _, n := range []wire.NodeID{3, 4} {
		b.step(wire.Message{Type: wire.MsgPreVoteReply, From: n, Term: 2})
	}
	b.sync().step(wire.Message{
		Type:   wire.MsgVoteReply,
		From:   2,
		Reject: true,
	}).step(wire.Message{Type: wire.MsgVoteReply, From: 3})
	b.tick(1).wantRole(Candidate, 2, wire.NoNode) // the vote of node 4 would decide
	b.step(wire.Message{Type: wire.MsgVoteReply, From: 4, Reject: true}).tick(1).wantRole(PreCandidate, 2, wire.NoNode)
}
