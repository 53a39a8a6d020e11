// Package backoff computes the delays between the attempts of a retry loop.
package backoff

import "time"

// Delays is a series of delays, each twice as long as the one before, up to a limit. It has no
// jitter, so a simulated test sees the same delays in every run.
type Delays struct{ next, limit time.Duration }

// New returns the series that begins with first, and grows to limit.
func New(first, limit time.Duration) Delays { return Delays{next: first, limit: limit} }

// Next returns the next delay.
func (d *Delays) Next() time.Duration {
	delay := d.next
	d.next = min(2*delay, d.limit)
	return delay
}
