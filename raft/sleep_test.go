package raft

import (
	"testing"

	"flotilla/raft/wire"
)

// idleLeader is a leader of 1, 2, 3 whose followers hold the whole log and have reported that.
func idleLeader(t *testing.T) *testCore {
	t.Helper()
	return newTestCore(t, 1, 2, 3).leadAndCommit().tick(1).ackHeartbeat(2, 3).clear()
}

// What keeps a group awake, one thing at a time; and what wakes its leader.
func TestCanSleep(t *testing.T) {
	if b := idleLeader(t); !b.core.Sleep() || b.core.Sleep() || !b.core.Asleep() {
		t.Fatal("an idle group does not sleep, or twice")
	}
	for name, disturb := range map[string]func(b *testCore){
		"a proposal": func(b *testCore) { b.propose("x") },
		"a proposal not acknowledged": func(b *testCore) {
			b.propose("x")
			b.sync().ack(2, 2).sync()
		},
		"a commit not told": func(b *testCore) {
			b.propose("x")
			b.sync().ack(2, 2).ack(3, 2).sync()
		},
		"a read": func(b *testCore) {
			b.core.ReadIndex(1)
			b.drain()
		},
		"a transfer": func(b *testCore) {
			_ = b.core.TransferTo(2)
			b.drain()
		},
		"a silent follower": func(b *testCore) {
			for range b.core.cfg.ElectionTicks {
				b.tick(1).ackHeartbeat(2)
			}
		},
		"a follower that was lost": func(b *testCore) { b.core.Unreachable(3) },
		"a new member":             func(b *testCore) { b.changeMembership(wire.OneChange(wire.ChangeAddLearner, 4)) },
		"a compaction": func(b *testCore) {
			b.core.Compact(1, 1)
			b.core.persist.compactTo = 1
		},
		"following": func(b *testCore) { b.follow(2, 5) },
	} {
		b := idleLeader(t)
		disturb(b)
		if b.core.Sleep() {
			t.Errorf("sleeps with %s", name)
		}
	}
}

func (b *testCore) changeMembership(set wire.ChangeSet) {
	b.t.Helper()
	_, _, err := b.core.ProposeChange(set)
	must(b.t, err)
	b.sync().ackAll()
}

// Time does not pass for a node that sleeps, and messages, proposals, reads and the host wake.
func TestWhatWakes(t *testing.T) {
	for name, wake := range map[string]func(b *testCore){
		"a message":  func(b *testCore) { b.ackHeartbeat(2) },
		"a proposal": func(b *testCore) { b.propose("x") },
		"a read":     func(b *testCore) { b.core.ReadIndex(1) },
		"a transfer": func(b *testCore) { _ = b.core.TransferTo(3) },
		"the host":   func(b *testCore) { b.core.Wake() },
		"a change":   func(b *testCore) { _, _, _ = b.core.ProposeChange(wire.OneChange(wire.ChangeRemove, 3)) },
	} {
		b := idleLeader(t)
		b.core.Sleep()
		b.drain()
		if len(b.sent(wire.MsgSleep)) != 2 || b.core.HasReady() {
			t.Fatalf("said %+v", b.out)
		}

		b.clear().tick(5 * b.core.cfg.ElectionTicks)
		b.wantRole(Leader, 1, 1)
		if len(b.out) != 0 || !b.core.Asleep() {
			t.Fatalf("time passes: %+v", b.out)
		}

		b.core.Unreachable(2) // nothing is in flight
		b.core.PeerLost(2)    // And 2 leads nothing
		if !b.core.Asleep() {
			t.Fatal("woken by the loss of a follower")
		}

		wake(b)
		if b.core.Asleep() {
			t.Errorf("%s does not wake", name)
		}

		b.drain().clear().tick(1)
		if len(b.sent(wire.MsgHeartbeat)) != 2 {
			t.Errorf("%s: the others are not woken at the next tick: %+v", name, b.out)
		}
	}
}

// A follower falls asleep only if it has the leader's term and commit index and nothing of its own
// in progress; else it answers. Woken by somebody else it tells the leader.
func TestFollowerSleeps(t *testing.T) {
	sleep := func(commit wire.Index) wire.Message {
		return wire.Message{Type: wire.MsgSleep, From: 2, Term: 5, Commit: commit}
	}
	follower := func() *testCore {
		b := newTestCore(t, 1, 2, 3).follow(2, 5)
		return b.append(2, 0, 0, 2, entry(1, 5), entry(2, 5)).sync().clear()
	}
	b := follower().step(sleep(2)).drain()
	if !b.core.Asleep() || len(b.out) != 0 {
		t.Fatalf("awake, said %+v", b.out)
	}

	b.tick(50).wantRole(Follower, 5, 2)
	b.step(wire.Message{Type: wire.MsgPreVote, From: 3, Term: 6, Index: 2, LogTerm: 5}).drain()
	if b.core.Asleep() || b.sentOne(wire.MsgHeartbeatReply, 2).Index != 2 || len(b.sent(wire.MsgPreVoteReply)) != 0 {
		t.Fatalf("asleep %v, said %+v", b.core.Asleep(), b.out)
	}

	for name, b := range map[string]*testCore{
		"less":           follower().step(sleep(1)),
		"more":           follower().step(sleep(3)),
		"not yet stored": follower().append(2, 2, 5, 2, entry(3, 5)).drain().step(sleep(2)),
	} {
		b.drain()
		if b.core.Asleep() || len(b.sent(wire.MsgHeartbeatReply)) != 1 {
			t.Errorf("%s: asleep %v, said %+v", name, b.core.Asleep(), b.out)
		}
	}

	b = follower()
	b.core.ReadIndex(1)
	if b.step(sleep(2)).core.Asleep() {
		t.Error("asleep with a read under way")
	}
}

func TestSleepWithoutAMinority(t *testing.T) {
	third := func(is Presence) func(wire.NodeID, int) Presence {
		return func(n wire.NodeID, _ int) Presence { return map[wire.NodeID]Presence{2: Present, 3: is}[n] }
	}
	b := idleLeader(t)
	if b.core.SleepAmong(third(Absent)) || b.core.SleepAmong(third(Doubtful)) {
		t.Fatal("sleeps although a follower answers that the host does not watch")
	}

	for range b.core.cfg.ElectionTicks {
		b.tick(1).ackHeartbeat(2)
	}
	if b.core.SleepAmong(third(Doubtful)) ||
		!b.core.SleepAmong(third(Absent)) ||
		len(b.drain().sent(wire.MsgSleep)) != 1 {
		t.Fatalf("asleep %v, said %+v", b.core.Asleep(), b.sent(wire.MsgSleep))
	}
	b.core.PeerLost(2)
	b.tick(1).wantRole(Follower, 1, wire.NoNode)
}

// A follower that learned the commit index only from a heartbeat is told it again by an append.
// That must not come after MsgSleep, or it would end the sleep.
func TestNothingIsSentAfterSleep(t *testing.T) {
	b := idleLeader(t)
	b.propose("x")
	b.sync().step(wire.Message{Type: wire.MsgAppendReply, From: 2, Index: 2})
	b.step(wire.Message{Type: wire.MsgAppendReply, From: 3, Index: 2}).core.Unreachable(3)
	b.drain().tick(1).ackHeartbeat(2).clear()
	b.step(wire.Message{Type: wire.MsgHeartbeatReply, From: 3, Index: 2})
	b.step(wire.Message{Type: wire.MsgAppendReply, From: 3, Index: 2})
	if b.core.Sleep() {
		b.drain()
		t.Fatalf("asleep, and said %+v", b.out)
	}
	b.drain().tick(1).ackHeartbeat(2, 3)
	if !b.core.Sleep() {
		t.Fatal("stays awake")
	}
}
