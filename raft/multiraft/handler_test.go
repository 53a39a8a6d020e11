package multiraft

import (
	"testing"

	"flotilla/raft/wire"
)

// A message that names another sender than its connection's, or another receiver, reaches no core
// and is counted.
func TestMisaddressedMessagesReachNoCore(t *testing.T) {
	c := newCluster(t, 3, 1)
	h := newManualCluster(c)
	n := c.nodes[1]
	h.settle()
	vote := wire.Message{Type: wire.MsgVote, Group: 1, From: 2, To: 1, Term: 7}
	spoofed, misrouted := vote, vote
	spoofed.From = 3
	misrouted.To = 2
	n.engine.HandleMessages(2, []wire.Message{spoofed, misrouted})
	h.settle()
	if got := n.engine.Stats().Foreign; got != 2 {
		t.Errorf("%d foreign messages counted, want 2", got)
	}
	if s, _ := n.engine.GroupStatus(1); s.Term != 0 {
		t.Errorf("a foreign message moved the term to %d", s.Term)
	}
}

// An inbox that is full of appends still takes control messages, up to a limit of their own.
func TestFullInboxStillTakesHeartbeats(t *testing.T) {
	b := newInbox(64 << 10)
	bulk := inboundMessage{
		m: wire.Message{Type: wire.MsgAppend, Entries: []wire.Entry{{Index: 1, Term: 1, Data: make([]byte, 4<<10)}}},
	}
	beat := inboundMessage{m: wire.Message{Type: wire.MsgHeartbeat}}
	fill := func(l inboundMessage) (taken int) {
		for range 10_000 {
			if b.deliver([]inboundMessage{l}) == 0 {
				taken++
			}
		}
		return taken
	}
	if n := fill(bulk); n == 0 || n > 16 {
		t.Fatalf("%d appends of 4 KiB in 64 KiB", n)
	}
	if n := fill(beat); n < 100 || n == 10_000 {
		t.Errorf("%d of 10,000 heartbeats were accepted behind bulk, want many and not all", n)
	}
}

// A refusal is never answered with a refusal, or two nodes without a group would refuse each other
// for ever.
func TestRefusalsAreNotRefused(t *testing.T) {
	var s routingBuffer
	for kind, want := range map[wire.MessageType]int{wire.MsgGroupRefused: 0, wire.MsgHeartbeat: 1, wire.MsgAppend: 1} {
		s.refusals = nil
		s.refuse(&wire.Message{Type: kind, Group: 9, From: 2, To: 1}, wire.RefuseUnknownGroup)
		if len(s.refusals) != want {
			t.Errorf("message of type %d: %d refusals, want %d", kind, len(s.refusals), want)
		}
	}
}
