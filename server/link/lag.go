package link

import (
	"slices"
	"sync"
	"time"
)

// lagMeter measures how far the copy is behind its source. The lag is the age of the oldest write
// that the copy may lack.
//
// etcd's events carry no time, and a watch that delivers nothing may be idle or stuck. So the meter
// relies only on this node's clock and on probes. A probe is a periodic linearizable read of the
// source's revision.
//
//   - The age of a revision counts from the probe that first saw it.
//   - If there was a gap in the probes before that one, the age counts from the last probe before
//     the gap, since the revision may have been written right after it.
//   - During a gap, the lag grows for the same reason, even if no new revision is known.
//
// For example, a probe at second 10 sees revision 7. If the copy is still at revision 6 at second
// 12, the lag is two seconds.
type lagMeter struct {
	mu sync.Mutex
	// pending has the revisions that the copy had not reached when last checked, in rising order.
	pending []observation
	// latest is the last probe that was answered. Before the first answer, its time is that at
	// which the meter was started.
	latest observation
	// lastContact is when the source last answered anything, or sent part of an answer.
	lastContact time.Time
	// connected says that no connection has failed since the last answered probe. confirmed says
	// that the copy has reached some probe's revision, so it has caught up with the source at
	// least once.
	connected, confirmed bool
	// movedSince is normally zero. It is set if the source's clients may have moved to another
	// cluster, where the probes cannot see their writes. It is then the earliest time at which they
	// may have moved.
	movedSince time.Time
}

// observation is a revision of the source, and the time from which its age counts.
type observation struct {
	revision int64
	at       time.Time
}

func (m *lagMeter) start(now time.Time) { m.latest.at, m.lastContact = now, now }

// observe records the answer to a probe that was sent at sentAt. applied is the revision of
// the copy.
func (m *lagMeter) observe(sentAt time.Time, revision, applied int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	// Ignore the answer if a later probe has been answered already.
	if sentAt.Before(m.latest.at) {
		return
	}

	seen := observation{revision, sentAt}
	if m.probesMissing(sentAt) {
		seen.at = m.latest.at
	}
	// If the list is full, its last entry takes the new revision and keeps its older time. That can
	// only overstate the lag.
	if n := len(m.pending); n == maxObservations {
		m.pending[n-1].revision = revision
	} else if n == 0 || revision > m.pending[n-1].revision {
		m.pending = append(m.pending, seen)
	}
	m.latest = observation{revision, sentAt}
	m.connected = true
	m.dropApplied(applied)
}

// probesMissing reports whether there is a gap in the probes, in which the source may have taken
// writes unnoticed. That is so after a failed connection, or if the next probe is more than a
// second overdue.
func (m *lagMeter) probesMissing(now time.Time) bool {
	return !m.connected || now.Sub(m.latest.at) > idleProbeInterval+time.Second
}

// dropApplied removes the pending revisions that the copy, at revision applied, has reached. The
// caller holds mu.
func (m *lagMeter) dropApplied(applied int64) {
	before := len(m.pending)
	m.pending = slices.DeleteFunc(m.pending, func(o observation) bool {
		return o.revision <= applied
	})
	m.confirmed = m.confirmed || len(m.pending) < before
}

// disconnect records that the connection has failed, which begins a gap in the probes.
func (m *lagMeter) disconnect() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.connected = false
}

// suspectMove records that clients may have been writing to another cluster since the given time.
// Until clearSuspectedMove is called, the lag is at least the time since then, whatever the probes
// show.
func (m *lagMeter) suspectMove(since time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.movedSince.IsZero() {
		m.movedSince = since
	}
}

func (m *lagMeter) clearSuspectedMove() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.movedSince = time.Time{}
}

func (m *lagMeter) recordContact(now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lastContact = now
}

func (m *lagMeter) sinceContact(now time.Time) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return max(now.Sub(m.lastContact), 0)
}

// read returns the lag of a copy at revision applied, the highest revision that the source is known
// to have had, and whether the copy has ever caught up.
func (m *lagMeter) read(now time.Time, applied int64) (lag time.Duration, revision int64, confirmed bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.dropApplied(applied)
	if len(m.pending) > 0 {
		lag = now.Sub(m.pending[0].at)
	} else if m.probesMissing(now) {
		lag = now.Sub(m.latest.at)
	}
	if !m.movedSince.IsZero() {
		lag = max(lag, now.Sub(m.movedSince))
	}
	return max(lag, 0), max(m.latest.revision, applied), m.confirmed
}
