//go:build integration

package quictransport

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"io"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/quictransport/framing"
	"flotilla/quictransport/internal/carrier"
	"flotilla/raft/wire"
)

// bulkRig has three nodes that are 80 ms apart, of which a sends bulk to b.
type bulkRig struct {
	t    *testing.T
	w    *testNetwork
	a, b *node
	// sent is the number of the last append.
	sent uint64
}

func onLongPath(t *testing.T, change func(*Config), f func(*testing.T, *bulkRig)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &testNetwork{t: t, ca: newCA(t), cluster: testCluster, sim: slowNetwork(t, 40*time.Millisecond)}
		w.sim.AllowDetours()
		r := &bulkRig{t: t, w: w, a: w.node(1, change), b: w.node(2, change)}
		connectAll(t, r.a, r.b, w.node(3, change))
		after(2 * receiptInterval)
		f(t, r)
	})
}

// withCarriers is like onLongPath, but begins when five groups have got their carriers.
func withCarriers(t *testing.T, change func(*Config), f func(*testing.T, *bulkRig)) {
	t.Helper()
	onLongPath(t, change, func(t *testing.T, r *bulkRig) {
		r.loseEvery(100)
		r.transfer(5, 2)
		r.expectCarriers(5)
		f(t, r)
	})
}

// loseEvery drops every nth datagram from a to b.
func (r *bulkRig) loseEvery(n int) {
	count := 0
	r.w.sim.Disturb(func(from, to string, _ []byte) bool {
		if from != r.a.addr || to != r.b.addr {
			return false
		}
		count++
		return count%n == 0
	})
}

// contentOf returns the data of the append with that number. Every other one is large.
func contentOf(number uint64) []byte {
	data := make([]byte, 100+number%2*100_000)
	_, _ = rand.NewChaCha8([32]byte{byte(number)}).Read(data)
	return data
}

// send queues a large and a small append for each group.
func (r *bulkRig) send(groups int) {
	for i := range 2 * groups {
		r.sent++
		msgs := appendOf(r.a.id, r.b.id, wire.GroupID(1+i/2), r.sent, contentOf(r.sent))
		mustSend(r.t, r.a, r.b.id, wire.LaneAppend, msgs)
	}
}

// transfer sends several rounds of appends, and returns how long they took to arrive.
func (r *bulkRig) transfer(groups, rounds int) time.Duration {
	r.t.Helper()
	began := time.Now()
	for range rounds {
		r.send(groups)
		r.b.rec.waitContext(r.t, r.a.id, r.sent)
	}
	return time.Since(began)
}

// expectAllArrived checks that b has got each append once, unchanged and in its group's order, and
// that no connection has ended.
func (r *bulkRig) expectAllArrived() {
	r.t.Helper()
	r.b.rec.mu.Lock()
	defer r.b.rec.mu.Unlock()
	last, count := map[wire.GroupID]uint64{}, uint64(0)
	for _, got := range r.b.rec.got {
		for _, m := range got.msgs {
			if m.Context <= last[m.Group] || !bytes.Equal(m.Entries[0].Data, contentOf(m.Context)) {
				r.t.Errorf("append %d is wrong, or must not follow %d", m.Context, last[m.Group])
			}
			last[m.Group] = m.Context
			count++
		}
	}
	if closed := r.a.Stats().Closed; count != r.sent || len(closed) > 0 {
		r.t.Errorf("%d of %d appends have arrived, and these connections have ended: %v", count, r.sent, closed)
	}
}

func (n *node) connTo(peer wire.NodeID) *conn { return (*n.routes.Load())[peer] }

func (r *bulkRig) expectCarriers(want int) {
	r.t.Helper()
	_, dialed := r.a.connTo(r.b.id).carriers.sender.Count()
	if admitted := r.b.connTo(r.a.id).carriers.receiver.Count(); dialed != want || admitted != want {
		r.t.Fatalf("the sender has %d carriers and the receiver %d, want %d", dialed, admitted, want)
	}
}

func TestCarriersSpeedUpBulkAndCloseWhenIdle(t *testing.T) {
	var alone time.Duration
	onLongPath(t, nil, func(t *testing.T, r *bulkRig) {
		r.loseEvery(100)
		r.transfer(1, 3)
		alone = r.transfer(1, 5)
		r.expectCarriers(0)
	})
	var opened, ended atomic.Int64
	countEvents := func(c *Config) {
		c.Events = func(e Event) {
			switch e.Kind {
			case EventCarriers:
				opened.Add(1)
			case EventCarriersEnded:
				ended.Add(1)
			}
		}
	}
	withCarriers(t, countEvents, func(t *testing.T, r *bulkRig) {
		expectReport := func(carriers int, wantEnded int64) {
			t.Helper()
			got := r.a.Stats().Paths[0].Carriers
			if got != carriers || opened.Load() != 1 || ended.Load() != wantEnded {
				t.Errorf("%d carriers are reported, with %d openings and %d ends", got, opened.Load(), ended.Load())
			}
		}
		if took := r.transfer(5, 2) / 2; took > alone/2 {
			t.Errorf("five groups take %v for what takes one group %v", took, alone)
		}
		if got := r.a.Stats().Envelopes; got != (EnvelopeStats{}) {
			t.Errorf("a loss of 1 %% has begun a detour: %+v", got)
		}
		expectReport(5, 0)

		after(32 * time.Second)
		r.expectCarriers(0)
		expectReport(0, 1)
		r.transfer(carrier.Max+1, 1) // in the lane's own stream, and then on new carriers
		r.expectCarriers(carrier.Max)
		r.expectAllArrived()
	})
}

func TestPathWithoutLossGetsNoCarriers(t *testing.T) {
	onLongPath(t, nil, func(t *testing.T, r *bulkRig) {
		r.transfer(3, 1)
		r.expectCarriers(0)
	})
}

func TestPeerWithoutAnOfferIsNotDialed(t *testing.T) {
	onLongPath(t, nil, func(t *testing.T, r *bulkRig) {
		c := r.a.connTo(2)
		c.carriers.demand.Note(1, 1<<20)
		c.carriers.demand.Note(2, 1<<20)
		r.loseEvery(10)
		after(receiptInterval / 2)
		c.carriers.isOffered.Store(false)
		r.send(2)
		after(receiptInterval / 2)
		r.expectCarriers(0)
		after(receiptInterval)
		r.expectCarriers(2)
	})
}

func TestForwardsOnCarriersSurviveANewEpoch(t *testing.T) {
	withCarriers(t, nil, func(t *testing.T, r *bulkRig) {
		// The fence refuses the request, and the sender has applied the epoch before it repeats it.
		time.AfterFunc(time.Millisecond, func() {
			r.b.fence.Apply(1)
			r.a.fence.Apply(1)
		})
		request := contentOf(1)
		reply, err := r.a.Forward(t.Context(), 2, request)
		if err != nil || !bytes.HasSuffix(reply, request) || r.a.Stats().Resent != 1 {
			t.Errorf("a reply of %d bytes after %d resent frames: %v", len(reply), r.a.Stats().Resent, err)
		}
		r.transfer(5, 1)
		r.expectAllArrived()
	})
}

func TestCarriedLaneDoesNotWaitForRegularReceipts(t *testing.T) {
	large := make([]byte, maxStreamWindow+carrier.ReceiptBytes)
	for name, send := range map[string]func(t *testing.T, a, b *node){
		"an append beyond the window": func(t *testing.T, a, b *node) {
			mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 1, 1, large))
			b.rec.waitContext(t, 1, 1)
		},
		"many small frames of forwards": func(t *testing.T, a, _ *node) {
			set := &a.connTo(2).forward
			for range 10 * carrier.ReceiptFrames {
				set.mu.Lock()
				set.lanes[bulkLane].add(framing.Item{Kind: framing.ItemCancel, ID: 1000})
				set.mu.Unlock()
				after(100 * time.Microsecond)
			}
			ctx, cancel := context.WithTimeout(t.Context(), stallTimeout)
			defer cancel()
			_, err := a.Forward(ctx, 2, contentOf(1))
			must(t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, func(t *testing.T, w *testNetwork) {
				a, b := w.connectedPair(t)
				after(2 * a.limits.Beacon) // The first regular receipts have come.
				// An empty write leaves a lane as it is after its first carrier.
				for _, lane := range a.connTo(2).bulkLanes() {
					must(t, lane.carried.Write(lane.stream, nil, 0))
				}
				began := time.Now()
				send(t, a, b)
				if took := time.Since(began); took > receiptInterval/2 {
					t.Errorf("it has taken %v", took)
				}
			})
		})
	}
}

func TestWaitForAReceiptEndsWithTheConnection(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, b := w.connectedPair(t)
		writer := a.connTo(2).carriers.sender.Writer(carrier.Appends)
		w.sim.Cut(a.addr, b.addr)
		if writer.Write(io.Discard, []byte{0}, maxStreamWindow) == nil {
			t.Error("a byte beyond a stream's window was written without a receipt")
		}
	})
}

func TestCarriersSurviveAChangeOfThePath(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(r *bulkRig)
		detours []Detour
	}{
		"a cut": {func(r *bulkRig) { r.w.sim.Cut(r.a.addr, r.b.addr) }, []Detour{{Peer: 2, Via: 3}}},
		"an MTU that is too small": {func(r *bulkRig) {
			r.w.sim.Disturb(onPair(r.a, r.b, func(datagram []byte) bool { return len(datagram) > 1000 }))
		}, []Detour{{Peer: 2, Via: 3}}},
		"the least MTU": {func(r *bulkRig) { r.w.sim.DropAbove(1280 - udpOverIPv6) }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			withCarriers(t, nil, func(t *testing.T, r *bulkRig) {
				time.AfterFunc(100*time.Millisecond, func() { c.change(r) })
				if took := r.transfer(5, 1); took > 2500*time.Millisecond {
					t.Errorf("the appends have taken %v", took)
				}
				after(3 * time.Second)
				r.a.expectDetours(t, c.detours...)
				if c.detours == nil { // The longer way of a detour looks like a queue at first.
					r.expectCarriers(5)
				}
				r.expectAllArrived()
			})
		})
	}
}

func TestCarriersThatOverfillAPathCloseWithoutADetour(t *testing.T) {
	withCarriers(t, nil, func(t *testing.T, r *bulkRig) {
		// This loss would begin a detour, and ends when the carriers close.
		sender, count := r.a.connTo(2).carriers.sender, 0
		r.w.sim.Disturb(func(from, to string, _ []byte) bool {
			if from != r.a.addr || to != r.b.addr {
				return false
			}
			count++
			usable, _ := sender.Count()
			return usable > 0 && count%6 == 0
		})
		r.transfer(5, 3)
		after(2 * receiptInterval)
		r.transfer(5, 1)
		r.expectCarriers(0)
		if got := r.a.Stats().Envelopes; got != (EnvelopeStats{}) {
			t.Errorf("a detour has begun: %+v", got)
		}
		r.expectAllArrived()
	})
}

// Carriers that fill a thin path's queue crowd out the connection's own packets, with its beacons.
func TestDataOnCarriersIsASignOfLife(t *testing.T) {
	withCarriers(t, nil, func(t *testing.T, r *bulkRig) {
		count := 0
		r.w.sim.Disturb(func(_, to string, datagram []byte) bool {
			if to != r.b.addr {
				return false
			}
			count++
			return len(datagram) < 1000 || count%50 == 0
		})
		for range 5 {
			r.send(5)
		}
		after(2 * r.a.limits.Silence)
		r.w.sim.Heal()
		r.transfer(5, 1)
		r.expectAllArrived()
	})
}

func TestBulkOfThePeerEarnsALoneGroupNoCarriers(t *testing.T) {
	withCarriers(t, nil, func(t *testing.T, r *bulkRig) {
		r.w.sim.Lose(0.01, 1)
		for number := range uint64(10) {
			mustSend(t, r.b, 1, wire.LaneAppend, appendOf(2, 1, 100, number+1, contentOf(1)))
		}
		r.a.rec.waitContext(t, 2, 10)
		if _, dialed := r.b.connTo(1).carriers.sender.Count(); dialed > 0 {
			t.Errorf("one group has %d carriers", dialed)
		}
	})
}

func TestCarriersEndWithTheirConnection(t *testing.T) {
	var isRevoked atomic.Bool
	revoking := func(c *Config) {
		c.Revoked = func(*x509.Certificate) error {
			if c.Self == 2 && isRevoked.Load() {
				return errors.New("revoked")
			}
			return nil
		}
	}
	for want, end := range map[Reason]func(b *node){
		ReasonRemoved:  func(b *node) { b.RemovePeer(1) },
		ReasonShutOut:  func(b *node) { b.ShutOut([]wire.NodeID{1}) },
		ReasonIdentity: func(*node) { isRevoked.Store(true) },
	} {
		t.Run(want.String(), func(t *testing.T) {
			isRevoked.Store(false)
			withCarriers(t, revoking, func(t *testing.T, r *bulkRig) {
				receiver := r.b.connTo(1).carriers.receiver
				r.send(5)
				end(r.b)
				after(time.Second)
				if n := receiver.Count(); n > 0 {
					t.Errorf("%d carriers are left", n)
				}
				expectRefusal(t, r.dialCarrier(), want)
			})
		})
	}
}

func TestCarriersDoNotHideTheDeathOfAPeer(t *testing.T) {
	withCarriers(t, nil, func(t *testing.T, r *bulkRig) {
		r.send(5)
		after(100 * time.Millisecond)
		r.a.Kill()
		r.a.restart(nil)
		r.b.rec.waitPeer(t, 1, wire.PeerDown)
		if r.b.rec.count(1, wire.PeerDied) != 1 {
			t.Errorf("the connection has ended with %v", r.b.Stats().Closed)
		}
	})
}

// dialCarrier makes a connection from a to b with the protocol of carriers.
func (r *bulkRig) dialCarrier() *quic.Conn {
	r.t.Helper()
	conf := r.a.cfg.TLS.DialNode(carrier.Protocol, 2)
	qc, err := r.a.qt.Dial(r.t.Context(), mustResolve(r.t, r.b.addr), conf, quicConfig())
	must(r.t, err)
	return qc
}

func expectRefusal(t *testing.T, qc *quic.Conn, want Reason) {
	t.Helper()
	<-qc.Context().Done()
	if got := closeCauseOf(qc); !got.Remote || (want != ReasonNone && got.Reason != want) {
		t.Errorf("the carrier has ended with %q, want %v", got, want)
	}
}

func TestCarriersAreBoundedAndNeedTheToken(t *testing.T) {
	onLongPath(t, nil, func(t *testing.T, r *bulkRig) {
		var silent []*quic.Conn
		for range carrier.Max {
			silent = append(silent, r.dialCarrier())
		}
		expectRefusal(t, r.dialCarrier(), ReasonOverload)
		for _, qc := range silent {
			expectRefusal(t, qc, ReasonNone)
		}

		qc := r.dialCarrier()
		for range carrier.Lanes {
			s, err := qc.OpenStream()
			must(t, err)
			_, err = s.Write(make([]byte, 17))
			must(t, err)
		}
		after(200 * time.Millisecond)
		if qc.Context().Err() == nil {
			t.Error("a carrier with a wrong token is kept")
		}
		r.expectAllArrived()
	})
}
