package raft

import (
	"testing"

	"flotilla/raft/wire"
)

// rebuiltSince is the index of the change that made the replicas of these tests members again.
const rebuiltSince = 6

// openRebuilt creates replica 1 with an empty disk, in a group that began with three members.
func openRebuilt(t *testing.T, disk *memoryLog, hard wire.HardState) *testCore {
	return openTestCore(
		t,
		Config{Membership: wire.Membership{Voters: []wire.NodeID{1, 3, 4}}, Since: rebuiltSince, HardState: hard},
		disk,
	)
}

// exchange carries messages between two cores, and loses those to anybody else, until they stop
// sending.
func exchange(t *testing.T, a, b *testCore) {
	t.Helper()
	for range 100 {
		silent := true
		for _, link := range [...]struct{ from, to *testCore }{{a, b}, {b, a}} {
			link.from.sync()
			out := link.from.out
			link.from.out = nil
			for _, m := range out {
				if m.To == link.to.cfg.Self {
					silent = false
					link.to.step(m)
				}
			}
		}
		if silent {
			return
		}
	}
	t.Fatal("still talking after 100 rounds")
}

// A leader is paused while its group replaces its members one by one. When it resumes, one of its
// old members has been removed and added again with an empty replica. By the old leader's
// membership, the two of them are a majority. It must not confirm a read, commit an entry or be
// elected again with that majority.
func TestOldLeaderIsNotHelpedByARebuiltReplica(t *testing.T) {
	for name, makeLeader := range map[string]func(*testCore) *testCore{
		"who has committed":         (*testCore).leadAndCommit,
		"who has just been elected": (*testCore).lead,
	} {
		t.Run(name, func(t *testing.T) {
			old := makeLeader(openTestCore(
				t,
				Config{Self: 3, Membership: wire.Membership{Voters: []wire.NodeID{1, 3, 4}}},
				newMemoryLog(),
			))
			before := old.core.commit
			rebuilt := openRebuilt(t, newMemoryLog(), wire.HardState{})
			old.propose("lost")
			old.core.ReadIndex(7)
			for range 4 {
				exchange(t, old, rebuilt)
				old.tick(1)
				rebuilt.core.ReadIndex(8)
			}

			if old.core.commit != before {
				t.Errorf("the old leader has committed up to %d, where the others may have committed something else",
					old.core.commit)
			}

			for _, r := range append(old.reads, rebuilt.reads...) {
				if r.Err == nil {
					t.Errorf("the old leader has confirmed %+v, and may have missed a later write", r)
				}
			}

			old.core.becomeFollower(old.core.term, wire.NoNode)
			for range 4 {
				rebuilt.core.LeaderGone(3)
				old.core.Campaign()
				exchange(t, old, rebuilt)
				if old.core.role == Leader {
					t.Fatal("the old leader was elected by who has forgotten that it was deposed")
				}
				old.tick(2 * DefaultElectionTicks)
				rebuilt.tick(2 * DefaultElectionTicks)
			}

			// Nor may a node to which it sends MsgTimeoutNow be elected.
			order := wire.Message{
				Type:     wire.MsgVote,
				From:     4,
				Term:     9,
				Index:    5,
				LogTerm:  1,
				Commit:   4,
				HintTerm: 1,
				Context:  transferContext,
			}
			if m := rebuilt.clear().step(order).sync().sentOne(wire.MsgVoteReply, 4); !m.Reject {
				t.Errorf("%+v", m)
			}
		})
	}
}

// The rebuilt replica follows and votes for a node that shows that it knows the change which added
// the replica, so that the replica can catch up. Once the replica knows that change itself, it
// behaves like any other.
func TestRebuiltReplicaHelpsNodesThatKnowOfIt(t *testing.T) {
	b := openRebuilt(t, newMemoryLog(), wire.HardState{})
	heartbeat := func(context uint64, want uint64) {
		t.Helper()
		b.clear().step(wire.Message{Type: wire.MsgHeartbeat, From: 4, Term: 3, Context: context}).sync()
		if m := b.sentOne(wire.MsgHeartbeatReply, 4); m.Context != want {
			t.Errorf("round %d was answered with %d, want %d", context, m.Context, want)
		}
	}
	entries := []wire.Entry{entry(1, 1), entry(2, 1), entry(3, 1)}
	heartbeat(7, 0) // the leader learns that it is alive, and repeats its probe
	b.clear().step(wire.Message{
		Type:    wire.MsgAppend,
		From:    4,
		Term:    3,
		Commit:  rebuiltSince - 1,
		Entries: entries,
	}).sync()
	if len(b.sent(wire.MsgAppendReply)) != 0 || b.core.log.last() != 0 {
		t.Errorf("helped a leader that has not said what it knows: %+v", b.out)
	}

	b.clear().step(wire.Message{Type: wire.MsgAppend, From: 4, Term: 3, Commit: rebuiltSince, Entries: entries}).sync()
	if m := b.sentOne(wire.MsgAppendReply, 4); m.Reject || m.Index != 3 {
		t.Errorf("%+v", m)
	}

	heartbeat(8, 8)

	// Restarted before it has the change: it forgets the leader's proof, but keeps the entries.
	b = openRebuilt(t, b.disk, b.hard)
	heartbeat(9, 0)
	vote := wire.Message{
		Type:     wire.MsgVote,
		From:     4,
		Term:     4,
		Index:    9,
		LogTerm:  3,
		Commit:   rebuiltSince - 1,
		HintTerm: 1,
	}
	wantVote := func(grants bool) {
		t.Helper()
		pre := vote
		pre.Type = wire.MsgPreVote
		b.tick(DefaultElectionTicks).clear().step(pre).step(vote).sync()
		if m := b.sentOne(wire.MsgPreVoteReply, 4); m.Reject == grants {
			t.Errorf("%+v is answered with %+v", pre, m)
		}
		if m := b.sentOne(wire.MsgVoteReply, 4); m.Reject == grants {
			t.Errorf("%+v is answered with %+v", vote, m)
		}
	}
	wantVote(false)
	vote.Term, vote.Commit = 5, rebuiltSince
	wantVote(true)

	appended := b.clear().step(
		wire.Message{Type: wire.MsgAppend, From: 4, Term: 5, Index: 3, LogTerm: 1, Commit: 9, Entries: []wire.Entry{
			entry(4, 1), entry(5, 1), change(rebuiltSince, 1, wire.ChangeAddLearner, 7), entry(7, 5),
		}},
	)
	appended.sync()
	b.wantCommit(7)
	b.tick(1).sync() // its commit index reaches the disk with the change
	b = openRebuilt(t, b.disk, b.hard)
	b.clear().step(wire.Message{Type: wire.MsgHeartbeat, From: 4, Term: 6, Context: 10}).sync()
	if m := b.sentOne(wire.MsgHeartbeatReply, 4); m.Context != 10 {
		t.Errorf("a replica that knows of its change confirms no reads: %+v", m)
	}
	vote.Term, vote.LogTerm, vote.Commit, vote.HintTerm = 7, 5, 0, 0
	wantVote(true)
}
