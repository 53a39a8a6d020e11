package main

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/util/latency"
	"flotilla/internal/workload"
)

const (
	memoryInterval = 50 * time.Millisecond
	// maxAttempts bounds the repetitions of a round in which the leader has moved.
	maxAttempts = 3
)

// meter takes the figures of one round of a load on one system. The round's function calls one of
// timed, repeat, once and play for the part that is to be measured.
type meter struct {
	*cluster
	name    string // the name of the round's profiles
	index   int    // the number of the round, from 0
	last    bool
	figures sample

	mu sync.Mutex
	// ms has the observed latencies, in milliseconds.
	ms []float64
}

// run runs the round r, and repeats it if the leader changed meanwhile.
func (m *meter) run(ctx context.Context, r round) (err error) {
	for range maxAttempts {
		m.figures, m.ms = sample{}, nil
		ctx, cancel := context.WithTimeout(ctx, 2*rig.Timeout+*duration+*saturateFor)
		err = r(ctx, m)
		cancel()
		if !errors.Is(err, errLeaderMoved) {
			break
		}
	}
	if len(m.ms) > 0 {
		m.setLatencies(latency.Quantile(m.ms, 0.5), latency.Quantile(m.ms, 0.99), latency.Quantile(m.ms, 1))
	}
	return err
}

func (m *meter) setLatencies(median, p99, slowest float64) {
	m.figures["median ms"] = median
	m.figures[p99Name] = p99
	m.figures[slowestName] = slowest
}

// observe records a latency. It is safe for concurrent use.
func (m *meter) observe(took time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.ms = append(m.ms, inMs(took))
}

// timed runs and measures work. The count of CPU time goes on until the nodes are idle, because a
// follower may do its share after the answer.
func (m *meter) timed(work func() (operations int, err error)) error {
	// profile starts the profiles, if any are asked for, and profiled ends them.
	profiled := m.profile(m.name)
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
	return errors.Join(err, workErr, usageErr, profiled())
}

// repeat times n calls of op, which the clients take in turn. It ends after -duration at
// the latest.
func (m *meter) repeat(clients, n int, op func(client, i int) error) error {
	return m.timed(func() (int, error) {
		// taken counts the calls that clients have claimed, and done those that have succeeded.
		var taken, done atomic.Int64
		began := time.Now()
		err := inParallel(clients, clients, func(client int) error {
			for i := int(taken.Add(1)) - 1; i < n && time.Since(began) < *duration; i = int(taken.Add(1)) - 1 {
				sent := time.Now()
				if err := op(client, i); err != nil {
					taken.Store(int64(n)) // This stops the other clients.
					return err
				}
				m.observe(time.Since(sent))
				done.Add(1)
			}
			return nil
		})
		return int(done.Load()), err
	})
}

// once times a single call of op, which counts as that many operations.
func (m *meter) once(operations int, op func() error) error {
	return m.timed(func() (int, error) {
		defer func(began time.Time) { m.observe(time.Since(began)) }(time.Now())
		return operations, op()
	})
}

// play measures the load l while the task meanwhile runs. If l has watches, the latencies are those
// from a write to its events. After the last round it checks all keys and events.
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
	if err == nil && m.last {
		_, err = l.Check(ctx)
	}
	return err
}

// played returns a preparer that builds a workload and warms it up. Each round of the benchmark
// then sends about n of its requests.
func played(n int, build func(context.Context, pool) (*load, error)) preparer {
	return func(ctx context.Context, c *cluster) (round, error) {
		l, err := build(ctx, c.pool)
		if err == nil {
			err = l.warmUp(ctx, scaled(n)/10)
		}
		return func(ctx context.Context, m *meter) error {
			return m.play(ctx, l, l.until(ctx, scaled(n)))
		}, err
	}
}
