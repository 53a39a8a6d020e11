package readahead

import "time"

// slowAnswer is a time that no distance explains. It is far below the callers' timeouts, so that
// reading ahead does not break a transfer that would succeed without it.
const slowAnswer = 2 * time.Second

// Depth is the total weight of the requests that may be under way. The weight of a request is 1, or
// the size of its answer. A Depth is not safe for concurrent use.
//
// Invariant: least <= size <= most.
type Depth struct {
	size, least, most int
	quickest          time.Duration // the shortest time that an answer took; at most slowAnswer
}

// NewDepth returns a Depth of the size least, which can grow to most.
func NewDepth(least, most int) Depth {
	return Depth{size: least, least: least, most: most, quickest: slowAnswer}
}

// Size returns the weight that may be under way now.
func (d *Depth) Size() int { return d.size }

// Adjust changes the size by at most weight, after the answer to a request of that weight. So the
// size can double with each round trip. underWay is the weight of all requests, including this one.
func (d *Depth) Adjust(took time.Duration, weight, underWay int) {
	d.quickest = min(d.quickest, took)
	switch {
	case took >= min(2*d.quickest, slowAnswer):
		// The request has waited in a queue, which more requests would only lengthen.
		d.Shrink(weight)
	case 2*underWay > d.size:
		// A quick answer shows room for more only if much of the present size was in use.
		d.size = min(d.size+weight, d.most)
	}
}

// Shrink lowers the size, so that no request takes the place of a slow one of that weight.
func (d *Depth) Shrink(weight int) { d.size = max(d.size-weight, d.least) }
