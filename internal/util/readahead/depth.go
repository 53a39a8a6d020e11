package readahead

import "time"

// slowAnswer is a time that no distance explains. It is far below the callers' timeouts, so that
// reading ahead does not break a transfer that would succeed without it.
const slowAnswer = 2 * time.Second

// depth is the number of requests that may be under way. Invariant: least <= size <= most.
type depth struct {
	size, least, most int
	quickest          time.Duration // the shortest time that an answer took; at most slowAnswer
}

func newDepth(least, most int) depth {
	return depth{size: least, least: least, most: most, quickest: slowAnswer}
}

// adjust changes the size by at most one, after the answer to one of underWay requests. So the size
// can double with each round trip.
func (d *depth) adjust(took time.Duration, underWay int) {
	d.quickest = min(d.quickest, took)
	switch {
	case took >= min(2*d.quickest, slowAnswer):
		// The request has waited in a queue, which more requests would only lengthen.
		d.size = max(d.size-1, d.least)
	case 2*underWay > d.size:
		// A quick answer shows room for more only if much of the present size was in use.
		d.size = min(d.size+1, d.most)
	}
}
