package courier

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	"flotilla/snapshotstream"
)

const longRoundTrip = 200 * time.Millisecond

// farEnd is a receiver's end of a stream, whose responses take a whole longRoundTrip. It reads rate
// bytes per second.
type farEnd struct {
	*pipe
	rate int
	last chan struct{} // closed when the latest response has arrived
}

func (e *farEnd) Read(b []byte) (int, error) {
	n, err := e.pipe.Read(b)
	time.Sleep(time.Duration(n) * time.Second / time.Duration(e.rate))
	return n, err
}

func (e *farEnd) Write(b []byte) (int, error) {
	response := bytes.Clone(b)
	previous := e.last
	arrived := make(chan struct{})
	e.last = arrived
	time.AfterFunc(longRoundTrip, func() {
		if previous != nil {
			<-previous
		}
		// The response has left already, so the deadline of this end does not apply to it.
		path := pipe{mu: e.mu, moved: e.moved, out: e.out}
		_, _ = path.Write(response)
		close(arrived)
	})
	return len(b), nil
}

func (e *farEnd) Close() error {
	<-e.last
	return e.pipe.Close()
}

// moveAway has n receive all streams, over a long path.
func (n *node) moveAway(rate int) {
	n.w.serve = func(receiver *pipe) {
		n.Serve(context.Background(), 1, &farEnd{pipe: receiver, rate: rate})
	}
}

// Besides the time of its bytes, a transfer takes a round trip each for the greeting, the header,
// the last window and the trailer.
func TestSnapshotFillsALongPath(t *testing.T) {
	const size, rate = 2 << 20, 4 << 20
	bubble(t, nil, func(t *testing.T, _ *testNetwork, a, b *node) {
		b.moveAway(rate)
		a.make(20, size)
		began := time.Now()
		must(t, a.deliver(2, 20, 1))
		waited := time.Since(began) - size*time.Second/rate
		if sent := a.Stats().SentBytes; waited > 5*longRoundTrip || sent != size {
			t.Errorf("sent %d bytes, and waited %v", sent, waited)
		}
		b.check(20, size)
	})
}

// The engine replaces a transfer that reports no progress.
func TestSenderReportsProgressWhileItRunsAhead(t *testing.T) {
	bubble(t, nil, func(t *testing.T, _ *testNetwork, a, b *node) {
		b.moveAway(64 << 10)
		a.make(20, 512<<10)
		last := time.Now()
		onProgress := func() {
			if silent := time.Since(last); silent > time.Second {
				t.Errorf("no progress for %v", silent)
			}
			last = time.Now()
		}
		must(t, a.Courier.send(t.Context(), announce(1, 2, 20), 1, onProgress))
	})
}

// A refusal is found behind the confirmations that the sender has yet to read, and neither it nor
// a broken connection loses what the receiver has read.
func TestTransferResumesOnALongPath(t *testing.T) {
	const size = 1 << 20
	bubble(t, nil, func(t *testing.T, w *testNetwork, a, b *node) {
		b.moveAway(size)
		a.make(20, size)
		x := a.send(2, 20, 1)
		waitFor(t, "some windows", func() bool { return b.Stats().ReceivedBytes > size/4 })
		b.fence.Apply(6)
		err := <-x.ended
		refused, ok := errors.AsType[*snapshotstream.RefusedError](err)
		if !ok || refused.Reason != snapshotstream.ReasonStale {
			t.Errorf("a sender that fell behind: %v", err)
		}

		a.fence.Apply(6)
		w.limit = size / 4
		if a.deliver(2, 20, 1) == nil {
			t.Fatal("the connection was not cut")
		}
		w.limit = 0
		must(t, a.deliver(2, 20, 1))
		b.check(20, size)
		if s := a.Stats(); s.Resumed != 2 || s.SentBytes > size+2*pipeCapacity {
			t.Errorf("%+v", s)
		}
	})
}

func TestLeadFollowsTheConfirmedRate(t *testing.T) {
	for _, c := range []struct {
		roundTrip  time.Duration
		rate, want uint64
	}{
		{shortRoundTrip / 2, 1 << 30, 0},
		{time.Second / 4, 1 << 10, maxAssumedLead},
		{time.Second / 4, 10 << 20, 10 << 20},
		{time.Second / 4, 1 << 30, maxLead},
	} {
		l := lead{roundTrip: c.roundTrip}
		l.confirm(c.rate, l.since.Add(time.Second))
		l.confirm(2*c.rate, l.since.Add(time.Microsecond)) // a burst, which must not count yet
		if got := l.bytes(); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}
