package throttle

import (
	"context"
	"time"

	"flotilla/internal/util/syncutil"
)

const (
	// slice is how much work is done between two sleeps, and so about how long a request waits for
	// a processor because of it.
	slice = 500 * time.Microsecond
	// A Duty sleeps sleepFactor times as long as it has worked.
	sleepFactor = 3
	// minRate is the rate, in bytes per second, below which a Duty never slows the work. It is
	// above the rate at which the sender of a snapshot expects the receiver to verify it.
	minRate = 20 << 20
	// maxLead bounds Duty.lead in both directions, and so also the length of one sleep.
	maxLead = 250 * time.Millisecond
)

// Duty paces one pass over a large state by time instead of by bytes, as a duty cycle. While
// nothing else needs the node, the pass runs at full speed. Otherwise it works for a quarter of the
// time, in short slices. A slice takes longer when the disk or the processors are slow or
// contended, and so does the sleep after it. So a Duty need not know the speed of either.
//
// Its calls must not overlap. A nil Duty never sleeps.
type Duty struct {
	yield func() bool
	since time.Time     // when the present piece of work began
	owed  time.Duration // sleep that is due; negative if a timer was late
	lead  time.Duration // how far the work is ahead of a pass at minRate
}

// NewDuty returns a Duty that sleeps while yield returns true. It returns nil if yield is nil.
func NewDuty(yield func() bool) *Duty {
	if yield == nil {
		return nil
	}
	return &Duty{yield: yield, since: time.Now()}
}

// Resume says that the time since the last call was spent waiting for a peer. If that counted as
// work, two nodes would sleep ever longer because of each other's sleeps.
func (d *Duty) Resume() {
	if d != nil {
		d.since = time.Now()
	}
}

// Record says that the time since the last call was spent on n bytes. It sleeps if that is due,
// unless ctx has ended.
func (d *Duty) Record(ctx context.Context, n int) {
	if d == nil {
		return
	}
	now := time.Now()
	worked := now.Sub(d.since)
	d.since = now
	if !d.yield() {
		return
	}

	// Update the lead: add the time that n bytes would take at minRate, and subtract the time that
	// they took. Then add the sleep that this work has earned, but never owe more than the lead, so
	// that the pass stays at or above minRate.
	timeAtMinRate := time.Duration(n) * time.Second / minRate
	d.lead = min(max(d.lead+timeAtMinRate-worked, -maxLead), maxLead)
	d.owed = min(d.owed+sleepFactor*worked, max(d.lead, 0))
	// Sleep only once a whole slice of work has been done.
	if d.owed < sleepFactor*slice {
		return
	}

	_ = syncutil.Sleep(ctx, d.owed) // the caller checks ctx itself
	d.since = time.Now()
	slept := d.since.Sub(now)
	// A timer that fires late earns a credit, of at most one slice.
	d.owed = max(d.owed-slept, -slice)
	d.lead -= slept
}
