package multiraft

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

// The new leader's first commit shows that a command in a deposed leader's log is lost. The command
// then goes to the new leader.
func TestLostEntryIsProposedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		old := c.leader(1)
		c.net.isolate(old.id, true)
		lost := make(chan error, 1)
		go func() {
			_, err := old.engine.Propose(timeoutCtx(time.Minute), 1, []byte("lost"))
			lost <- err
		}()
		// the others elect; the old one has stepped down but not given up
		time.Sleep(1900 * time.Millisecond)
		if len(lost) != 0 {
			t.Fatalf("answered by %v while nobody can know", <-lost)
		}

		c.net.isolate(old.id, false)
		must(t, <-lost)
		time.Sleep(time.Second)
		if applied := old.machines[1].commands(); len(applied) != 1 {
			t.Errorf("the machine has applied %v", applied)
		}
	})
}

// The outcome is unknown if the caller cancels while the command is in progress, or if no leader
// ever reveals what became of it.
func TestOutcomeUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		old := c.leader(1)
		c.net.isolate(old.id, true)
		_, err := old.engine.Propose(timeoutCtx(100*time.Millisecond), 1, []byte("a"))
		wantCode(t, err, wire.CodeUnknownOutcome)
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("cause is lost: %v", err)
		}

		began := time.Now()
		// steps down, and no leader reveals the outcome
		_, err = old.engine.Propose(context.Background(), 1, []byte("b"))
		wantCode(t, err, wire.CodeUnknownOutcome)
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("unknown only after %v", took)
		}

		// the caller may give up in the same tick as the worker, and before it
		time.Sleep(time.Second)
		if got := old.engine.Stats().WaitingBytes; got != 0 {
			t.Errorf("%d bytes wait for nobody", got)
		}
		if got := old.engine.Stats().Errors[wire.CodeUnknownOutcome]; got == 0 {
			t.Error("no unknown outcome counted")
		}
	})
}

// A caller that cancels before its command was begun knows that nothing happened.
func TestOutcomeTimeoutBeforeAccepted(t *testing.T) {
	c := newCluster(t, 1, 1)
	h := newManualCluster(c)
	n := c.nodes[1]
	h.lead(n)
	ctx, cancel := context.WithCancel(context.Background())
	failed := make(chan error, 1)
	go func() {
		_, err := n.engine.Propose(ctx, 1, []byte("x"))
		failed <- err
	}()
	for n.engine.bytes.Load() == 0 { // until it is in the inbox
	}

	cancel()
	wantCode(t, <-failed, wire.CodeTimeout)
	h.settle()
	if got := n.machines[1].commands(); len(got) != 0 {
		t.Errorf("applied after all: %v", got)
	}
	if got := n.engine.bytes.Load(); got != 0 {
		t.Errorf("%d bytes wait for nobody", got)
	}
	_, err := n.engine.Propose(ctx, 1, nil)
	wantCode(t, err, wire.CodeTimeout)
}

// A committed entry answers its own proposals, and fails those that can no longer commit.
func TestCommitFailsTheProposalsThatItSupersedes(t *testing.T) {
	c := newCluster(t, 1, 1)
	n := newManualCluster(c).c.nodes[1]
	g := n.engine.lookup(1)
	build := func() *proposal { return n.engine.newProposal(g, nil, nil) }
	type position struct {
		index wire.Index
		term  wire.Term
	}
	for name, tc := range map[string]struct {
		pending   []position
		committed position
		mine      bool
		settled   int
	}{
		"mine":                           {[]position{{5, 2}, {6, 2}}, position{5, 2}, true, 0},
		"before mine":                    {[]position{{5, 2}}, position{4, 2}, false, 0},
		"a later term before mine":       {[]position{{5, 2}, {6, 2}}, position{4, 3}, false, 2},
		"a later term at mine":           {[]position{{5, 2}}, position{5, 3}, false, 1},
		"mine, after an earlier term's":  {[]position{{5, 2}, {6, 2}, {5, 4}}, position{5, 4}, true, 2},
		"an earlier term, mine to come":  {[]position{{5, 4}}, position{4, 2}, false, 0},
		"two terms, a third one decides": {[]position{{5, 2}, {5, 4}, {9, 6}}, position{5, 5}, false, 2},
	} {
		var queue pendingQueue
		var props []*proposal
		for _, p := range tc.pending {
			prop := build()
			props = append(props, prop)
			queue.add(pendingEntry{index: p.index, term: p.term, props: []*proposal{prop}})
		}
		mine := queue.commit(g, tc.committed.index, tc.committed.term)
		settled := 0
		for _, p := range props {
			settled += len(p.done)
		}
		if (mine != nil) != tc.mine || settled != tc.settled {
			t.Errorf("%s: mine %v, %d settled; want %v, %d", name, mine != nil, settled, tc.mine, tc.settled)
		}
	}
}

// Under steady load the pending queue never runs empty. It must not keep a slot for every entry
// that has passed through it.
func TestBusyPendingQueueStaysSmall(t *testing.T) {
	const inFlight = 3
	var queue pendingQueue
	for i := wire.Index(1); i <= 10_000; i++ {
		queue.add(pendingEntry{index: i, term: 1, props: []*proposal{{}}})
		if i > inFlight && queue.commit(nil, i-inFlight, 1) == nil {
			t.Fatalf("entry %d is lost", i-inFlight)
		}
	}
	if n := cap(queue.entries); n > 8*inFlight {
		t.Errorf("%d slots for %d entries", n, queue.len())
	}
}

// Without a known leader Propose says so at once.
func TestNoLeaderAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1)
		c.start(1)
		began := time.Now()
		_, err := c.nodes[1].engine.Propose(context.Background(), 1, nil)
		wantCode(t, err, wire.CodeNoLeader)
		if took := time.Since(began); took != 0 {
			t.Errorf("said so after %v", took)
		}
	})
}

// A forwarded request is never forwarded again, also where two nodes take each other for
// the leader.
func TestForwardOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		leader := c.leader(1)
		a, b := c.other(leader), c.other(c.other(leader))
		for _, pair := range [][2]*node{{a, b}, {b, a}} {
			v := *pair[0].engine.lookup(1).view.Load()
			v.leader = pair[1].id
			pair[0].engine.lookup(1).view.Store(&v)
		}

		command := forwardRequest{group: 1, op: opPropose, data: []byte("x")}
		_, err := a.engine.forward(timeoutCtx(time.Second), a.engine.ctx, b.id, command)
		wantCode(t, err, wire.CodeNotLeader)
		var w *wire.Error
		errors.As(err, &w)
		if w.Leader != leader.id {
			t.Errorf("names leader %d, want %d", w.Leader, leader.id)
		}

		mustPropose(t, a.engine, 1, "its sender follows the hint")
		if a.transport.mu.forwards != 3 || b.transport.mu.forwards != 0 {
			t.Errorf("%d and %d hops, want 3 and 0", a.transport.mu.forwards, b.transport.mu.forwards)
		}
	})
}

// A forwarded request is refused if it is malformed, and any request if it is too large.
func TestMalformedAndOversizedRequestsAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, 1)
		e := c.leader(1).engine
		for name, tc := range map[string]struct {
			req  forwardRequest
			want wire.Code
		}{
			"no op":         {forwardRequest{group: 1}, wire.CodeBadRequest},
			"unknown group": {forwardRequest{group: 2, op: opPropose}, wire.CodeUnknownGroup},
			"bad change":    {forwardRequest{group: 1, op: opChange, data: []byte{1}}, wire.CodeBadRequest},
			"bad transfer":  {forwardRequest{group: 1, op: opTransfer}, wire.CodeBadRequest},
			"too large":     {forwardRequest{group: 1, op: opPropose, data: make([]byte, MaxCommandBytes+1)}, wire.CodeTooLarge},
		} {
			_, err := e.HandleForward(context.Background(), 2, tc.req.append(nil))
			if got := wire.CodeOf(err); got != tc.want {
				t.Errorf("%s: %v, want code %v", name, err, tc.want)
			}
		}

		_, err := e.Propose(context.Background(), 1, make([]byte, MaxCommandBytes+1))
		wantCode(t, err, wire.CodeTooLarge)
		if _, err := e.Propose(context.Background(), 1, make([]byte, MaxCommandBytes)); err != nil {
			t.Errorf("the largest command: %v", err)
		}
	})
}

// The bytes of waiting requests are bounded per group and per node. Beyond that a request gets
// CodeOverloaded, until capacity is free again.
func TestWaitingRequestsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, 2, 3)
		c.config = func(cfg *Config) { cfg.GroupBytes, cfg.NodeBytes = 10<<10, 25<<10 }
		c.startAll()
		for _, g := range c.groups {
			leader := c.leader(g)
			if leader.id != 1 {
				must(t, leader.engine.TransferLeader(timeoutCtx(time.Second), g, 1))
			}
		}

		e := c.nodes[1].engine
		c.net.isolate(1, true)
		admitted := map[wire.GroupID]int{}
		for _, g := range c.groups {
			for range 20 {
				go func() { _, _ = e.Propose(context.Background(), g, make([]byte, 1000)) }()
				synctest.Wait()
			}
			s, _ := e.GroupStatus(g)
			admitted[g] = int(s.WaitingBytes) / (1000 + commandOverhead)
		}
		if fmt.Sprint(admitted) != "map[1:9 2:9 3:4]" {
			t.Errorf("admitted %v, want 9 for a group and 22 for the node", admitted)
		}

		_, err := e.Propose(context.Background(), 1, make([]byte, 1000))
		wantCode(t, err, wire.CodeOverloaded)
		c.net.isolate(1, false)
		time.Sleep(10 * time.Second)
		if got := e.bytes.Load(); got != 0 {
			t.Errorf("%d bytes still taken", got)
		}
		c.leader(1)
		mustPropose(t, e, 1, "x")
	})
}

// Messages that come faster than the worker takes them are bounded too. Appends are dropped first.
func TestInboxIsBounded(t *testing.T) {
	b := newInbox(1000)
	bulk := inboundMessage{m: wire.Message{Type: wire.MsgAppend, Entries: []wire.Entry{{Data: make([]byte, 600)}}}}
	if got := b.deliver([]inboundMessage{bulk, bulk, bulk}); got != 2 {
		t.Errorf("%d of three appends dropped, want 2", got)
	}
	if got := b.deliver([]inboundMessage{{m: wire.Message{Type: wire.MsgHeartbeat}}, bulk}); got != 1 {
		t.Errorf("%d dropped, want the append alone", got)
	}
	var m inboxItems
	b.swap(&m, 0)
	if got := b.deliver([]inboundMessage{bulk}); got != 0 {
		t.Errorf("dropped after the inbox was emptied")
	}
}

func TestSubmitHereIsNotForwarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		_, err := c.other(c.leader(1)).engine.SubmitHere(timeoutCtx(time.Minute), 1, []byte("x"))()
		wantCode(t, err, wire.CodeNotLeader)
	})
}

// A caller that has cancelled may reuse its slice while the change is still queued.
func TestChangeSetIsCopied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 1, 1)
		mine := []wire.Change{{Kind: wire.ChangeAddLearner, Node: 2}}
		r := &request{group: 1, op: opChange, change: &wire.ChangeSet{Changes: mine}}
		r.begin(c.leader(1).engine, nil)
		mine[0].Node = 3
		if got := r.proposal.change.Changes[0].Node; got != 2 {
			t.Errorf("the queued change adds node %d", got)
		}
	})
}
