package quictransport

import (
	"slices"
	"time"

	"flotilla/raft/wire"
)

// hush keeps one peer's repeated errors from filling the log. A refused peer comes back several times a second, so a hush
// outlives both the connection and the peer struct.
type hush struct {
	texts []string // the errors already reported, at most hushTexts, oldest first
	last  time.Time
}

// tells reports whether text should be logged, and if so records it.
func (h *hush) tells(text string, now time.Time) bool {
	switch {
	case slices.Contains(h.texts, text):
		return false
	case len(h.texts) < hushTexts:
		h.texts = append(h.texts, text)
	case now.Sub(h.last) < hushInterval:
		return false
	default:
		h.texts = append(h.texts[1:], text)
	}
	h.last = now
	return true
}

// newsLocked reports whether to emit an event for a peer's error; mu is held.
func (t *Transport) newsLocked(id wire.NodeID, err error) bool {
	h := t.hushes[id]
	if h == nil {
		if len(t.hushes) >= t.limits.Peers { // bound the map when many nodes come and go
			clear(t.hushes)
		}
		h = &hush{}
		t.hushes[id] = h
	}
	return h.tells(err.Error(), time.Now())
}
