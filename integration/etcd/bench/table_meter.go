package main

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/operator/workload"
	"flotilla/internal/util/latency"
)

const (
	// memoryInterval is how often the nodes' memory is sampled during a measurement.
	memoryInterval = 50 * time.Millisecond
	// maxAttempts is how often a round is run at most, if the leader keeps changing during it.
	maxAttempts = 3
)

// meter measures one round of a benchmark on one cluster.
//
// The benchmark runs each load several times, and each such run is a round. A round is a function
// that gets a meter. It calls one of timed, repeat, once and play for the part that is to be
// measured. The meter stores the results in figures, by name: the rate of operations, their
// latencies, and the CPU time and memory of the nodes.
type meter struct {
	*cluster
	name       string // the name under which the round's profiles are saved
	roundIndex int    // the number of the round, from 0
	// isLastRound says that this is the load's last round.
	isLastRound bool
	figures     sample

	mu sync.Mutex
	// latenciesMs has the observed latencies, in milliseconds.
	latenciesMs []float64
}

// run runs the round r, and repeats it if the leader changed meanwhile.
func (m *meter) run(ctx context.Context, r round) (err error) {
	for range maxAttempts {
		m.figures, m.latenciesMs = sample{}, nil
		ctx, cancel := context.WithTimeout(ctx, 2*rig.Timeout+*duration+*saturateFor)
		err = r(ctx, m)
		cancel()
		if !errors.Is(err, errLeaderMoved) {
			break
		}
	}
	if len(m.latenciesMs) > 0 {
		m.setLatencies(
			latency.Quantile(m.latenciesMs, 0.5),
			latency.Quantile(m.latenciesMs, 0.99),
			latency.Quantile(m.latenciesMs, 1),
		)
	}
	return err
}

func (m *meter) setLatencies(median, p99, slowest float64) {
	m.figures[medianName] = median
	m.figures[p99Name] = p99
	m.figures[slowestName] = slowest
}

// observe records a latency. It is safe for concurrent use.
func (m *meter) observe(took time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.latenciesMs = append(m.latenciesMs, inMs(took))
}

// timed runs work, which returns its number of operations. It records their rate, the nodes' peak
// of anonymous memory, and the nodes' CPU time per operation in microseconds. The CPU time is
// counted until the nodes are idle again, because a follower may do its share after the client has
// its answer.
func (m *meter) timed(work func() (operations int, err error)) error {
	// Start the profiles, if any are asked for.
	endProfiles := m.profile(m.name)
	before, err := m.usage()
	var operations int
	var seconds float64
	memory := func() (float64, error) {
		u, err := m.usage()
		return u.anonymousMiB, err
	}
	peak, workErr := peakDuring(memoryInterval, memory, func() (err error) {
		began := time.Now()
		operations, err = work()
		seconds = time.Since(began).Seconds()
		return errors.Join(err, m.awaitCPUIdle())
	})
	after, usageErr := m.usage()
	m.figures[rateName] = float64(operations) / seconds
	m.figures[secondsName] = seconds
	m.figures[anonymousName] = peak
	m.figures[cpuName] = (after.cpuSeconds - before.cpuSeconds) * 1e6 / float64(max(1, operations))
	return errors.Join(err, workErr, usageErr, endProfiles())
}

// repeat measures n calls of op, which are shared among that many concurrent clients. Each client
// makes the next call as soon as its last one has returned. repeat stops early when the time of the
// flag -duration has passed.
func (m *meter) repeat(clients, n int, op func(client, i int) error) error {
	return m.timed(func() (int, error) {
		// taken counts the calls that clients have claimed, and done those that have succeeded.
		var taken, done atomic.Int64
		began := time.Now()
		err := inParallel(clients, clients, func(client int) error {
			for {
				i := int(taken.Add(1)) - 1
				if i >= n || time.Since(began) >= *duration {
					return nil
				}
				sent := time.Now()
				if err := op(client, i); err != nil {
					taken.Store(int64(n)) // This stops the other clients.
					return err
				}
				m.observe(time.Since(sent))
				done.Add(1)
			}
		})
		return int(done.Load()), err
	})
}

// once measures a single call of op. operations is the number of operations that this call counts
// as, for the rate.
func (m *meter) once(operations int, op func() error) error {
	return m.timed(func() (int, error) {
		defer func(began time.Time) { m.observe(time.Since(began)) }(time.Now())
		return operations, op()
	})
}

// play measures the workload l, which sends requests until the function meanwhile returns. The
// latencies are those of its requests or, if l has watches, those from a write to its events. After
// the last round, play also checks that all keys and events are correct.
func (m *meter) play(ctx context.Context, l *load, meanwhile func(context.Context) error) error {
	var r workload.Result
	err := m.timed(func() (_ int, err error) {
		r, err = l.play(ctx, meanwhile)
		return int(r.All.Count), err
	})
	if r.Events.Count > 0 {
		r.All = r.Events
	}
	m.setLatencies(inMs(r.All.P50), inMs(r.All.P99), inMs(r.All.Max))
	if err == nil && m.isLastRound && !m.storesNothing() {
		_, err = l.Check(ctx)
	}
	return err
}

// workloadRounds returns a preparer that builds a workload once, and warms it up with a tenth of a
// round's requests. Each round then sends about n requests, multiplied by the flag -scale.
func workloadRounds(n int, build func(context.Context, pool) (*load, error)) preparer {
	return func(ctx context.Context, c *cluster) (round, error) {
		l, err := build(ctx, c.pool)
		switch {
		case err != nil:
		case c.storesNothing():
			// The clients' first puts open their connections, as storing the keys does elsewhere.
			context.AfterFunc(ctx, l.Close)
			_, err = l.play(ctx, l.untilSucceeded(ctx, scaled(n)/10))
		default:
			err = l.warmUp(ctx, scaled(n)/10)
		}
		return func(ctx context.Context, m *meter) error {
			return m.play(ctx, l, l.untilSucceeded(ctx, scaled(n)))
		}, err
	}
}
