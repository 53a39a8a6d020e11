package raft

import (
	"errors"
	"testing"

	"flotilla/raft/wire"
)

// TestProofsOfDivergence: a message proves different histories only if no deposed leader could have sent it.
func TestProofsOfDivergence(t *testing.T) {
	follower := func() *bench {
		cfg := Config{HardState: wire.HardState{Term: 2, Commit: 3}, Membership: wire.Membership{Voters: []wire.NodeID{1, 2, 3}}}
		return openBench(t, cfg, newMemoryLog(1, 2, 2)).follow(2, 4)
	}
	leader := func() *bench { return newBench(t, 1, 2, 3).rule() }
	other := []wire.Entry{{Index: 2, Term: 4, Kind: wire.EntryEmpty}}
	for name, c := range map[string]struct {
		at    func() *bench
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
		if err := c.at().try(c.m); err == nil || errors.Is(err, ErrDiverged) != c.proof {
			t.Errorf("%s: %v, want a refusal with proof %t", name, err, c.proof)
		}
	}
}
