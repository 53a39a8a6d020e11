package progress

import (
	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// firstRing is the number of slots with which a window's ring buffer begins. It is small, because
// most followers acknowledge within a few messages.
const firstRing = 4

// wideningSteps is the number of ticks after which a narrowed window has its full size again,
// even if nothing is acknowledged.
const wideningSteps = 256

// Window tracks the append messages that are in flight to one follower: sent, but not yet
// acknowledged. It limits their number (maxMessages) and their total size (maxBytes).
//
// The appends are in a ring buffer. The oldest is at ring[head], and there are count of them. The
// ring doubles when it is full, and never shrinks.
//
// If the queue to the follower is full, the window narrows to what is in flight (takeBack). The
// leader would otherwise read megabytes of log again and again, only to have them refused.
// Acknowledged bytes widen it by as much, so it doubles with each round trip.
type Window struct {
	maxMessages, maxBytes int
	ring                  []inflight // len is a power of two
	head, count           int
	bytes                 int // sum over the ring, 0 whenever count is 0
	withheld              int // by how many bytes the window is narrowed, at most maxBytes
}

// inflight is one append in flight. last is the index of its last entry, and bytes is the size of
// its entries.
type inflight struct {
	last  wire.Index
	bytes int
}

// Messages returns how many appends are in flight.
func (w *Window) Messages() int { return w.count }

// Bytes returns the bytes of the entries in flight.
func (w *Window) Bytes() int { return w.bytes }

// Room returns how many bytes the next append may have, or 0 if the window is full. An empty window
// with any room admits one append of any size, because an entry larger than maxBytes could
// otherwise never be sent.
func (w *Window) Room() int {
	if w.count == 0 && w.withheld == 0 {
		return max(w.maxBytes, 1)
	}
	if w.count >= w.maxMessages {
		return 0
	}
	return max(w.maxBytes-w.withheld-w.bytes, 0)
}

// add puts an append whose last entry is at last into the window.
func (w *Window) add(last wire.Index, bytes int) {
	assert.That(w.count < w.maxMessages, "I11: window over its limit of messages")
	assert.That(w.count == 0 || w.at(w.count-1).last < last, "I11: flights out of order")
	if w.count == len(w.ring) {
		w.grow()
	}
	*w.at(w.count) = inflight{last: last, bytes: bytes}
	w.count++
	w.bytes += bytes
}

// free removes the appends whose last entry is at index i or before it.
func (w *Window) free(i wire.Index) {
	for w.count > 0 && w.at(0).last <= i {
		w.bytes -= w.at(0).bytes
		w.widen(w.at(0).bytes)
		w.head = (w.head + 1) & (len(w.ring) - 1)
		w.count--
	}
	assert.That((w.bytes == 0) == (w.count == 0), "I11: bytes leaked from the window")
}

// takeBack removes the appends that end after index i, and leaves no room beside the others.
func (w *Window) takeBack(i wire.Index) {
	for w.count > 0 && w.at(w.count-1).last > i {
		w.bytes -= w.at(w.count - 1).bytes
		w.count--
	}
	w.withheld = max(w.maxBytes-w.bytes, 0)
}

// widen gives back up to that many of the bytes that takeBack has withheld.
func (w *Window) widen(bytes int) { w.withheld = max(w.withheld-bytes, 0) }

// reset empties the window and keeps its memory.
func (w *Window) reset() {
	w.head, w.count = 0, 0
	w.bytes, w.withheld = 0, 0
}

// at returns the append at position i, counted from the oldest. The mask wraps around the ring.
func (w *Window) at(i int) *inflight { return &w.ring[(w.head+i)&(len(w.ring)-1)] }

func (w *Window) grow() {
	ring := make([]inflight, max(firstRing, 2*len(w.ring)))
	for i := range w.count {
		ring[i] = *w.at(i)
	}
	w.ring, w.head = ring, 0
}
