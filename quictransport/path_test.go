package quictransport

import (
	"net"
	"testing"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/raft/wire"
)

func TestLongPathIsReportedUntilTheAdviceIsTaken(t *testing.T) {
	const roundTrip = 200 * time.Millisecond
	measure := func(silence time.Duration) (path PathStats) {
		simulated(t, func(t *testing.T, w *testNetwork) {
			w.sim = slowNetwork(t, roundTrip/2)
			limit := func(c *Config) { c.Limits.Silence = silence }
			a, b := w.node(1, limit), w.node(2, limit)
			connectAll(t, a, b)
			after(10 * time.Second)
			path = a.Stats().Paths[0]
		})
		return path
	}

	path := measure(time.Second)
	if path.Peer != 2 || (path.RoundTrip-roundTrip).Abs() > roundTrip/10 || path.AdvisedSilence != 3*time.Second {
		t.Fatalf("with the default limit: %+v", path)
	}
	if path := measure(path.AdvisedSilence); path.AdvisedSilence != 0 {
		t.Errorf("with the advised limit: %+v", path)
	}
}

func TestLossIsReportedWhileItIsRecent(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		a, b := w.connectedPair(t)
		w.sim.Lose(0.05, 3)
		mustSend(t, a, 2, wire.LaneAppend, appendOf(1, 2, 7, 1, make([]byte, 1<<20)))
		b.rec.waitContext(t, 1, 1)
		if loss := a.Stats().Paths[0].Loss; loss < 0.02 || loss > 0.09 {
			t.Errorf("a loss of 0.05 is reported as %v", loss)
		}

		w.sim.Heal()
		after(2*pathPeriod + time.Second)
		if loss := a.Stats().Paths[0].Loss; loss != 0 {
			t.Errorf("the healed path has a loss of %v", loss)
		}
	})
}

func TestPacketThatArrivesLateIsNoLoss(t *testing.T) {
	m := pathMeter{previous: meteredPeriod{sentBefore: 100, lostBefore: 5}}
	if loss := m.loss(quic.ConnectionStats{PacketsSent: 200, PacketsLost: 4}); loss != 0 {
		t.Errorf("the loss is %v", loss)
	}
}

func TestLoadIsNotTakenForDistance(t *testing.T) {
	const (
		tick    = 100 * time.Millisecond
		silence = 200 * time.Millisecond
		fast    = time.Millisecond
		slow    = 150 * time.Millisecond
		delayed = 26 * time.Millisecond
	)
	for _, c := range []struct {
		name, peer string
		// The connection's shortest round trip is best, and all those of so many ticks are later.
		best, later time.Duration
		ticks       int
		wantAdvice  bool
	}{
		{"an overloaded machine", "127.0.0.1", fast, slow, 10_000, false},
		{"a slow start", "127.0.0.1", slow, slow, 20, false},
		{"only delayed acknowledgements", "127.0.0.1", delayed, delayed, 1000, false},
		{"a burst", "10.0.0.1", fast, slow, 400, false},
		{"a longer route", "10.0.0.1", fast, slow, 610, true},
	} {
		var m pathMeter
		stats := quic.ConnectionStats{MinRTT: c.best, LatestRTT: c.best}
		for i := range clock(c.ticks) {
			m.record(1+i*clock(tick), stats)
			stats.LatestRTT = c.later
		}
		length := m.length(stats, &net.UDPAddr{IP: net.ParseIP(c.peer)})
		if advice := advisedSilence(length, silence); (advice > 0) != c.wantAdvice {
			t.Errorf("%s: the advice is %v", c.name, advice)
		}
	}
}
