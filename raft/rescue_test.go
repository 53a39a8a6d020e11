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
	term := rescuer(t).core.term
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

// The lost nodes may have begun a rescue from the same term, and held elections after it. So the
// terms of rescues must lie apart, also if two nodes have the same seed.
func TestRescuesFromOneTermLeapApart(t *testing.T) {
	const before = 7
	survivors := []wire.NodeID{3, 4, 5}
	var terms []wire.Term
	for _, self := range survivors {
		for seed := range uint64(4) {
			b := openTestCore(t, Config{
				Self:       self,
				Seed:       seed + 1,
				Membership: wire.Membership{Voters: []wire.NodeID{1, 2, 3, 4, 5}},
				HardState:  wire.HardState{Term: before},
			}, newMemoryLog(1, 1))
			b.core.Rescue(survivors, nil)
			terms = append(terms, b.core.term)
		}
	}

	slices.Sort(terms)
	// Released versions know a rescue by a leap of at least 2^20.
	if terms[0] < before+1<<20 {
		t.Errorf("a rescue leaps only from term %d to %d", before, terms[0])
	}
	for i := 1; i < len(terms); i++ {
		if terms[i]-terms[i-1] < 1000 {
			t.Errorf("two rescues begin the terms %d and %d", terms[i-1], terms[i])
		}
	}
}

// Each attempt at a rescue leaps, also one that a survivor refuses. The recovery makes up to ten a
// second, and even a day of those must leave a term that a new replica accepts.
func TestNewReplicaFollowsAfterManyRescues(t *testing.T) {
	const attempts = 10 * 24 * 60 * 60
	const term = attempts * (rescueTermLeap + rescueTermSpread)
	b := openTestCore(t, Config{}, newMemoryLog())
	b.step(wire.Message{Type: wire.MsgHeartbeat, From: 2, Term: term}).wantRole(Follower, term, 2)
}

// A survivor may have followed the lost nodes into the terms after an earlier rescue. The next
// rescue then raises its term only a little, and may still give up the announced snapshot.
func TestRescueCancelsAnAnnouncementOfACloseTerm(t *testing.T) {
	announcement := snapshotMsg(20, 3)
	announcement.Term = 4 + rescueTermLeap
	vote := wire.Message{
		Type:    wire.MsgVote,
		From:    3,
		Term:    announcement.Term + 1,
		Index:   8,
		LogTerm: 2,
		Context: transferContext,
	}
	b := laggingFollower(t).step(announcement)
	if !b.core.WantsSnapshot(20) {
		t.Fatal("the snapshot was not announced")
	}
	if err := b.step(vote).core.BeginInstall(snapshotAt(20, 3)); !errors.Is(err, ErrNotAnnounced) {
		t.Errorf("an install after the vote: %v", err)
	}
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
