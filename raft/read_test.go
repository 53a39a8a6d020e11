package raft

import (
	"testing"

	"flotilla/raft/wire"
)

func (b *testCore) ackRound(from wire.NodeID, round uint64) *testCore {
	b.t.Helper()
	return b.step(wire.Message{Type: wire.MsgHeartbeatReply, From: from, Context: round, Index: b.core.commit}).drain()
}

func (b *testCore) wantRead(context uint64, i wire.Index) {
	b.t.Helper()
	if len(b.reads) != 1 || b.reads[0] != (Read{Context: context, Index: i}) {
		b.t.Fatalf("reads %v, want %d at %d", b.reads, context, i)
	}
	b.reads = nil
}

// No read index before an entry of the leader's term is committed.
func TestReadWaitsForTheTerm(t *testing.T) {
	opened := openTestCore(
		t,
		Config{
			HardState:  wire.HardState{Term: 1, Commit: 2},
			Membership: wire.Membership{Voters: []wire.NodeID{1, 2, 3}},
		},
		newMemoryLog(1, 1),
	)
	b := opened.lead()
	b.core.ReadIndex(7)
	b.drain()
	if len(b.reads) != 0 || len(b.out) != 0 {
		t.Fatalf("reads %v, sent %v", b.reads, b.out)
	}

	b.ack(2, 3)
	if m := b.sentOne(wire.MsgHeartbeat, 3); m.Context == 0 {
		t.Fatalf("%+v", m)
	}
	b.ackRound(3, b.core.reads.round).wantRead(7, 3)
}

// A round confirms the reads that waited when it began and none that came later, whenever its
// answers arrive.
func TestLateAnswersConfirmNoLaterRead(t *testing.T) {
	b := newTestCore(t, 1, 2, 3, 4, 5).leadAndCommit()
	b.core.ReadIndex(1)
	b.drain()
	first := b.core.reads.round
	b.propose("x")
	b.sync().ack(2, 2).ack(3, 2).wantCommit(2)
	b.core.ReadIndex(2)
	b.drain()
	if b.core.reads.round == first {
		t.Fatal("a later read joined an earlier round")
	}

	b.ackRound(2, first).ackRound(4, first).wantRead(1, 1)
	b.ackRound(3, first).ackRound(5, first).ackRound(2, first)
	if len(b.reads) != 0 {
		t.Fatalf("late answers confirmed %v", b.reads)
	}

	b.ackRound(3, first+1).ackRound(3, first+1)
	if len(b.reads) != 0 {
		t.Fatalf("one follower of four confirmed %v", b.reads)
	}
	b.ackRound(5, first+1).wantRead(2, 2)
}

// One round for all reads of a turn; an even group needs more than half.
func TestOneRoundForAllWaitingReads(t *testing.T) {
	b := newTestCore(t, 1, 2, 3, 4).leadAndCommit()
	for i := range uint64(100) {
		b.core.ReadIndex(i)
	}
	b.drain()
	if n := len(b.sent(wire.MsgHeartbeat)); n != 3 {
		t.Fatalf("%d heartbeats", n)
	}
	b.ackRound(2, 1)
	if len(b.reads) != 0 {
		t.Fatal("two of four are no majority")
	}
	b.ackRound(4, 1)
	if len(b.reads) != 100 || b.reads[99].Context != 99 {
		t.Fatalf("%d reads", len(b.reads))
	}
}

// Learners and non-members confirm nothing.
func TestLearnersConfirmNoRead(t *testing.T) {
	opened := openTestCore(
		t,
		Config{Membership: wire.Membership{Voters: []wire.NodeID{1, 2, 3}, Learners: []wire.NodeID{4, 5}}},
		newMemoryLog(),
	)
	b := opened.leadAndCommit()
	b.core.ReadIndex(1)
	b.drain().ackRound(4, 1).ackRound(5, 1).ackRound(6, 1)
	if len(b.reads) != 0 {
		t.Fatalf("%v", b.reads)
	}
	b.ackRound(3, 1).wantRead(1, 1)
}

// The only voter answers at once, after the first entry of its term.
func TestSingleVoterReads(t *testing.T) {
	b := openTestCore(
		t,
		Config{Membership: wire.Membership{Voters: []wire.NodeID{1}, Learners: []wire.NodeID{2}}},
		newMemoryLog(),
	)
	b.core.Tick()
	b.sync()
	b.core.ReadIndex(3)
	b.drain().wantRead(3, 1)
	b.step(wire.Message{Type: wire.MsgReadIndex, From: 2, Context: 9}).drain()
	if m := b.sentOne(wire.MsgReadIndexReply, 2); m.Index != 1 || m.Context != 9 || m.Reject {
		t.Fatalf("%+v", m)
	}
}

// A leader that steps down refuses every read that waits, its own and its followers', whether the
// round was confirmed a moment later or not.
func TestStepDownRefusesReads(t *testing.T) {
	b := newTestCore(t, 1, 2, 3).leadAndCommit()
	b.core.ReadIndex(1)
	b.step(wire.Message{Type: wire.MsgReadIndex, From: 3, Context: 8}).drain()
	b.core.ReadIndex(2) // no round yet
	b.step(wire.Message{Type: wire.MsgHeartbeat, From: 2, Term: 2}).sync()
	if len(b.reads) != 2 {
		t.Fatalf("%v", b.reads)
	}

	for _, r := range b.reads {
		if e := wantCode(t, r.Err, wire.CodeNotLeader); e.Leader != 2 {
			t.Errorf("leader %d", e.Leader)
		}
	}
	if m := b.sentOne(wire.MsgReadIndexReply, 3); !m.Reject || m.Context != 8 {
		t.Fatalf("%+v", m)
	}

	b.clear().step(wire.Message{Type: wire.MsgHeartbeatReply, From: 3, Term: 1, Context: 1}).drain()
	if len(b.reads) != 0 {
		t.Fatalf("answered twice: %v", b.reads)
	}
}

// A follower asks its leader, and answers its caller exactly once, whatever comes back.
func TestFollowerReads(t *testing.T) {
	b := newTestCore(t, 1, 2, 3)
	b.core.ReadIndex(1)
	b.drain()
	wantCode(t, b.reads[0].Err, wire.CodeNoLeader)
	b.follow(2, 1)

	b.core.ReadIndex(1)
	request := b.drain().sentOne(wire.MsgReadIndex, 2)
	// not whom we asked
	b.step(wire.Message{Type: wire.MsgReadIndexReply, From: 3, Context: request.Context, Index: 5}).drain()
	b.step(wire.Message{Type: wire.MsgReadIndexReply, From: 2, Context: request.Context + 1, Index: 5}).drain()
	if len(b.reads) != 0 {
		t.Fatalf("%v", b.reads)
	}

	reply := wire.Message{Type: wire.MsgReadIndexReply, From: 2, Context: request.Context, Index: 5}
	b.step(reply).step(reply).drain().wantRead(1, 5)

	b.clear().core.ReadIndex(2)
	request = b.drain().sentOne(wire.MsgReadIndex, 2)
	b.step(wire.Message{Type: wire.MsgReadIndexReply, From: 2, Context: request.Context, Reject: true}).drain()
	wantCode(t, b.reads[0].Err, wire.CodeNotLeader)
}

// A request or a reply that is lost ends in an error within an election timeout and blocks nobody.
func TestLostReadExpires(t *testing.T) {
	b := newTestCore(t, 1, 2, 3).follow(2, 1)
	b.core.ReadIndex(1)
	b.drain()
	for range b.core.cfg.ElectionTicks - 1 {
		b.tick(1).step(wire.Message{Type: wire.MsgHeartbeat, From: 2})
	}

	b.core.ReadIndex(2)
	b.tick(1)
	if len(b.reads) != 1 || b.reads[0].Context != 1 {
		t.Fatalf("%v", b.reads)
	}

	wantCode(t, b.reads[0].Err, wire.CodeNoLeader)
	request := b.sent(wire.MsgReadIndex)[1]
	b.reads = nil
	b.step(wire.Message{
		Type:    wire.MsgReadIndexReply,
		From:    2,
		Context: request.Context,
		Index:   4,
	}).drain().wantRead(2, 4)
}

// Two incarnations of a node never ask under the same number, when their seeds differ.
func TestReadNumbersOfTwoIncarnationsDiffer(t *testing.T) {
	nonce := func(seed uint64) uint64 {
		c, err := New(Config{Self: 1, Seed: seed, Log: newMemoryLog()})
		must(t, err)
		return c.reads.nonce
	}
	if a, b := nonce(1), nonce(2); a-b < 1<<32 || b-a < 1<<32 {
		t.Errorf("%d and %d", a, b)
	}
}

// Reads without an answer are bounded, those of peers too.
func TestReadsAreBounded(t *testing.T) {
	b := newTestCore(t, 1, 2, 3).lead()
	for i := range maxWaitingReads {
		b.step(wire.Message{Type: wire.MsgReadIndex, From: 2, Context: uint64(i)})
	}
	b.core.ReadIndex(1)
	b.step(wire.Message{Type: wire.MsgReadIndex, From: 3, Context: 5}).drain()
	wantCode(t, b.reads[0].Err, wire.CodeOverloaded)
	if m := b.sentOne(wire.MsgReadIndexReply, 3); !m.Reject {
		t.Fatalf("%+v", m)
	}
}

// askForRead hands the leader a read of node from, which says whether it counts.
func (b *testCore) askForRead(from wire.NodeID, counts bool) *testCore {
	b.t.Helper()
	m := wire.Message{Type: wire.MsgReadIndex, From: from, Context: 9}
	m.SetSenderCounts(counts)
	return b.step(m).drain()
}

// The asker counts exactly as its answer to a round would.
func TestAskerCountsTowardsItsRead(t *testing.T) {
	type nodes = []wire.NodeID
	leader := func(voters, learners nodes) *testCore {
		opened := openTestCore(
			t,
			Config{Membership: wire.Membership{Voters: voters, Learners: learners}},
			newMemoryLog(),
		)
		return opened.leadAndCommit()
	}
	joint := func() *testCore { // from 1, 2, 3 to 1, 2, 4
		b := leader(nodes{1, 2, 3}, nodes{4})
		i, _, err := b.core.ProposeChange(wire.ChangeSet{
			Changes: []wire.Change{{Kind: wire.ChangeRemove, Node: 3}, {Kind: wire.ChangePromote, Node: 4}},
		})
		must(t, err)
		return b.sync().ack(2, i).sync()
	}
	rescued := rescuer(t).step(wire.Message{Type: wire.MsgVoteReply, From: 5}).sync().ack(3, 4).ack(5, 4)
	// the last step is applied, and the rescue ends at the next tick
	rescued.core.membership = wire.Membership{Voters: nodes{3, 4, 5}}
	for name, c := range map[string]struct {
		leader *testCore
		asker  wire.NodeID
		counts bool
		needs  nodes // the read is confirmed by the last of these answers
	}{
		"three voters":             {leader(nodes{1, 2, 3}, nil), 2, true, nil},
		"rebuilt":                  {leader(nodes{1, 2, 3}, nil), 2, false, nodes{3}},
		"four voters":              {leader(nodes{1, 2, 3, 4}, nil), 2, true, nodes{3}},
		"five voters":              {leader(nodes{1, 2, 3, 4, 5}, nil), 2, true, nodes{5}},
		"it counts only once":      {leader(nodes{1, 2, 3, 4, 5}, nil), 2, true, nodes{2, 5}},
		"a learner":                {leader(nodes{1, 2, 3}, nodes{4}), 4, true, nodes{4, 2}},
		"no member":                {leader(nodes{1, 2, 3}, nil), 4, true, nodes{2}},
		"joint, in both halves":    {joint(), 2, true, nil},
		"joint, in the old half":   {joint(), 3, true, nodes{4}},
		"joint, in the new half":   {joint(), 4, true, nodes{3}},
		"a rescue needs everybody": {rescued, 3, true, nodes{5}},
	} {
		b := c.leader.clear().askForRead(c.asker, c.counts)
		if round := len(b.sent(wire.MsgHeartbeat)) > 0; round != (c.needs != nil) {
			t.Errorf("%s: sent %+v", name, b.out)
		}
		for _, n := range c.needs {
			if len(b.sent(wire.MsgReadIndexReply)) > 0 {
				t.Errorf("%s: confirmed without node %d", name, n)
			}
			b.ackRound(n, b.core.reads.round)
		}
		if m := b.sent(wire.MsgReadIndexReply); len(m) != 1 || m[0].Refused() || m[0].Index != b.core.commit {
			t.Errorf("%s: replies %+v at commit index %d", name, m, b.core.commit)
		}
	}
}

// Reads that share a round do not share their askers: each request may be older than the
// other read.
func TestAskerCountsForNoOtherRead(t *testing.T) {
	b := newTestCore(t, 1, 2, 3, 4, 5).lead()
	b.core.ReadIndex(1)
	b.askForRead(2, true).askForRead(3, true).ackAll()
	if len(b.reads)+len(b.sent(wire.MsgReadIndexReply)) > 0 {
		t.Fatalf("reads %v, sent %+v", b.reads, b.out)
	}
	b.ackRound(2, 1).sentOne(wire.MsgReadIndexReply, 3)
	if len(b.reads) > 0 || len(b.sent(wire.MsgReadIndexReply)) > 1 {
		t.Fatalf("reads %v, sent %+v", b.reads, b.out)
	}
}

// A read index commits only entries that were compared with the leader's, also if they come
// after it.
func TestReadIndexCommits(t *testing.T) {
	b := newTestCore(t, 1, 2, 3).follow(2, 1).append(2, 0, 0, 0, entry(1, 1), entry(2, 1)).sync().follow(3, 2)
	b.core.ReadIndex(1)
	request := b.drain().sentOne(wire.MsgReadIndex, 3)
	b.step(wire.Message{Type: wire.MsgReadIndexReply, From: 3, Context: request.Context, Index: 3}).wantCommit(0)
	b.append(3, 1, 1, 0, entry(2, 2)).wantCommit(2)
	// A rescue may give up what the last leader has committed.
	b.sync().follow(2, 2+rescueTermLeap).append(2, 2, 2, 0, entry(3, 2+rescueTermLeap)).wantCommit(2)
}
