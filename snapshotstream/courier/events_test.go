package courier

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"flotilla/quictransport"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// takeEvents returns a node's events since the last call, once no transfer or install is running.
func (n *node) takeEvents() []Event {
	n.w.served.Wait()
	synctest.Wait()
	n.mu.Lock()
	defer n.mu.Unlock()
	events := n.events
	n.events = nil
	return events
}

// began and ended are the events of a transfer of snapshot 20 between nodes 1 and 2.
func began(peer wire.NodeID, d Direction, before, total uint64) Event {
	return TransferStarted{Group: group, Peer: peer, Direction: d, Index: 20, BytesBefore: before, BytesTotal: total}
}

func ended(peer wire.NodeID, d Direction, before, done, total uint64, err error) Event {
	return TransferEnded{
		Group:       group,
		Peer:        peer,
		Direction:   d,
		Index:       20,
		BytesBefore: before,
		BytesDone:   done,
		BytesTotal:  total,
		Err:         err,
	}
}

// same compares events apart from their durations.
func same(t *testing.T, what string, got []Event, want ...Event) {
	t.Helper()
	diff := cmp.Diff(want, got, cmpopts.EquateErrors(), cmpopts.IgnoreFields(TransferEnded{}, "Took"))
	if diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

// Each transfer has one start event and one end event on either side, with the bytes that were
// there before, those done, and the total.
func TestTransfersEmitEvents(t *testing.T) {
	const size, limit = 4 << 20, 1 << 20
	bubble(t, func(c *Config) { c.Rate = 1 << 20 }, func(t *testing.T, w *testNetwork, a, b *node) {
		a.make(20, size)
		w.limit = limit
		if err := a.deliver(2, 20, 1); err == nil {
			t.Fatal("connection not cut")
		}

		out, in := a.takeEvents(), b.takeEvents()
		part := in[len(in)-1].(TransferEnded).BytesDone
		if part == 0 || part > limit {
			t.Fatalf("%d bytes came over a connection that was cut after %d", part, limit)
		}

		same(
			t,
			"sender, cut",
			out,
			began(2, Out, 0, size),
			ended(2, Out, 0, out[1].(TransferEnded).BytesDone, size, cmpopts.AnyError),
		)
		same(t, "receiver, cut", in, began(1, In, 0, size), ended(1, In, 0, part, size, cmpopts.AnyError))

		w.limit = 0
		must(t, a.deliver(2, 20, 1))
		out, in = a.takeEvents(), b.takeEvents()
		before := in[0].(TransferStarted).BytesBefore // a little more was saved after the cut
		if before < part || before > limit {
			t.Errorf("%d bytes were there, %d when it was cut", before, part)
		}

		same(t, "sender resumes", out, began(2, Out, before, size), ended(2, Out, before, size, size, nil))
		same(t, "receiver resumes", in, began(1, In, before, size), ended(1, In, before, size, size, nil))
		for _, e := range []Event{out[1], in[1]} {
			if took := e.(TransferEnded).Took; took < 2*time.Second || took > 5*time.Second {
				t.Errorf("%d bytes at 1 MiB/s took %v", size-before, took)
			}
		}

		must(t, a.deliver(2, 20, 1))
		same(t, "sender of what is here",
			a.takeEvents(), began(2, Out, size, size), ended(2, Out, size, size, size, nil))
		same(t, "receiver of what is here",
			b.takeEvents(), began(1, In, size, size), ended(1, In, size, size, size, nil))
	})
}

// A transfer that was not agreed on emits no event, because a peer could flood the log with those.
func TestOffersEmitNoEvents(t *testing.T) {
	bubble(t, nil, func(t *testing.T, _ *testNetwork, a, b *node) {
		a.make(20, 5*chunk)
		b.offer = func(context.Context, wire.Message) error { return &wire.Error{Code: wire.CodeNotApplied} }
		_ = a.deliver(2, 20, 1) // refused, as TestNotWanted says
		same(t, "sender", a.takeEvents())
		same(t, "receiver", b.takeEvents())
	})
}

// Close emits the end event of each transfer that it cancels before it returns.
func TestCloseEmitsEndEvents(t *testing.T) {
	bubble(t, func(c *Config) { c.Rate = 1 << 20 }, func(t *testing.T, _ *testNetwork, a, b *node) {
		a.make(20, 4<<20)
		x := a.send(2, 20, 1)
		waitFor(t, "some data", func() bool { return a.Stats().SentBytes > 0 })
		a.Close()
		events := slices.Clone(a.events)
		<-x.ended
		out, in := a.takeEvents(), b.takeEvents()
		if len(events) != len(out) {
			t.Errorf("reported after Close: %+v", out[len(events):])
		}
		done := out[1].(TransferEnded).BytesDone
		same(t, "sender", out, began(2, Out, 0, 4<<20), ended(2, Out, 0, done, 4<<20, errClosed))
		closeErr := (*quictransport.CloseError)(nil)
		if len(in) != 2 || !errors.As(in[1].(TransferEnded).Err, &closeErr) {
			t.Errorf("receiver: %+v", in)
		}
	})
}

// These outcomes are no problem on either side: a newer snapshot is here already, a later session
// takes over, the peer cancels, or an error follows the last byte.
func TestTrouble(t *testing.T) {
	if (TransferEnded{BytesDone: 9, BytesTotal: 9, Err: errors.New("connection is cut")}).Trouble() {
		t.Error("a complete transfer counts as a problem")
	}
	for _, c := range []struct {
		err  error
		want bool
	}{
		{fmt.Errorf("chunk: %w", snapshotstream.ErrTakenOver), false},
		{&quictransport.ResetError{Remote: true}, false},
		{&quictransport.ResetError{}, true},
		{&quictransport.ResetError{Remote: true, Reason: quictransport.ReasonShutdown}, true},
		{nil, false},
		{errors.New("connection is cut"), true},
		{snapshotstream.ErrOvertaken, false},
		{&snapshotstream.RefusedError{Reason: snapshotstream.ReasonOvertaken}, false},
		{&snapshotstream.RefusedError{Reason: snapshotstream.ReasonNoSpace}, true},
	} {
		if got := (TransferEnded{BytesDone: 1, BytesTotal: 2, Err: c.err}).Trouble(); got != c.want {
			t.Errorf("%v: Trouble() = %t", c.err, got)
		}
	}
}
