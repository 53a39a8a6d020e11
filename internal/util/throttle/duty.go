package throttle

import (
	"context"
	"time"

	"flotilla/internal/util/syncutil"
)

const (
	// workSlice is how long a Duty lets the work run between two sleeps. A client's request that
	// needs the same processor waits about this long.
	workSlice = 500 * time.Microsecond
	// A Duty sleeps sleepFactor times as long as it has worked.
	sleepFactor = 3
	// minRate is the rate, in bytes per second, below which a Duty never slows the work. The sender
	// of a snapshot times out if the receiver verifies the snapshot too slowly, and minRate is high
	// enough to avoid that.
	minRate = 20 << 20
	// Duty.lead stays between -maxLead and maxLead. No sleep is longer than the lead, so none is
	// longer than maxLead.
	maxLead = 250 * time.Millisecond
)

// Duty slows down a background job that goes through a large state, such as sending a snapshot, so
// that the job leaves the disk and the processors to clients. It limits the job's share of the time
// (its duty cycle) instead of its bytes per second, so it need not know how fast the machine is.
//
// The job calls Record after each piece of work. While nothing else needs the node, Record returns
// immediately. Otherwise Record sleeps three times as long as the job has worked: after 0.5 ms of
// work, for example, it sleeps for 1.5 ms.
//
// Sleeping must not push the job below minRate. So the Duty tracks the lead, which is how far the
// job is ahead of one that runs at exactly minRate. For example, 1 MiB takes 50 ms at minRate. If
// the job needed 20 ms for it, the lead grows by 30 ms, and the Duty sleeps for 30 ms instead of
// 60 ms.
//
// Calls of its methods must not overlap. A nil Duty never sleeps.
type Duty struct {
	// contended reports whether other work needs the node.
	contended func() bool
	since     time.Time     // when the present piece of work began
	owed      time.Duration // sleep that is due; negative after oversleeping
	lead      time.Duration // how far the work is ahead of a job that runs at minRate
}

// NewDuty returns a Duty that sleeps while yield returns true. It returns nil if yield is nil.
func NewDuty(yield func() bool) *Duty {
	if yield == nil {
		return nil
	}
	return &Duty{contended: yield, since: time.Now()}
}

// Resume tells d that the time since the last call of Record or Resume was spent waiting for a
// peer, and is not work. If it counted as work, two nodes would sleep ever longer because of each
// other's sleeps.
func (d *Duty) Resume() {
	if d != nil {
		d.since = time.Now()
	}
}

// Record tells d that the time since the last call of Record or Resume was spent working on n
// bytes. It then sleeps if a sleep is due, unless ctx has ended.
func (d *Duty) Record(ctx context.Context, n int) {
	if d == nil {
		return
	}
	now := time.Now()
	worked := now.Sub(d.since)
	d.since = now
	if !d.contended() {
		return
	}

	// Update the lead: add the time that n bytes would take at minRate, and subtract the time that
	// they took. Then add the sleep that this work has earned, but never owe more than the lead, so
	// that the job stays at or above minRate.
	timeAtMinRate := time.Duration(n) * time.Second / minRate
	d.lead = min(max(d.lead+timeAtMinRate-worked, -maxLead), maxLead)
	d.owed = min(d.owed+sleepFactor*worked, max(d.lead, 0))
	// Sleep only once a whole workSlice of work has been done.
	if d.owed < sleepFactor*workSlice {
		return
	}

	_ = syncutil.Sleep(ctx, d.owed) // the caller checks ctx itself
	d.since = time.Now()
	slept := d.since.Sub(now)
	// If the sleep was longer than intended, subtract the excess from the next sleep, but no more
	// than one workSlice.
	d.owed = max(d.owed-slept, -workSlice)
	d.lead -= slept
}
