// Package activity measures how the clients of each keyspace use one node.
//
// Each keyspace has a Meter with running totals, so a request costs only a few atomic additions.
// Time is divided into steps of two seconds, and a meter's history is its load in each of the last
// 60 steps. At the end of each step, Sampler.Run visits the meters and appends the growth of their
// totals to their histories.
//
// Idle keyspaces cost nothing. A meter is "in use" from the time it counts something until it has
// counted nothing for two minutes. It then drops its history, and the sampler stops visiting it.
// While no meter is in use, the sampler has no timer. All methods are safe for concurrent use.
package activity

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/util/syncutil"
)

const (
	// Steps is the number of steps in a history.
	Steps    = 60
	stepTime = protocol.StepSeconds * time.Second
)

// Limit names a limit that can refuse a client. protocol.Refusals has a counter for each, and
// describes them.
type Limit string

// The limits, with the names that protocol.Refusals.ByLimit gives them.
const (
	Connections Limit = "connections"
	Requests    Limit = "requests"
	Streams     Limit = "streams"
	Watches     Limit = "watches"
	Bytes       Limit = "bytes"
	Size        Limit = "size"
	Memory      Limit = "memory"
	Space       Limit = "space"
	Queue       Limit = "queue"
	Rate        Limit = "rate"
)

// Meter counts the requests, bytes and refusals of one keyspace's clients. Its history is a series
// of steps, each with the load of two seconds.
type Meter struct {
	// Connections is the number of open client connections. The servers that accept them update it.
	Connections atomic.Int64
	// Applying measures the time during which the replica at this node applies writes.
	Applying diagnose.ApplyClock

	reads, writes            timings
	received, sent, refusals atomic.Int64
	rate                     rateCounts
	// inUse says that the sampler visits the meter.
	inUse   atomic.Bool
	sampler *Sampler

	mu      sync.Mutex
	refused protocol.Refusals
	// refusedAt has the time of each limit's latest refusal. It is nil until there is one.
	refusedAt map[Limit]time.Time
	// sampled is the result of Total at the end of the previous step.
	sampled protocol.Load
	// steps is the history, oldest first. It is nil unless the meter is in use. idle counts the
	// empty steps at its end.
	steps *[Steps]step
	idle  int
}

// timings counts requests of one kind, and their time in microseconds. count and micros only rise,
// while slowest is reset at the end of each step.
type timings struct{ count, micros, slowest atomic.Int64 }

func (t *timings) add(took time.Duration) {
	t.count.Add(1)
	t.micros.Add(took.Microseconds())
	syncutil.StoreMax(&t.slowest, took.Microseconds())
}

// step is the load of one step. It holds the fields of a protocol.Load as float32, which takes half
// the memory. The method load shows which element is which field. The seven digits of a float32 are
// more than any chart shows.
type step [9]float32

func (s step) load() protocol.Load {
	return protocol.Load{
		Reads:          int64(s[0]),
		Writes:         int64(s[1]),
		ReadUS:         int64(s[2]),
		WriteUS:        int64(s[3]),
		SlowestReadUS:  int64(s[4]),
		SlowestWriteUS: int64(s[5]),
		ReceivedBytes:  int64(s[6]),
		SentBytes:      int64(s[7]),
		Refusals:       int64(s[8]),
	}
}

// Read counts a read and the time that it took.
func (m *Meter) Read(took time.Duration) {
	m.reads.add(took)
	m.use()
}

// Wrote counts a write and the time that it took.
func (m *Meter) Wrote(took time.Duration) {
	m.writes.add(took)
	m.use()
}

// Received counts a message from a client.
func (m *Meter) Received(bytes int) {
	m.received.Add(int64(bytes))
	m.use()
}

// Sent counts a message to a client.
func (m *Meter) Sent(bytes int) {
	m.sent.Add(int64(bytes))
	m.use()
}

// Refused counts a refusal by a limit.
func (m *Meter) Refused(by Limit) {
	m.mu.Lock()
	for name, count := range m.refused.ByLimit() {
		if name == string(by) {
			*count++
		}
	}
	if m.refusedAt == nil {
		m.refusedAt = map[Limit]time.Time{}
	}
	m.refusedAt[by] = time.Now()
	m.mu.Unlock()
	m.refusals.Add(1)
	m.use()
}

// use registers the meter with the sampler, unless it is registered. The Load spares most calls the
// costlier CompareAndSwap.
func (m *Meter) use() {
	if !m.inUse.Load() && m.inUse.CompareAndSwap(false, true) {
		m.sampler.add(m)
	}
}

// Total returns all that was counted so far. The fields for the slowest read and write are 0, since
// they are kept only per step.
func (m *Meter) Total() protocol.Load {
	return protocol.Load{
		Reads:         m.reads.count.Load(),
		Writes:        m.writes.count.Load(),
		ReadUS:        m.reads.micros.Load(),
		WriteUS:       m.writes.micros.Load(),
		ReceivedBytes: m.received.Load(),
		SentBytes:     m.sent.Load(),
		Refusals:      m.refusals.Load(),
	}
}

// Usage returns the figures of the meter. Its Recent load does not include the step in progress.
func (m *Meter) Usage() protocol.KeyspaceUsage {
	m.mu.Lock()
	defer m.mu.Unlock()
	u := protocol.KeyspaceUsage{
		Connections: m.Connections.Load(),
		Refused:     m.refused,
		Total:       m.Total(),
	}
	if m.steps != nil {
		// Add up the steps of the last LoadSeconds.
		for _, s := range m.steps[Steps-protocol.LoadSeconds/protocol.StepSeconds:] {
			u.Recent.Add(s.load())
		}
	}
	return u
}

// History returns the last Steps steps, oldest first, or nil if the meter is not in use.
func (m *Meter) History() (steps []protocol.Load) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.steps != nil {
		for _, s := range m.steps {
			steps = append(steps, s.load())
		}
	}
	return steps
}

// LastRefused returns when a limit has last refused something. It is zero if it never has.
func (m *Meter) LastRefused(by Limit) time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.refusedAt[by]
}

// sample ends a step, and reports whether the meter is still in use, so that the sampler must visit
// it again.
func (m *Meter) sample() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	now, was := m.Total(), m.sampled
	m.sampled, m.idle = now, m.idle+1
	m.rate.sample()
	if now != was {
		m.idle = 0
	}
	// The whole history is empty, so drop it and stop being sampled.
	if m.idle >= Steps {
		m.steps = nil
		m.inUse.Store(false)
		// Check again: a request that was counted a moment ago may have seen inUse still set, and
		// so not have registered the meter.
		return m.Total() != now && m.inUse.CompareAndSwap(false, true)
	}
	if m.steps == nil {
		m.steps = new([Steps]step)
	}

	// Drop the oldest step, and append what was counted since the last sample.
	copy(m.steps[:], m.steps[1:])
	m.steps[Steps-1] = step{
		float32(now.Reads - was.Reads),
		float32(now.Writes - was.Writes),
		float32(now.ReadUS - was.ReadUS),
		float32(now.WriteUS - was.WriteUS),
		float32(m.reads.slowest.Swap(0)),
		float32(m.writes.slowest.Swap(0)),
		float32(now.ReceivedBytes - was.ReceivedBytes),
		float32(now.SentBytes - was.SentBytes),
		float32(now.Refusals - was.Refusals),
	}
	return true
}

// Sampler makes the histories of a node's meters.
type Sampler struct {
	woken chan struct{}
	mu    sync.Mutex
	// inUse has the meters to visit at the end of the step in progress.
	inUse map[*Meter]struct{}
}

// NewSampler returns a Sampler that does nothing until Run is called.
func NewSampler() *Sampler {
	return &Sampler{woken: make(chan struct{}, 1), inUse: map[*Meter]struct{}{}}
}

// NewMeter returns a meter that has counted nothing.
func (s *Sampler) NewMeter() *Meter { return &Meter{sampler: s} }

func (s *Sampler) add(m *Meter) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inUse[m] = struct{}{}
	syncutil.Notify(s.woken)
}

// take empties the set of meters to visit, and returns what it held.
func (s *Sampler) take() []*Meter {
	s.mu.Lock()
	defer s.mu.Unlock()
	meters := slices.Collect(maps.Keys(s.inUse))
	clear(s.inUse)
	return meters
}

// Run samples until ctx ends. Steps end at even seconds of the clock, so that those of different
// nodes can be added up.
func (s *Sampler) Run(ctx context.Context) {
	// ended is when the previous step ended. Each call of add signals woken, and the end of a step
	// calls add for the meters that are still in use. So the loop keeps running while any meter is
	// in use, and otherwise waits in the select.
	for ended := (time.Time{}); ; {
		select {
		case <-s.woken:
		case <-ctx.Done():
			return
		}

		end := time.Now().Truncate(stepTime).Add(stepTime)
		if end.Equal(ended) { // The last timer fired a little before the wall clock got there.
			end = end.Add(stepTime)
		}

		ended = end
		if syncutil.Sleep(ctx, time.Until(end)) != nil {
			return
		}

		for _, m := range s.take() {
			if m.sample() {
				s.add(m)
			}
		}
	}
}
