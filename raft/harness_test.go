package raft

import (
	"cmp"
	"errors"
	"slices"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

const testGroup wire.GroupID = 7

var must = testenv.Must

// testCore is one core that a test drives. It has a disk that writes on request, a machine that
// applies at once, and lists of the core's output. Scenarios with several nodes are in
// testdata/*.txt.
type testCore struct {
	t     testing.TB
	cfg   Config
	disk  *memoryLog
	core  *Core
	rd    Ready
	token Token // last one handed out and not yet durable, 0 for none

	out           []wire.Message
	reads         []Read
	applied       []wire.Entry
	hard          wire.HardState
	updates       []wire.LogUpdate
	snapshotNeeds []SnapshotNeed
	promotable    []wire.NodeID
}

// newTestCore makes core 1 of a group with these voters.
func newTestCore(t testing.TB, voters ...wire.NodeID) *testCore {
	t.Helper()
	return openTestCore(t, Config{Membership: wire.Membership{Voters: voters}}, newMemoryLog())
}

func openTestCore(t testing.TB, cfg Config, disk *memoryLog) *testCore {
	t.Helper()
	cfg.Group, cfg.Log, cfg.Seed = testGroup, disk, cmp.Or(cfg.Seed, 42)
	if cfg.Self == wire.NoNode {
		cfg.Self = 1
	}
	core, err := New(cfg)
	must(t, err)
	return &testCore{t: t, cfg: cfg, disk: disk, core: core, hard: cfg.HardState}
}

// drain takes everything that is ready; writes become visible and wait for sync.
func (b *testCore) drain() *testCore {
	b.t.Helper()
	for n := 0; b.core.HasReady(); n++ {
		if n == 100 {
			b.t.Fatal("still something ready after 100 turns")
		}
		b.core.Ready(&b.rd)
		b.out = append(b.out, b.rd.Messages...)
		b.reads = append(b.reads, b.rd.Reads...)
		b.snapshotNeeds = append(b.snapshotNeeds, b.rd.NeedSnapshot...)
		b.promotable = append(b.promotable[:0], b.rd.Promotable...)
		if b.rd.Token != 0 {
			b.token = b.rd.Token
			b.hard = b.rd.Update.HardState
			b.updates = append(b.updates, b.rd.Update)
			b.disk.update(&b.rd.Update)
		}

		for _, e := range b.rd.Committed {
			if e.Kind == wire.EntryChange {
				_, err := b.core.ApplyChange(e)
				must(b.t, err)
			}
			b.applied = append(b.applied, e)
			b.core.Applied(e.Index)
		}
	}
	return b
}

// sync makes everything durable, and takes the output that this releases.
func (b *testCore) sync() *testCore {
	b.t.Helper()
	for b.drain(); b.token != 0; b.drain() {
		t := b.token
		b.token = 0
		b.core.Persisted(t)
	}
	return b
}

// step hands m to the core, filling in what is the same in all messages of a test.
func (b *testCore) step(m wire.Message) *testCore {
	b.t.Helper()
	if err := b.tryStep(m); err != nil {
		b.t.Fatalf("%+v: %v", m, err)
	}
	return b
}

func (b *testCore) tryStep(m wire.Message) error {
	m.Group, m.To = testGroup, b.cfg.Self
	if m.Term == 0 {
		m.Term = b.core.term
	}
	return b.core.Step(m)
}

// sent returns the messages of type t that came out since the last call of clear, and forgets none.
func (b *testCore) sent(t wire.MessageType) []wire.Message {
	var list []wire.Message
	for _, m := range b.out {
		if m.Type == t {
			list = append(list, m)
		}
	}
	return list
}

// sentOne returns the only message of type t to n.
func (b *testCore) sentOne(t wire.MessageType, n wire.NodeID) wire.Message {
	b.t.Helper()
	list := slices.DeleteFunc(b.sent(t), func(m wire.Message) bool { return m.To != n })
	if len(list) != 1 {
		b.t.Fatalf("%d messages of type %d to node %d, want 1: %+v", len(list), t, n, list)
	}
	return list[0]
}

func (b *testCore) clear() *testCore {
	b.out, b.reads, b.snapshotNeeds, b.updates, b.applied = nil, nil, nil, nil, nil
	return b
}

// becomeCandidate makes the core candidate of its next term with everything on disk.
func (b *testCore) becomeCandidate() *testCore {
	b.t.Helper()
	b.sync()
	b.core.Campaign()
	next := b.core.term + 1
	for _, n := range b.core.membership.AllVoters() {
		if n != b.cfg.Self && b.core.role == PreCandidate {
			b.step(wire.Message{Type: wire.MsgPreVoteReply, From: n, Term: next})
		}
	}
	if b.core.role != Candidate {
		b.t.Fatalf("role %s after pre-votes", b.core.role)
	}
	return b
}

// lead makes the core leader, its first entry durable here and committed nowhere.
func (b *testCore) lead() *testCore {
	b.t.Helper()
	b.becomeCandidate().sync()
	for _, n := range b.core.membership.AllVoters() {
		if n != b.cfg.Self && b.core.role == Candidate {
			b.step(wire.Message{Type: wire.MsgVoteReply, From: n})
		}
	}
	b.sync()
	if b.core.role != Leader {
		b.t.Fatalf("role %s after votes", b.core.role)
	}
	return b.clear()
}

// leadAndCommit is lead, after which every follower acknowledges everything.
func (b *testCore) leadAndCommit() *testCore {
	b.t.Helper()
	b.lead().ackAll()
	if b.core.commit != b.core.log.last() {
		b.t.Fatalf("commit %d, last %d", b.core.commit, b.core.log.last())
	}
	return b.clear()
}

// ackAll lets every follower acknowledge the whole log.
func (b *testCore) ackAll() *testCore {
	b.t.Helper()
	for _, n := range b.core.membership.Members() {
		if n != b.cfg.Self {
			b.ack(n, b.core.log.last())
		}
	}
	return b.sync()
}

func (b *testCore) ack(from wire.NodeID, i wire.Index) *testCore {
	b.t.Helper()
	return b.step(wire.Message{Type: wire.MsgAppendReply, From: from, Index: i}).drain()
}

// follow makes the core a follower of leader in term.
func (b *testCore) follow(leader wire.NodeID, term wire.Term) *testCore {
	b.t.Helper()
	return b.step(wire.Message{Type: wire.MsgHeartbeat, From: leader, Term: term}).sync().clear()
}

// append hands over an append of leader in the present term.
func (b *testCore) append(
	leader wire.NodeID,
	prev wire.Index,
	prevTerm wire.Term,
	commit wire.Index,
	entries ...wire.Entry,
) *testCore {
	b.t.Helper()
	return b.step(wire.Message{
		Type:    wire.MsgAppend,
		From:    leader,
		Index:   prev,
		LogTerm: prevTerm,
		Commit:  commit,
		Entries: entries,
	})
}

func (b *testCore) tick(n int) *testCore {
	b.t.Helper()
	for range n {
		b.core.Tick()
		b.drain()
	}
	return b
}

func (b *testCore) propose(data string) wire.Index {
	b.t.Helper()
	i, term, err := b.core.Propose([]byte(data))
	if err != nil || term != b.core.term {
		b.t.Fatalf("propose: term %d, %v", term, err)
	}
	return i
}

// wantRole and the like compare what the core says of itself.
func (b *testCore) wantRole(r Role, term wire.Term, leader wire.NodeID) {
	b.t.Helper()
	if s := b.core.Status(); s.Role != r || s.Term != term || s.Leader != leader {
		b.t.Fatalf("%s of term %d under %d, want %s of term %d under %d", s.Role, s.Term, s.Leader, r, term, leader)
	}
}

func (b *testCore) wantCommit(i wire.Index) {
	b.t.Helper()
	if b.core.commit != i {
		b.t.Fatalf("commit %d, want %d", b.core.commit, i)
	}
}

func wantCode(t testing.TB, err error, code wire.Code) *wire.Error {
	t.Helper()
	var e *wire.Error
	if !errors.As(err, &e) || e.Code != code {
		t.Fatalf("error %v, want %s", err, code)
	}
	return e
}

// ackHeartbeat lets a follower answer the latest heartbeats.
func (b *testCore) ackHeartbeat(nodes ...wire.NodeID) *testCore {
	b.t.Helper()
	for _, n := range nodes {
		b.step(wire.Message{
			Type:    wire.MsgHeartbeatReply,
			From:    n,
			Context: b.core.reads.round,
			Index:   b.core.commit,
		}).drain()
	}
	return b
}
