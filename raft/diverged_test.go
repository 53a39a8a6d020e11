package raft

import (
	"errors"
	"testing"

	"flotilla/raft/wire"
)

// TestProofsOfDivergence: a message proves different histories only if no deposed leader could have
// sent it.
func TestProofsOfDivergence(t *testing.T) {
	follower := func() *testCore {
		cfg := Config{
			HardState:  wire.HardState{Term: 2, Commit: 3},
			Membership: wire.Membership{Voters: []wire.NodeID{1, 2, 3}},
		}
		return openTestCore(t, cfg, newMemoryLog(1, 2, 2)).follow(2, 4)
	}
	leader := func() *testCore { return newTestCore(t, 1, 2, 3).leadAndCommit() }
	other := []wire.Entry{{Index: 2, Term: 4, Kind: wire.EntryEmpty}}
	for name, c := range map[string]struct {
		at    func() *testCore
		m     wire.Message
		proof bool
	}{
		"an entry below the commit index": {follower, wire.Message{Type: wire.MsgAppend, From: 2, Index: 1, LogTerm: 1, Commit: 2, Entries: other}, true},
		"the same, not committed there":   {follower, wire.Message{Type: wire.MsgAppend, From: 2, Index: 1, LogTerm: 1, Commit: 1, Entries: other}, false},
		"a probe at the commit index":     {follower, wire.Message{Type: wire.MsgAppend, From: 2, Index: 3, LogTerm: 4, Commit: 9}, true},
		"a snapshot":                      {follower, wire.Message{Type: wire.MsgSnapshot, From: 2, Index: 2, LogTerm: 4}, true},
		"a second leader, at a follower":  {follower, wire.Message{Type: wire.MsgHeartbeat, From: 3}, true},
		"a second leader, at the first":   {leader, wire.Message{Type: wire.MsgHeartbeat, From: 3}, true},
		"an entry that was never sent":    {leader, wire.Message{Type: wire.MsgAppendReply, From: 2, Index: 99}, true},
		"mere nonsense":                   {leader, wire.Message{Type: wire.MsgAppendReply, From: 2, Reject: true}, false},
	} {
		if err := c.at().tryStep(c.m); err == nil || errors.Is(err, ErrDiverged) != c.proof {
			t.Errorf("%s: %v, want a refusal with proof %t", name, err, c.proof)
		}
	}
}

// Of five nodes, 2 holds entries 2 and 3 of term 1. Node 1 wins term 2 without them and stalls. The
// other three commit them in term 3, and 2 learns that from a pre-vote, which raises no term. No
// disk has lost anything.
func TestDeposedLeaderHasNotDiverged(t *testing.T) {
	cfg := Config{
		HardState:  wire.HardState{Term: 1, Commit: 1},
		Membership: wire.Membership{Voters: []wire.NodeID{1, 2, 3, 4, 5}},
	}
	leader := openTestCore(t, cfg, newMemoryLog(1)).lead()
	cfg.Self = 2
	follower := openTestCore(t, cfg, newMemoryLog(1, 1, 1))
	follower.step(wire.Message{
		Type:     wire.MsgPreVote,
		From:     3,
		Term:     4,
		Index:    3,
		LogTerm:  1,
		Commit:   3,
		HintTerm: 1,
	}).wantCommit(3)

	follower.step(leader.tick(1).sentOne(wire.MsgHeartbeat, 2)).sync()
	leader.step(follower.sentOne(wire.MsgHeartbeatReply, 1)).drain()
	follower.step(leader.sentOne(wire.MsgAppend, 2)).sync()
	if err := leader.tryStep(follower.sentOne(wire.MsgAppendReply, 1)); errors.Is(err, ErrDiverged) {
		t.Fatalf("an intact leader is taken for diverged: %v", err)
	}
	if match := leader.core.lead.follower(2).Match(); match > 1 {
		t.Errorf("match %d, but the logs agree only up to 1", match)
	}
}
