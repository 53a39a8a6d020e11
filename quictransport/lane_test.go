package quictransport

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"flotilla/epoch"
	"flotilla/internal/util/pipeline"
	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

const farRoundTrip = 80 * time.Millisecond

// farPair runs f with two nodes that are farRoundTrip apart. Node a sends at most 20 Mbit/s.
func farPair(t *testing.T, f func(t *testing.T, a, b *node)) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		w.sim = slowNetwork(t, farRoundTrip/2)
		a, b := w.connectedPair(t)
		w.sim.Limit(a.addr, 2_500_000)
		b.rec.setServe(func(context.Context, wire.NodeID, []byte) ([]byte, error) { return nil, nil })
		f(t, a, b)
	})
}

func TestSmallMessagesPassBulk(t *testing.T) {
	farPair(t, func(t *testing.T, a, b *node) {
		// One batch takes the append lanes far above their limit. Its last append must be parked.
		var batch []wire.Message
		for range 12 {
			batch = append(batch, appendOf(1, 2, 1, 1, make([]byte, 1<<20))...)
		}
		batch = append(batch, appendOf(1, 2, 1, 1, nil)...)
		mustSend(t, a, 2, wire.LaneAppend, batch)
		// The large requests would fill their limit to the last byte.
		for range 8 {
			go func() { _, _ = a.Forward(t.Context(), 2, make([]byte, 1<<20)) }()
		}
		after(500 * time.Millisecond)

		for group := wire.GroupID(2); group < 6; group++ {
			began := time.Now()
			mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, group, uint64(group), make([]byte, 256)))
			b.rec.waitContext(t, 1, uint64(group))
			_, err := a.Forward(t.Context(), 2, make([]byte, 256))
			must(t, err)
			if took := time.Since(began); took > 2*farRoundTrip {
				t.Errorf("an append of group %d and a request took %v", group, took)
			}
		}
	})
}

// Group 1 keeps the queue nearly full with appends of a size that the small lane would take.
func TestFloodShutsOutNoOtherGroup(t *testing.T) {
	farPair(t, func(t *testing.T, a, b *node) {
		flood := func(appends int) {
			for range appends {
				mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 1, 1, make([]byte, 64<<10)))
			}
		}
		flood(100)
		after(time.Second)
		flood(20)
		mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 2, 2, make([]byte, 4<<20)))

		began := time.Now()
		burstOfSmallWrites := make([]byte, 40<<10)
		mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 3, 3, burstOfSmallWrites))
		b.rec.waitContext(t, 1, 3)
		if took := time.Since(began); took > 2*farRoundTrip {
			t.Errorf("the burst took %v", took)
		}
	})
}

func TestCancellationCountsOnlyOnTheLaneOfItsRequest(t *testing.T) {
	var c conn
	c.forward.init()
	c.forward.serving[7] = &inboundRequest{
		lane:          smallLane,
		cancelRequest: func(error) { t.Error("the other lane has cancelled the request") },
	}
	must(t, c.handleItem(framing.Item{Kind: framing.ItemCancel, ID: 7}, epoch.Stamp{}, bulkLane))
}

func TestAppendsOfAGroupKeepTheirOrderAcrossLanes(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, b := w.connectedPair(t)
		w.sim.Lose(0.05, 1)
		const groups, appends = 4, 400
		random := rand.New(rand.NewPCG(1, 2))
		sizes := []int{0, 100, 3000, 5000, 5000, 34_000}
		for number := range uint64(appends) {
			data := make([]byte, sizes[random.IntN(len(sizes))])
			mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, wire.GroupID(number%groups), number, data))
			if number%16 == 0 {
				after(50 * time.Millisecond)
			}
		}
		for number := range uint64(appends) {
			b.rec.waitContext(t, 1, number)
		}

		var arrived [groups]uint64
		for _, call := range b.rec.got {
			for _, m := range call.msgs {
				if m.Context/groups != arrived[m.Group] {
					t.Fatalf("group %d got append %d in place %d", m.Group, m.Context/groups, arrived[m.Group])
				}
				arrived[m.Group]++
			}
		}
		after(time.Millisecond)
		order := &(*b.routes.Load())[1].order
		order.mu.Lock()
		defer order.mu.Unlock()
		if order.parkedBytes != 0 || len(order.waitsFor) != 0 {
			t.Errorf("%d bytes of %d groups are still parked", order.parkedBytes, len(order.waitsFor))
		}
	})
}

// The second append is bulk because the first fills the small lane. It also arrives first.
func TestBulkDoesNotOvertakeTheSmallLane(t *testing.T) {
	farPair(t, func(t *testing.T, a, b *node) {
		batch := append(appendOf(1, 2, 1, 1, make([]byte, smallAppendBacklog-1000)), appendOf(1, 2, 1, 2, make([]byte, 5<<10))...)
		mustSend(t, a, 2, wire.LaneAppend, batch)
		b.rec.waitContext(t, 1, 2)
		if !b.rec.saw(1, 1) {
			t.Error("the second append was handled first")
		}
	})
}

func TestRefusedBulkFrameFreesTheParkedAppends(t *testing.T) {
	farPair(t, func(t *testing.T, a, b *node) {
		mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 1, 1, make([]byte, 512<<10)))
		mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 1, 2, nil))
		after(2 * farRoundTrip)
		b.fence.Apply(5)
		mustSend(t, b, 1, wire.LaneControl, heartbeat(2, 1, 1))
		a.rec.waitContext(t, 2, 1)
		mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 1, 3, nil))
		b.rec.waitContext(t, 1, 3)
		if b.rec.saw(1, 1) {
			t.Error("the large append has passed the fence")
		}
	})
}

func TestParkedAppendsAreBounded(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a := w.node(1, nil)
		r := w.rawPeer(9)
		qc := r.mustDial(a)
		r.join(qc, a)
		s := r.lane(qc, framing.LaneAppend, noticeFrame(framing.Notice{Kind: framing.NoticeAfter, Seq: 1}))
		frame := messagesFrame(epoch.Stamp{}, appendOf(9, 1, 1, 1, make([]byte, 1<<20)))
		for range (maxParkedBytes+maxStreamWindow)>>20 + 2 {
			if _, err := s.Write(frame); err != nil {
				return
			}
		}
		t.Error("the node keeps reading appends that wait for a frame which never comes")
	})
}

func TestPipelinedCommandStaysBehindALargeOne(t *testing.T) {
	farPair(t, func(t *testing.T, a, b *node) {
		var pipelines pipeline.Pipelines
		var commands sync.WaitGroup
		var answered [2]time.Time
		for i, size := range []int{1 << 20, 10} {
			member := pipelines.Join(1)
			commands.Go(func() {
				defer member.Leave()
				member.AwaitTurn(t.Context())
				_, _ = member.TakeTurn(pipeline.Leader{Node: 2}) // nothing can have overtaken it
				if _, err := a.Forward(pipeline.With(t.Context(), member), 2, make([]byte, size)); err != nil {
					t.Error(err)
				}
				answered[i] = time.Now()
			})
		}
		commands.Wait()
		if lead := answered[0].Sub(answered[1]); lead > farRoundTrip/10 {
			t.Errorf("the small command was %v ahead", lead)
		}
	})
}

// The fence refuses all that is written during one round trip, and each request needs its answer.
func TestNewEpochLosesNoRequestOnALongPath(t *testing.T) {
	farPair(t, func(t *testing.T, a, b *node) {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		var requests sync.WaitGroup
		forward := func(size int) {
			requests.Go(func() { _, _ = a.Forward(ctx, 2, make([]byte, size)) })
		}
		forward(4 << 20) // the largest command
		after(time.Second)
		for i := range 1000 {
			if i == 400 {
				b.fence.Apply(5)
			}
			forward(10)
			after(100 * time.Microsecond)
		}
		requests.Wait()
		if ctx.Err() != nil {
			t.Error("a request was never answered")
		}
	})
}
