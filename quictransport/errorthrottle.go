package quictransport

import (
	"slices"
	"time"

	"flotilla/raft/wire"
)

// errorThrottle keeps one peer's repeated errors from filling the log. A refused peer comes back
// several times a second, so an errorThrottle outlives both the connection and the peer struct.
type errorThrottle struct {
	texts []string // the errors already reported, at most maxReportedErrors, oldest first
	last  time.Time
}

// allow reports whether text should be logged, and if so records it.
func (h *errorThrottle) allow(text string, now time.Time) bool {
	switch {
	case slices.Contains(h.texts, text):
		return false
	case len(h.texts) < maxReportedErrors:
		h.texts = append(h.texts, text)
	case now.Sub(h.last) < errorReportInterval:
		return false
	default:
		h.texts = append(h.texts[1:], text)
	}
	h.last = now
	return true
}

// shouldReportLocked reports whether to emit an event for a peer's error; mu is held.
func (t *Transport) shouldReportLocked(id wire.NodeID, err error) bool {
	h := t.errorThrottles[id]
	if h == nil {
		if len(t.errorThrottles) >= t.limits.Peers { // bound the map when many nodes come and go
			clear(t.errorThrottles)
		}
		h = &errorThrottle{}
		t.errorThrottles[id] = h
	}
	return h.allow(err.Error(), time.Now())
}
