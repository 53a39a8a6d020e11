package activity

import (
	"sync/atomic"
	"time"

	"flotilla/client/protocol"
)

// RateLoad is what a keyspace's writes have asked of its write rate in some span of time.
type RateLoad struct {
	// Bytes is the size of the writes that have gone ahead, as the rate counts it.
	Bytes int64
	// Waits counts the writes that the rate has held back, and WaitUS their time in microseconds.
	Waits, WaitUS int64
}

// Add adds the load of another node or span of time.
func (l *RateLoad) Add(o RateLoad) {
	l.Bytes += o.Bytes
	l.Waits += o.Waits
	l.WaitUS += o.WaitUS
}

// rateCounts has the RateLoad of the step in progress, and of those before it.
type rateCounts struct {
	bytes, waits, waitUS atomic.Int64
	// recent has the steps of the last protocol.LoadSeconds, oldest first. Meter.mu guards it.
	recent [protocol.LoadSeconds / protocol.StepSeconds]RateLoad
}

// sample ends a step. The caller holds Meter.mu.
func (c *rateCounts) sample() {
	copy(c.recent[:], c.recent[1:])
	c.recent[len(c.recent)-1] = RateLoad{Bytes: c.bytes.Swap(0), Waits: c.waits.Swap(0), WaitUS: c.waitUS.Swap(0)}
}

// Paid counts the bytes of a write that goes ahead, whether the keyspace has a write rate or not.
func (m *Meter) Paid(bytes int64) { m.rate.bytes.Add(bytes) }

// WaitedForRate counts a write that the write rate has held back.
func (m *Meter) WaitedForRate(took time.Duration) {
	m.rate.waits.Add(1)
	m.rate.waitUS.Add(took.Microseconds())
}

// RecentRateLoad returns the load of the last protocol.LoadSeconds, without the step in progress.
func (m *Meter) RecentRateLoad() (sum RateLoad) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, l := range m.rate.recent {
		sum.Add(l)
	}
	return sum
}
