package raft

import (
	"errors"
	"slices"
	"testing"

	"flotilla/raft/wire"
)

// rescuer is learner 4 of the voters 1 to 3, which campaigns with the survivors 3 to 5. Its log has
// two entries.
func rescuer(t *testing.T) *testCore {
	t.Helper()
	m := wire.Membership{Voters: []wire.NodeID{1, 2, 3}, Learners: []wire.NodeID{4, 5}}
	b := openTestCore(t, Config{Self: 4, Membership: m, HardState: wire.HardState{Term: 1}}, newMemoryLog(1, 1))
	b.core.Rescue([]wire.NodeID{3, 4, 5}, []byte("first"))
	return b.drain().sync().step(wire.Message{Type: wire.MsgVoteReply, From: 3})
}

func TestRescueNeedsEverySurvivor(t *testing.T) {
	const term = 1 + rescueTermLeap
	rescuer(t).step(wire.Message{Type: wire.MsgVoteReply, From: 5, Reject: true}).wantRole(Follower, term, wire.NoNode)
	rescuer(t).tick(100).wantRole(Follower, term, wire.NoNode)

	b := rescuer(t)
	b.wantRole(Candidate, term, wire.NoNode)
	b.step(wire.Message{Type: wire.MsgVoteReply, From: 5}).drain().sync().wantRole(Leader, term, 4)
	b.ack(3, 3).wantCommit(0)
	b.ack(5, 3).drain().wantCommit(3)
	if e := b.applied[len(b.applied)-1]; string(e.Data) != "first" {
		t.Errorf("the term begins with %+v", e)
	}

	for range 4 {
		last := b.tick(1).drain().sync().core.log.last()
		b.ack(3, last).ack(5, last).drain().sync()
	}
	if m := b.core.membership; m.Joint() || !slices.Equal(m.Voters, []wire.NodeID{3, 4, 5}) {
		t.Fatalf("the rescue ends with %+v", m)
	}
	i := b.propose("a majority is enough again")
	b.drain().sync().ack(3, i).wantCommit(i)
}

// A snapshot from a lost leader must not be installed on top of a rescue that lacks its entries.
func TestRescueAndASnapshotUnderWay(t *testing.T) {
	vote := wire.Message{
		Type:    wire.MsgVote,
		From:    3,
		Term:    4 + rescueTermLeap,
		Index:   8,
		LogTerm: 2,
		Context: transferContext,
	}
	installing := laggingFollower(t).step(snapshotMsg(20, 3)).beginInstall(snapshotAt(20, 3))
	if !installing.step(vote).drain().sync().sentOne(wire.MsgVoteReply, 3).Reject {
		t.Error("a replica votes for a log that is shorter than the snapshot which it installs")
	}
	err := laggingFollower(t).step(snapshotMsg(20, 3)).step(vote).core.BeginInstall(snapshotAt(20, 3))
	if !errors.Is(err, ErrNotAnnounced) {
		t.Errorf("an install after the vote: %v", err)
	}
}

// Only its commit index shows that a candidate with a later last term has a snapshot's entries.
func TestRescueByALaterTermBesideAnInstall(t *testing.T) {
	for commit, wantRefusal := range map[wire.Index]bool{2: true, 20: false} {
		vote := wire.Message{
			Type:    wire.MsgVote,
			From:    3,
			Term:    5 + rescueTermLeap,
			Index:   25,
			LogTerm: 4,
			Commit:  commit,
			Context: transferContext,
		}
		installing := laggingFollower(t).step(snapshotMsg(20, 3)).beginInstall(snapshotAt(20, 3))
		if got := installing.step(vote).drain().sync().sentOne(wire.MsgVoteReply, 3).Reject; got != wantRefusal {
			t.Errorf("a candidate with commit %d: refused is %t", commit, got)
		}
	}
}
