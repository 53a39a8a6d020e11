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

// allow reports whether text should be logged, and if so records it. A remembered text is never
// logged again. The first maxReportedErrors texts are logged immediately. After that, one new text
// is logged per errorReportInterval, and replaces the oldest.
func (e *errorThrottle) allow(text string, now time.Time) bool {
	switch {
	case slices.Contains(e.texts, text):
		return false
	case len(e.texts) < maxReportedErrors:
		e.texts = append(e.texts, text)
	case now.Sub(e.last) < errorReportInterval:
		return false
	default:
		e.texts = append(e.texts[1:], text)
	}
	e.last = now
	return true
}

// shouldReportLocked reports whether to emit an event for a peer's error; mu is held.
func (t *Transport) shouldReportLocked(id wire.NodeID, err error) bool {
	throttle := t.errorThrottles[id]
	if throttle == nil {
		if len(t.errorThrottles) >= t.limits.Peers { // bound the map when many nodes come and go
			clear(t.errorThrottles)
		}
		throttle = &errorThrottle{}
		t.errorThrottles[id] = throttle
	}
	return throttle.allow(err.Error(), time.Now())
}
