package quictransport

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/epoch"
	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// serves returns a change of a node's configuration that serves snapshots with f.
func serves(f func(ctx context.Context, from wire.NodeID, s *Stream)) func(*Config) {
	return func(c *Config) { c.Snapshot = f }
}

// stalls serves snapshots by reading nothing until ctx ends.
func stalls(ctx context.Context, _ wire.NodeID, _ *Stream) { <-ctx.Done() }

func mustOpen(t testing.TB, n *node, to wire.NodeID) *Stream {
	t.Helper()
	s, err := n.OpenSnapshot(t.Context(), to)
	if err != nil {
		t.Fatalf("open a stream from %d to %d: %v", n.id, to, err)
	}
	return s
}

// wantReset checks how a stream was ended.
func wantReset(t testing.TB, what string, err error, want ResetError) {
	t.Helper()
	var got *ResetError
	if !errors.As(err, &got) || *got != want {
		t.Errorf("%s: %v, want %v", what, err, &want)
	}
}

// wantShutdown checks that a stream's end says that a node stops: by its reset, or by the end of
// the connection that a peer closes when it receives the goodbye.
func wantShutdown(t testing.TB, what string, err error) {
	t.Helper()
	var (
		reset *ResetError
		end   *CloseError
	)
	if !(errors.As(err, &reset) && reset.Reason == ReasonShutdown) &&
		!(errors.As(err, &end) && end.Reason == ReasonShutdown) {
		t.Errorf("%s ended with %v, want the reason for shutdown", what, err)
	}
}

// A stream carries bytes both ways, ends with io.EOF, and is counted.
func TestSnapshotStream(t *testing.T) {
	onBothNetworks(t, func(t *testing.T, w *testNetwork) {
		a := w.node(1, nil)
		b := w.node(2, serves(func(_ context.Context, from wire.NodeID, s *Stream) {
			got, err := io.ReadAll(io.LimitReader(s, 5<<20))
			if err == nil {
				_, err = s.Write(append([]byte("from node "+from.String()+": "), got[:4]...))
			}
			if err != nil {
				t.Errorf("serve: %v", err)
			}
		}))
		connectAll(t, a, b)
		s := mustOpen(t, a, 2)
		_, err := s.Write(bytes.Repeat([]byte("snap"), 5<<18))
		must(t, err)
		if got, err := io.ReadAll(s); err != nil || string(got) != "from node 1: snap" {
			t.Fatalf("answer %q, %v", got, err)
		}

		must(t, errors.Join(s.Close(), s.Close()))
		waitFor(t, "the counters", func() bool { return a.Stats().SnapshotsOut+b.Stats().SnapshotsIn == 0 })
		out, in := a.Stats().Snapshot, b.Stats().Snapshot
		if out != (LaneStats{SentFrames: 1, SentBytes: 5 << 20, ReceivedBytes: 17}) ||
			in != (LaneStats{ReceivedFrames: 1, ReceivedBytes: 5 << 20, SentBytes: 17}) {
			t.Errorf("counted %+v and %+v", out, in)
		}
		if _, err := a.OpenSnapshot(t.Context(), 9); wire.CodeOf(err) != wire.CodeUnreachable {
			t.Errorf("opened to nobody: %v", err)
		}
	})
}

// A node limits the concurrent snapshots per peer and in total, or serves none, and reports why it
// refuses.
func TestConcurrentSnapshotsAreLimited(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a := w.node(1, serves(stalls))
		none := w.node(2, nil)
		others := []*node{w.node(3, nil), w.node(4, nil)}
		connectAll(t, a, none)
		for _, o := range others {
			connectAll(t, a, o)
		}

		s := mustOpen(t, a, 2)
		_, err := s.Read(make([]byte, 1))
		wantReset(t, "a node that takes none", err, ResetError{ReasonRefused, true})
		s.Reset(ReasonNone)
		var occupying []*Stream
		for _, o := range others {
			for range maxSnapshotsOfPeer {
				occupying = append(occupying, mustOpen(t, o, 1))
			}
		}

		waitFor(t, "streams served", func() bool { return a.Stats().SnapshotsIn == maxSnapshots })
		refused := func(n *node) {
			t.Helper()
			s := mustOpen(t, n, 1)
			_, err := s.Read(make([]byte, 1))
			wantReset(t, "one too many", err, ResetError{ReasonOverload, true})
			after(time.Millisecond) // the other direction ends later
			_, err = s.Write([]byte("x"))
			wantReset(t, "one too many", err, ResetError{ReasonOverload, true})
			s.Reset(ReasonNone)
		}
		refused(none) // its first, but the fifth of all
		occupying[0].Reset(ReasonNone)
		after(time.Second)
		// the slot is free when the handler returns, not when the opener closes the stream
		refused(none)
		others[1].Kill()
		waitFor(t, "the places of a dead node", func() bool { return a.Stats().SnapshotsIn == maxSnapshotsOfPeer })
		refused(others[0]) // its third
		if n := a.Stats().Snapshot.Dropped; n != 3 {
			t.Errorf("%d counted as turned away, want 3", n)
		}
	})
}

// Close resets every stream in both directions and waits for no stuck peer. Later streams are
// refused.
func TestCloseEndsSnapshots(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		causes := make(chan error, 2)
		serve := serves(func(ctx context.Context, _ wire.NodeID, s *Stream) {
			if _, err := s.Read(make([]byte, 1)); err != nil {
				t.Errorf("read: %v", err)
			}
			<-ctx.Done() // a receiver that stalls
			causes <- context.Cause(ctx)
		})
		a, b := w.node(1, serve), w.node(2, serve)
		connectAll(t, a, b)
		out, in := mustOpen(t, a, 2), mustOpen(t, b, 1)
		ends := make(chan error, 2)
		for _, s := range []*Stream{out, in} {
			go func() { // blocks when the windows are full
				_, err := s.Write(make([]byte, 2*connWindow))
				ends <- err
			}()
		}

		after(time.Second)
		start := time.Now()
		must(t, a.Close(t.Context()))
		if took := time.Since(start); took > time.Second {
			t.Errorf("closing took %v", took)
		}

		var here, reported int
		for range 2 {
			var reset *ResetError
			err := <-ends
			wantShutdown(t, "a writer", err)
			if errors.As(err, &reset) && !reset.Remote {
				here++
			}
			reset = nil
			if errors.As(<-causes, &reset) && reset.Reason == ReasonShutdown { // at node 1
				reported++
			}
		}
		if reported != 1 {
			t.Errorf("%d servers were told by their contexts that this node stops, want 1", reported)
		}

		if here != 1 {
			t.Errorf("%d writers ended by their own side, want 1", here)
		}
		if _, err := a.OpenSnapshot(t.Context(), 2); wire.CodeOf(err) != wire.CodeStopped {
			t.Errorf("opened on a closed transport: %v", err)
		}
		if s := b.Stats(); s.SnapshotsIn+s.SnapshotsOut != 0 {
			t.Errorf("left in the counters: %+v", s)
		}
	})
}

// Streams in flight are reset with the code for shutdown, in both directions, before the connection
// ends; those that begin while the node says goodbye to its peers do not miss it.
func TestStreamsAreResetForShutdown(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		var served atomic.Int64
		a := w.node(1, serves(func(ctx context.Context, from wire.NodeID, s *Stream) {
			served.Add(1)
			stalls(ctx, from, s)
		}))
		r := w.rawPeer(9)
		qc := r.mustDial(a) // it does not say goodbye in return
		r.join(qc, a)
		p := r.preface(framing.LaneSnapshot)
		in, err := qc.OpenStream()
		if err == nil {
			_, err = in.Write(p.Append(nil))
		}

		must(t, err)
		mustOpen(t, a, 9)
		out, err := qc.AcceptStream(t.Context())
		must(t, err)
		_, err = framing.ReadPreface(out)
		must(t, err)
		waitFor(t, "the stream", func() bool { return a.Stats().SnapshotsIn == 1 })
		closed := make(chan error, 1)
		go func() { closed <- a.Close(t.Context()) }()
		after(goodbyeTimeout / 2)
		for what, s := range map[string]*quic.Stream{"opened by the peer": in, "opened by the node": out} {
			_, err := s.Read(make([]byte, 1))
			wantReset(t, what+": read", streamError(err), ResetError{ReasonShutdown, true})
			_, err = s.Write(make([]byte, 1))
			wantReset(t, what+": write", streamError(err), ResetError{ReasonShutdown, true})
		}

		if _, err := a.OpenSnapshot(t.Context(), 9); wire.CodeOf(err) != wire.CodeStopped {
			t.Errorf("opened by a node that stops: %v", err)
		}
		s, err := qc.OpenStream()
		must(t, err)
		_, err = s.Write(p.Append(nil))
		if err == nil {
			_, err = s.Read(make([]byte, 1))
		}

		wantReset(t, "opened to a node that stops", streamError(err), ResetError{ReasonShutdown, true})
		if err := <-closed; err != nil || served.Load() != 1 {
			t.Errorf("%d served, %v", served.Load(), err)
		}
	})
}

// A reader learns of the shutdown; of a killed peer by the end of the connection. The handler of a
// stream learns of both from its context.
func TestReadersLearnOfShutdown(t *testing.T) {
	for name, stop := range map[string]func(*node){
		"close": func(n *node) { _ = n.Close(context.Background()) }, "kill": func(n *node) { n.Kill() },
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, func(t *testing.T, w *testNetwork) {
				read := make(chan error, 1)
				a := w.node(1, nil)
				b := w.node(2, serves(func(ctx context.Context, _ wire.NodeID, s *Stream) {
					_, err := io.Copy(io.Discard, s)
					<-ctx.Done()
					read <- err
				}))
				connectAll(t, a, b)
				mustOpen(t, a, 2)
				waitFor(t, "the stream", func() bool { return b.Stats().SnapshotsIn == 1 })
				stop(a)
				err := <-read
				var end *CloseError
				if name == "kill" {
					if !errors.As(err, &end) || end.Reason != ReasonSilence {
						t.Errorf("killed: %v", err)
					}
					return
				}
				wantShutdown(t, "closed", err)
			})
		})
	}
}

// Openings that are cancelled while all streams are taken leave nothing behind, and those that go
// on get a stream.
func TestCancelledOpenings(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a := w.node(1, nil)
		b := w.node(2, serves(func(_ context.Context, _ wire.NodeID, s *Stream) { _, _ = s.Read(make([]byte, 1)) }))
		connectAll(t, a, b)
		var storm sync.WaitGroup
		var opened, given atomic.Int64
		for i := range 2000 {
			storm.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(rand.IntN(400))*time.Millisecond)
				defer cancel()
				s, err := a.OpenSnapshot(ctx, 2)
				switch {
				case err == nil:
					opened.Add(1)
					after(time.Duration(i%3) * time.Millisecond)
					s.Reset(ReasonNone)
				case wire.CodeOf(err) == wire.CodeOverloaded && errors.Is(err, context.DeadlineExceeded):
					given.Add(1)
				default:
					t.Errorf("opening %d: %v", i, err)
				}
			})
		}

		storm.Wait()
		if opened.Load() < 20 || given.Load() < 200 {
			t.Errorf("%d opened, %d given up: no storm", opened.Load(), given.Load())
		}

		for range 3 * maxBidiStreams {
			mustOpen(t, a, 2).Reset(ReasonNone)
		}
		waitFor(t, "the counters", func() bool { return a.Stats().SnapshotsOut+b.Stats().SnapshotsIn == 0 })
	})
}

// slowHandler takes no appends.
type slowHandler struct {
	*recorder
	block chan struct{}
}

func (h *slowHandler) HandleMessages(from wire.NodeID, msgs []wire.Message) {
	if msgs[0].Type == wire.MsgAppend {
		<-h.block
	}
	h.recorder.HandleMessages(from, msgs)
}

// Snapshots that are not read, beside appends that are not read, take no credit of the
// control lane.
func TestStalledSnapshotsLeaveCredit(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a := w.node(1, nil)
		conn := w.listen(2, simAddr(2))
		cfg := w.config(2, conn)
		serves(stalls)(&cfg)
		h := &slowHandler{recorder: newRecorder(), block: make(chan struct{})}
		b := &node{Transport: boot(t, cfg, h), w: w, id: 2, addr: conn.LocalAddr().String(), rec: h.recorder}
		connectAll(t, a, b)
		for range maxSnapshotsOfPeer {
			s := mustOpen(t, a, 2)
			_ = s.SetDeadline(time.Now().Add(time.Second))
			n, err := s.Write(make([]byte, 2*streamWindow))
			if !errors.Is(err, os.ErrDeadlineExceeded) || n < streamWindow*9/10 {
				t.Fatalf("a stream took %d bytes: %v", n, err)
			}
		}

		for i := range wire.GroupID(8) {
			_ = a.Send(2, wire.LaneAppend, appendOf(1, 2, i, 1, make([]byte, 1<<20)))
		}
		after(300 * time.Millisecond)
		before := a.Stats().Control.Dropped
		for i := range uint64(100) {
			mustSend(t, a, 2, wire.LaneControl, heartbeat(1, 2, 1000+i))
		}

		b.rec.waitContext(t, 1, 1099)
		close(h.block)
		if s := a.Stats(); s.Control.Dropped != before || s.Connected != 1 {
			t.Errorf("the control lane had no credit: %d dropped, %d connections", s.Control.Dropped, s.Connected)
		}
	})
}

// A snapshot in flight costs the other lanes next to nothing on a link that it fills.
func TestSnapshotsComeLast(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a := w.node(1, nil)
		b := w.node(2, serves(func(_ context.Context, _ wire.NodeID, s *Stream) { _, _ = io.Copy(io.Discard, s) }))
		connectAll(t, a, b)
		w.sim.Limit(a.addr, 1<<20)
		number := uint64(0)
		appends := func() time.Duration {
			number++
			start := time.Now()
			mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 5, number, make([]byte, 300<<10)))
			b.rec.waitContext(t, 1, number)
			return time.Since(start)
		}
		appends() // the congestion window grows
		alone := appends()
		s := mustOpen(t, a, 2)
		done := make(chan struct{})
		go func() {
			defer close(done)
			_, _ = s.Write(make([]byte, 6<<20))
		}()
		after(time.Second)
		loaded := appends()
		t.Logf("%v alone, %v beside a snapshot", alone, loaded)
		if loaded > alone*5/4+20*time.Millisecond {
			t.Errorf("an append took %v alone, %v beside a snapshot", alone, loaded)
		}

		select {
		case <-done:
			t.Error("the snapshot had ended before")
		default:
		}

		s.Reset(ReasonNone)
		<-done
		w.sim.Limit(a.addr, 0)
		after(time.Second) // what waits on the wire leaves
	})
}

// A snapshot stream with a malformed or contradictory preface closes the connection. One that just
// ends does not.
func TestHostileSnapshots(t *testing.T) {
	open := func(r *rawPeer, qc *quic.Conn, b []byte) *quic.Stream {
		s, err := qc.OpenStream()
		must(r.t, err)
		_, err = s.Write(b)
		must(r.t, err)
		return s
	}
	preface := func(change func(*framing.Preface)) func(*rawPeer, *quic.Conn) {
		return func(r *rawPeer, qc *quic.Conn) {
			p := r.preface(framing.LaneSnapshot)
			change(&p)
			open(r, qc, append(p.Append(nil), "data"...))
		}
	}
	for _, row := range []struct {
		name string
		do   func(*rawPeer, *quic.Conn)
		want Reason // ReasonNone: the connection stays open
	}{
		{"garbage", func(r *rawPeer, qc *quic.Conn) { open(r, qc, bytes.Repeat([]byte("GET / "), 50)) }, ReasonBadFrame},
		{"another cluster", preface(func(p *framing.Preface) { p.Cluster[0]++ }), ReasonWrongCluster},
		{"another node", preface(func(p *framing.Preface) { p.Node++ }), ReasonIdentity},
		{"a later version", preface(func(p *framing.Preface) { p.Versions = framing.Versions{Min: WireMax + 1, Max: WireMax + 5} }), ReasonVersion},
		{"another incarnation", preface(func(p *framing.Preface) { p.Incarnation++ }), ReasonBadFrame},
		{"another lane", preface(func(p *framing.Preface) { p.Lane = framing.LaneControl }), ReasonBadFrame},
		{"nothing, for ever", func(r *rawPeer, qc *quic.Conn) {
			s := open(r, qc, []byte("FL"))
			_, err := s.Read(make([]byte, 1))
			wantReset(r.t, "silence", streamError(err), ResetError{ReasonBadFrame, true})
		}, ReasonNone},
		{"a stream that goes away", func(r *rawPeer, qc *quic.Conn) { open(r, qc, []byte("FL")).CancelWrite(77) }, ReasonNone},
		{"a stream that ends", func(r *rawPeer, qc *quic.Conn) { _ = open(r, qc, []byte("FL")).Close() }, ReasonNone},
		{"a lane on a one-way stream", func(r *rawPeer, qc *quic.Conn) { r.lane(qc, framing.LaneSnapshot, nil) }, ReasonBadFrame},
		{"a stream too many", func(r *rawPeer, qc *quic.Conn) {
			p := r.preface(framing.LaneSnapshot)
			for range maxBidiStreams {
				open(r, qc, p.Append(nil))
			}
			if _, err := qc.OpenStream(); err == nil {
				r.t.Error("no limit on streams")
			}
		}, ReasonNone},
	} {
		t.Run(row.name, func(t *testing.T) {
			simulated(t, func(t *testing.T, w *testNetwork) {
				a, b := w.node(1, serves(stalls)), w.node(2, nil)
				connectAll(t, a, b)
				r := w.rawPeer(9)
				qc := r.mustDial(a)
				lane := r.join(qc, a)
				var beacons sync.WaitGroup // so that the silence timeout does not close it
				beacons.Go(func() {
					for err := error(nil); err == nil; _, err = lane.Write(frameOf(epoch.Stamp{}, 0, nil)) {
						after(100 * time.Millisecond)
					}
				})
				defer func() {
					_ = qc.CloseWithError(0, "")
					beacons.Wait()
				}()

				row.do(r, qc)
				if row.want != ReasonNone {
					wantEnd(t, qc, row.want)
					if n := a.Stats().Snapshot.ReceivedFrames; n != 0 {
						t.Errorf("%d were served", n)
					}
				} else {
					after(3 * time.Second)
					if qc.Context().Err() != nil {
						t.Errorf("the connection ended: %v", closeCauseOf(qc))
					}
				}

				if s := mustOpen(t, b, 1); s.Close() != nil {
					t.Error("a neighbour's stream")
				}
				waitFor(t, "a neighbour's stream", func() bool { return a.Stats().Snapshot.ReceivedFrames > 0 })
			})
		})
	}
}

// A stream that overtakes the lanes waits until the connection is in use.
func TestSnapshotBeforeLanes(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a := w.node(1, serves(stalls))
		r := w.rawPeer(9)
		qc := r.mustDial(a)
		s, err := qc.OpenStream()
		must(t, err)
		p := r.preface(framing.LaneSnapshot)
		_, err = s.Write(p.Append(nil))
		must(t, err)
		after(time.Second)
		if n := a.Stats().SnapshotsIn; n != 0 {
			t.Fatal("served before the peer was accepted")
		}
		r.join(qc, a)
		waitFor(t, "the stream", func() bool { return a.Stats().SnapshotsIn == 1 })
	})
}

// A write that waits for credit fails when the peer stops reading, even if its bytes would fit into
// QUIC's buffer. If they were buffered, the stream would never complete, and the peer could open
// one stream less for as long as the connection lasts.
func TestResetDuringWriteReturnsTheStream(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a := w.node(1, nil)
		b := w.node(2, serves(func(_ context.Context, _ wire.NodeID, s *Stream) {
			_, err := s.Write(make([]byte, streamWindow))
			for err == nil {
				_, err = s.Write(make([]byte, 1000))
			}
		}))
		connectAll(t, a, b)
		s := mustOpen(t, a, 2)
		after(time.Second)
		s.Reset(ReasonNone)
		after(time.Second)

		for range maxBidiStreams {
			if _, err := (*a.routes.Load())[2].qc.OpenStream(); err != nil {
				t.Fatalf("stream credit is lost: %v", err)
			}
		}
	})
}
