package pace_test

import (
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/server/internal/pace"
)

const (
	kib = 1 << 10
	mib = 1 << 20
	// timeout is how long a write may wait, as at the etcd port.
	timeout = 7 * time.Second
)

// keyspace is a keyspace with a leader's bucket, on fake time.
type keyspace struct {
	t         *testing.T
	ctx       context.Context
	roundTrip time.Duration
	rate      atomic.Uint64
	// bucket is nil while the leader is silent. isRefusing makes calls fail at once.
	bucket     atomic.Pointer[pace.Bucket]
	isRefusing atomic.Bool
	writers    sync.WaitGroup

	written, timedOut, calls atomic.Int64
}

// simulate runs test with a keyspace of that rate, and then ends its writers.
func simulate(t *testing.T, rate uint64, test func(*keyspace)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		k := &keyspace{t: t, ctx: ctx}
		k.rate.Store(rate)
		k.bucket.Store(new(pace.Bucket))
		defer k.writers.Wait()
		defer cancel()
		test(k)
	})
}

func (k *keyspace) newNode() *pace.Pacer { return pace.New(k.ctx, k.rate.Load, k.ask) }

func (k *keyspace) ask(ctx context.Context, q pace.Request) (pace.Grant, error) {
	k.calls.Add(1)
	bucket := k.bucket.Load()
	if k.isRefusing.Load() {
		return pace.Grant{}, errors.New("no leader")
	}
	select {
	case <-time.After(k.roundTrip):
	case <-ctx.Done():
	}
	if bucket == nil {
		<-ctx.Done()
		return pace.Grant{}, ctx.Err()
	}
	return bucket.Grant(q), nil
}

// urgent is a line of urgent writes.
type urgent int

// write pays for one write as the etcd port does, and returns how long that took.
func (k *keyspace) write(p *pace.Pacer, line pace.Line, bytes int64) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(k.ctx, timeout)
	defer cancel()
	began := time.Now()
	_, isUrgent := line.(urgent)
	if !p.TryPay(bytes) {
		if err := p.Pay(ctx, line, bytes, isUrgent); err != nil {
			k.timedOut.Add(1)
			return time.Since(began), err
		}
	}
	k.written.Add(bytes)
	return time.Since(began), nil
}

// flood starts writers in one line, whose writes take a millisecond each.
func (k *keyspace) flood(p *pace.Pacer, writers int, bytes int64) (line pace.Line) {
	line = new(int)
	for range writers {
		k.writers.Go(func() {
			for k.ctx.Err() == nil {
				time.Sleep(time.Millisecond)   // first, so that the test can begin to count
				_, _ = k.write(p, line, bytes) // it counts its failure
			}
		})
	}
	return line
}

// secondsWrittenIn lets time pass, and returns the seconds of the rate that were written in it.
func (k *keyspace) secondsWrittenIn(d time.Duration) float64 {
	before := k.written.Load()
	time.Sleep(d)
	return float64(k.written.Load()-before) / float64(k.rate.Load())
}

// wantRateFor fails unless the keyspace writes its rate for the next d, within 5 %.
func (k *keyspace) wantRateFor(d time.Duration) {
	k.t.Helper()
	if share := k.secondsWrittenIn(d) / d.Seconds(); math.Abs(share-1) > 0.05 {
		k.t.Errorf("the keyspace has written %.3f of its rate", share)
	}
}

// longestOf makes writes in a line of their own, and returns the longest wait.
func (k *keyspace) longestOf(p *pace.Pacer, writes int, bytes int64, pause time.Duration) (longest time.Duration) {
	k.t.Helper()
	for range writes {
		took, err := k.write(p, "own", bytes)
		if err != nil {
			k.t.Fatal(err)
		}
		longest = max(longest, took)
		time.Sleep(pause)
	}
	return longest
}

func TestNodesTogetherKeepToTheRate(t *testing.T) {
	for name, c := range map[string]struct {
		rate           uint64
		nodes, writers int
		bytes          int64
		roundTrip      time.Duration
	}{
		"one node":      {64 * kib, 1, 8, kib, 0},
		"least rate":    {16 * kib, 3, 4, kib, 0},
		"five far away": {64 * kib, 5, 8, kib, 80 * time.Millisecond},
		"one very far":  {64 * kib, 1, 8, kib, 200 * time.Millisecond},
		"large writes":  {mib, 3, 14, 512 * kib, 0},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, c.rate, func(k *keyspace) {
				k.roundTrip = c.roundTrip
				for range c.nodes {
					k.flood(k.newNode(), c.writers, c.bytes)
				}
				if first := k.secondsWrittenIn(10 * time.Second); first < 17 || first > 20.5 {
					t.Errorf("%.1f seconds were written in the first ten, with ten saved up", first)
				}
				k.wantRateFor(30 * time.Second)
				if calls := k.calls.Load(); calls > 40*11 {
					t.Errorf("the leader has had %d calls in 40 seconds", calls)
				}
				if refused := k.timedOut.Load(); refused > 0 && c.bytes == kib {
					t.Errorf("%d small writes have timed out", refused)
				}
			})
		})
	}
}

func TestWritesBelowTheRateDoNotWait(t *testing.T) {
	simulate(t, 200*kib, func(k *keyspace) {
		k.roundTrip = 80 * time.Millisecond
		if took := k.longestOf(k.newNode(), 200, 4*kib, 100*time.Millisecond); took > 0 {
			t.Errorf("a write has waited %v", took)
		}
	})
}

func TestFloodDelaysItsOwnLine(t *testing.T) {
	for name, bytes := range map[string]int64{"small": kib, "large": 512 * kib} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 256*kib, func(k *keyspace) {
				p := k.newNode()
				k.flood(p, 500, bytes)
				time.Sleep(2 * time.Second) // until the burst is spent
				if took := k.longestOf(p, 50, kib, 30*time.Millisecond); took > 0 {
					t.Errorf("a rare small write has waited %v", took)
				}
				if took := k.longestOf(p, 10, 16*kib, 0); took > 300*time.Millisecond {
					t.Errorf("a write of one slice has waited %v", took)
				}
			})
		})
	}
}

func TestNewLinesDoNotStarveThoseThatWait(t *testing.T) {
	simulate(t, 64*kib, func(k *keyspace) {
		p := k.newNode()
		for range 4 {
			k.writers.Go(func() {
				for k.ctx.Err() == nil {
					_, _ = k.write(p, new(int), kib) // it counts its failure
					time.Sleep(time.Millisecond)     // the write itself
				}
			})
		}
		time.Sleep(2 * time.Second) // until the burst is spent
		k.longestOf(p, 5, 32*kib, 0)
		k.wantRateFor(10 * time.Second)
	})
}

// arrive starts a write of so many bytes at each interval, whether or not the earlier ones have
// ended. It returns the longest wait so far.
func (k *keyspace) arrive(p *pace.Pacer, line func() pace.Line, bytes int64, interval time.Duration) *atomic.Int64 {
	longest := new(atomic.Int64)
	k.writers.Go(func() {
		for ; k.ctx.Err() == nil; time.Sleep(interval) {
			k.writers.Go(func() {
				took, _ := k.write(p, line(), bytes) // it counts its failure
				longest.Store(max(longest.Load(), int64(took)))
			})
		}
	})
	return longest
}

// The heartbeats of 1,000 Kubernetes nodes share one connection, and need a tenth of the rate.
func TestLinesGetEqualBytes(t *testing.T) {
	simulate(t, mib, func(k *keyspace) {
		p := k.newNode()
		k.flood(p, 100, 16*kib)
		time.Sleep(2 * time.Second) // until the burst is spent
		// A short burst gives the line a backlog, so that its writes cannot pass.
		for range 100 {
			k.writers.Go(func() { _, _ = k.write(p, "heartbeats", kib) })
		}
		longest := k.arrive(p, func() pace.Line { return "heartbeats" }, kib, 10*time.Millisecond)
		k.wantRateFor(30 * time.Second)
		if took := time.Duration(longest.Load()); took > 500*time.Millisecond {
			t.Errorf("a heartbeat has waited %v", took)
		}
	})
}

func TestPassingWritesLeaveCreditForThoseThatWait(t *testing.T) {
	simulate(t, 64*kib, func(k *keyspace) {
		p := k.newNode()
		k.longestOf(p, 40, 16*kib, 0) // to spend the burst
		k.arrive(p, func() pace.Line { return new(int) }, kib, 16*time.Millisecond)
		k.longestOf(p, 2, 16*kib, 0) // It fails if a write times out.
	})
}

func TestUrgentWriteOvertakesAFloodOfManyLines(t *testing.T) {
	simulate(t, 16*kib, func(k *keyspace) {
		p := k.newNode()
		for range 100 {
			k.flood(p, 1, 4*kib)
		}
		for range 10 {
			time.Sleep(time.Second) // between two heartbeats
			if took, err := k.write(p, urgent(0), kib); err != nil || took > time.Second {
				t.Fatalf("a heartbeat has waited %v: %v", took, err)
			}
		}
	})
}

func TestUrgentWritesDoNotStarveTheOthers(t *testing.T) {
	simulate(t, 16*kib, func(k *keyspace) {
		p := k.newNode()
		var lines atomic.Int64
		k.arrive(p, func() pace.Line { return urgent(lines.Add(1)) }, kib, 10*time.Millisecond)
		time.Sleep(3 * time.Second) // until the burst is spent
		if took := k.longestOf(p, 10, kib, 0); took > time.Second {
			t.Errorf("a write has waited %v", took)
		}
	})
}

func TestRefundsDoNotGrowWithTheRate(t *testing.T) {
	simulate(t, 16*kib, func(k *keyspace) {
		p := k.newNode()
		for range 8 {
			_, _ = k.write(p, "one", 2*mib) // it times out, and its credit is refunded
		}
		k.rate.Store(mib)
		k.flood(p, 4, 16*kib)
		if written := k.secondsWrittenIn(5 * time.Second); written > 7 {
			t.Errorf("%.1f seconds of the new rate were written in five", written)
		}
	})
}

func TestElectionGivesNoSecondBurst(t *testing.T) {
	simulate(t, 64*kib, func(k *keyspace) {
		for range 5 {
			k.flood(k.newNode(), 4, kib)
		}
		time.Sleep(5 * time.Second) // until the burst is spent
		k.bucket.Store(new(pace.Bucket))
		k.wantRateFor(20 * time.Second)
	})
}

func TestNodeWithoutAnswerKeepsToTheRate(t *testing.T) {
	for name, isRefusing := range map[string]bool{"silence": false, "refusals": true} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 64*kib, func(k *keyspace) {
				bucket := k.bucket.Swap(nil)
				k.isRefusing.Store(isRefusing)
				k.flood(k.newNode(), 4, kib)
				k.flood(k.newNode(), 4, kib)
				if alone := k.secondsWrittenIn(20 * time.Second); alone < 38 || alone > 40 {
					t.Errorf("two nodes have written %.1f seconds in twenty", alone)
				}
				k.bucket.Store(bucket)
				k.isRefusing.Store(false)
				time.Sleep(5 * time.Second) // until the burst is spent
				k.wantRateFor(10 * time.Second)
			})
		})
	}
}

func TestChangedRateHoldsAtOnce(t *testing.T) {
	simulate(t, 64*kib, func(k *keyspace) {
		k.flood(k.newNode(), 4, kib)
		time.Sleep(5*time.Second + time.Millisecond) // until the burst is spent
		for _, rate := range []uint64{256 * kib, 16 * kib} {
			k.rate.Store(rate)
			k.wantRateFor(5 * time.Second)
		}
	})
}

func TestLiftedRateFreesWaitingWrites(t *testing.T) {
	simulate(t, 16*kib, func(k *keyspace) {
		p := k.newNode()
		var waiting sync.WaitGroup
		for range 10 {
			waiting.Go(func() {
				if took, err := k.write(p, "one", mib); err != nil || took > 2*time.Second+100*time.Millisecond {
					t.Errorf("a write has waited %v: %v", took, err)
				}
			})
		}
		time.Sleep(2 * time.Second) // while they wait
		k.rate.Store(0)
		waiting.Wait()
		if p.IsWaiting("one") {
			t.Error("the line is still there")
		}
	})
}

func TestWriteThatGivesUpCostsNothing(t *testing.T) {
	simulate(t, 16*kib, func(k *keyspace) {
		p := k.newNode()
		// The write costs 20 seconds, of which ten are saved up.
		if _, err := k.write(p, "one", 320*kib); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("the first try: %v", err)
		}
		if took, err := k.write(p, "one", 320*kib); err != nil || took > 4*time.Second {
			t.Errorf("the second try has waited %v: %v", took, err)
		}
	})
}
