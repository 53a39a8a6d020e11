//go:build integration

package courier

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"
	"time"

	"flotilla/snapshotstream"
	"flotilla/snapshotstream/snapshottest"
)

// All transfers together keep to one rate, and to less of it while something more urgent waits.
func TestRate(t *testing.T) {
	const size = 4 << 20
	took := map[bool]time.Duration{}
	for _, busy := range []bool{false, true} {
		bubble(
			t,
			func(c *Config) { c.Rate, c.Busy = 1<<20, func() bool { return busy } },
			func(t *testing.T, w *testNetwork, a, b *node) {
				w.node(3, nil)
				a.make(20, size)
				began := time.Now()
				x, y := a.send(2, 20, 1), a.send(3, 20, 1)
				must(t, errors.Join(<-x.ended, <-y.ended))
				took[busy] = time.Since(began)
			},
		)
	}

	t.Logf("twice 4 MiB at 1 MiB/s: %v, and %v while busy", took[false], took[true])
	if took[false] < 7*time.Second || took[false] > 9*time.Second || took[true] < 8*took[false] {
		t.Errorf("twice 4 MiB at 1 MiB/s took %v, and %v while something more urgent waited", took[false], took[true])
	}
}

// Incoming transfers also share one rate, however many and however fast the senders are.
func TestRateOfReceivers(t *testing.T) {
	bubble(t, nil, func(t *testing.T, w *testNetwork, a, _ *node) {
		c := w.node(3, nil)
		d := w.node(4, func(c *Config) { c.Rate = 1 << 20 })
		began := time.Now()
		a.make(20, 4<<20)
		c.makeOf(group+1, 20, 4<<20)
		x := a.send(4, 20, 1)
		ended := make(chan error, 1)
		m := announce(3, 4, 20)
		m.Group = group + 1
		c.Send(t.Context(), m, 1, func() {}, func(err error) { ended <- err })
		must(t, errors.Join(<-x.ended, <-ended))
		if took := time.Since(began); took < 7*time.Second || took > 9*time.Second {
			t.Errorf("twice 4 MiB at 1 MiB/s took %v", took)
		}
		if n := d.Stats().ReceivedBytes; n != 8<<20 {
			t.Errorf("%d bytes received", n)
		}
	})
}

// 1,000 random bit flips in what goes over the connection, in either direction: each is found;
// nothing but the snapshot itself is ever installed; and the next session succeeds.
func TestThousandFlipsOnTheWay(t *testing.T) {
	x := source(t, 4, 12, 20*chunk+9)
	length, answers := traffic(t, x)
	rng := rand.New(rand.NewPCG(6, 1))
	for round := range 1000 {
		s := open(t, snapshottest.NewDisk())
		bit := rng.Int64N(8 * (length + answers))
		flip := func(bit int64) func(int64, []byte) error {
			return func(at int64, p []byte) error {
				if i := bit/8 - at; i >= 0 && i < int64(len(p)) {
					p[i] ^= 1 << (bit % 8)
				}
				return nil
			}
		}
		there, back := flip(bit), flip(-8)
		if bit >= 8*length {
			there, back = flip(-8), flip(bit-8*length)
		}

		res := transfer(t.Context(), x, s, sessionConfig{}, sessionConfig{}, there, back)
		if res.send == nil {
			t.Fatalf("round %d, bit %d: the sender noticed nothing; the receiver: %v", round, bit, res.recv)
		}
		if bit < 8*length && res.recv == nil {
			t.Fatalf("round %d, bit %d: the receiver noticed nothing; the sender: %v", round, bit, res.send)
		}

		for _, h := range s.List(4) {
			if body, err := read(s, h); err != nil || !bytes.Equal(body, bodyOf(12, 20*chunk+9)) {
				t.Fatalf("round %d, bit %d: installed %+v: %v", round, bit, h, err)
			}
		}

		res = transfer(t.Context(), x, s, sessionConfig{}, sessionConfig{}, nil, nil)
		if res.send != nil || res.recv != nil && !errors.Is(res.recv, snapshotstream.ErrHeld) {
			t.Fatalf("round %d, bit %d: then %+v", round, bit, res)
		}
	}
}
