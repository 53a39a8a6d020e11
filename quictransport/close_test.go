package quictransport

import (
	"context"
	"errors"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/internal/testutil/leak"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// Starting and stopping leaves no goroutine and no file behind, however it is stopped.
func TestStartStopLeavesNothing(t *testing.T) {
	rounds := 200
	if testenv.Quick() {
		rounds = 20
	}

	w := realNetwork(t)
	certs := map[wire.NodeID]*pki.Source{1: w.credentials(1), 2: w.credentials(2)}
	round := func(i int) {
		var trs []*Transport
		var recs []*recorder
		for id := wire.NodeID(1); id <= 2; id++ {
			cfg := w.config(id, w.listen(id, ""))
			cfg.TLS = certs[id]
			tr, err := New(cfg)
			must(t, err)
			rec := newRecorder()
			must(t, tr.Start(rec))
			trs, recs = append(trs, tr), append(recs, rec)
		}

		must(t, errors.Join(trs[0].SetPeer(2, trs[1].Addr().String()), trs[1].SetPeer(1, trs[0].Addr().String())))
		if i%2 == 0 { // else: stopped in the middle of connecting
			recs[0].waitPeer(t, 2, wire.PeerUp)
			recs[1].waitPeer(t, 1, wire.PeerUp)
		}

		var wg sync.WaitGroup
		for n, tr := range trs {
			wg.Go(func() {
				if (i+n)%3 == 0 {
					tr.Kill()
				} else {
					// A short timeout: the other one may have been killed.
					ctx, cancel := context.WithTimeout(context.Background(), 20*time.Millisecond)
					defer cancel()
					testenv.NoError(t, tr.Close(ctx))
				}
			})
		}
		wg.Wait()
	}
	round(0) // warms up what is allocated only once
	goroutines, files := leak.Running(), leak.Open(t)
	t.Cleanup(func() { files.Check(t) }) // after the reservations of the ports have ended
	for i := range rounds {
		round(i)
	}
	goroutines.Check(t, 20*time.Second) // QUIC's own goroutines end a moment after its Close
}

// Close is idempotent, callers wait for the first, and work that begins after it is refused.
func TestCloseIsIdempotentAndSeen(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, b := w.connectedPair(t)
		b.rec.setServe(func(ctx context.Context, _ wire.NodeID, _ []byte) ([]byte, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		inFlight := make(chan error, 1)
		go func() {
			_, err := a.Forward(context.Background(), 2, nil)
			inFlight <- err
		}()
		after(10 * time.Millisecond)
		var wg sync.WaitGroup
		for range 5 {
			wg.Go(func() {
				testenv.NoError(t, a.Close(context.Background()))
			})
		}

		wg.Wait()
		a.Kill()
		if err := <-inFlight; wire.CodeOf(err) != wire.CodeUnknownOutcome {
			t.Errorf("request in flight: %v", err)
		}
		if _, err := a.Forward(t.Context(), 2, nil); wire.CodeOf(err) != wire.CodeStopped {
			t.Errorf("request after Close: %v", err)
		}
		if err := a.Start(a.rec); err == nil {
			t.Error("a closed transport started")
		}
	})
}

// A peer that is cut off does not hold Close up.
func TestCloseDoesNotWaitForDeadPeers(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, b := w.connectedPair(t)
		w.sim.Cut(a.addr, b.addr)
		start := time.Now()
		must(t, a.Close(t.Context()))
		if took := time.Since(start); took > goodbyeTimeout+100*time.Millisecond {
			t.Errorf("took %v", took)
		}
		over, cancel := context.WithCancel(t.Context())
		cancel()
		start = time.Now()
		must(t, b.Close(over))
		if took := time.Since(start); took > 50*time.Millisecond {
			t.Errorf("without courtesy it took %v", took)
		}
	})
}

// Never started, a transport can be closed; its socket is released.
func TestCloseBeforeStart(t *testing.T) {
	w := realNetwork(t)
	cfg := w.config(1, w.listen(1, ""))
	tr, err := New(cfg)
	must(t, err)
	must(t, tr.Close(t.Context()))
	w.listen(1, cfg.Conn.LocalAddr().String()).Close()
}

// Clients' connections are closed with the reason for shutdown, and their goroutines joined.
func TestCloseEndsClients(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		left := make(chan struct{})
		a := w.node(1, func(c *Config) {
			c.ClientConn = func(qc *quic.Conn) {
				<-qc.Context().Done()
				after(50 * time.Millisecond)
				close(left)
			}
		})
		qc, err := w.rawPeer(9).dial(a, w.credentials(9).DialNode(pki.ClientProtocol, 1))
		must(t, err)
		waitFor(t, "the client", func() bool { return a.Stats().Clients == 1 })
		must(t, a.Close(t.Context()))
		select {
		case <-left:
		default:
			t.Error("Close did not wait for the client's goroutine")
		}
		wantEnd(t, qc, ReasonShutdown)
	})
}

// The granted buffer size is recorded, and one that is too small is reported with advice.
func TestSmallBufferIsReported(t *testing.T) {
	w := realNetwork(t)
	var mu sync.Mutex
	var reported []Event
	var socket syscall.Conn
	n := w.node(1, func(c *Config) {
		socket = c.Conn.(syscall.Conn)
		c.Events = func(e Event) {
			mu.Lock()
			defer mu.Unlock()
			reported = append(reported, e)
		}
	})
	raw, err := socket.SyscallConn()
	must(t, err)
	_, send := bufferSizes(raw)
	granted := min(n.Stats().ReceiveBuffer, send)
	testenv.Require(t, granted != 0, "a system that reports the sizes of its socket buffers")
	mu.Lock()
	defer mu.Unlock()

	if small := granted < enoughBuffer; small != (len(reported) == 1) {
		t.Fatalf("granted %d bytes, reported %v", granted, reported)
	}
	for _, e := range reported {
		if e.Kind != EventSmallBuffer || !strings.Contains(e.Err.Error(), "net.core.rmem_max") {
			t.Fatalf("reported %+v", e)
		}
	}
}
