package serve

// While busy keyspaces are held back, most of their neighbours' slowest requests have met a run of
// the garbage collector. A node's heap is small, so the collector runs often. The heap therefore
// gets headroom for that time. Go's memory limit still holds, so it is part of the node's memory.

const (
	// maxHeadroom is how much further than usual the heap may grow. A small node gives only one
	// part in headroomShare of what it has beyond minMemory.
	maxHeadroom   = 64 << 20
	headroomShare = 4
	// headroomPolls is for how many polls the headroom outlasts the contention, which often comes
	// in bursts.
	headroomPolls = 10
	// usualGCPercent is Go's default. The percentage changes in steps of gcPercentStep, because
	// each change stops all goroutines for a moment.
	usualGCPercent = 100
	gcPercentStep  = 25
	// minLiveBytes keeps the percentage of a tiny heap from being huge once that has grown.
	minLiveBytes = 16 << 20
)

// headroom decides by how much the heap may grow between two collections.
type headroom struct {
	bytes     uint64
	pollsLeft int
}

func newHeadroom(m nodeMemory) *headroom {
	spare := max(m.bytes-minMemory, 0)
	return &headroom{bytes: uint64(min(spare/headroomShare, maxHeadroom))}
}

// update takes one poll, at which live is the size of the live heap. It returns the collector's
// percentage with the headroom, or 0 while none is wanted.
func (h *headroom) update(isWanted bool, live uint64) (percent int) {
	h.pollsLeft = max(h.pollsLeft-1, 0)
	if isWanted {
		h.pollsLeft = headroomPolls
	}
	if h.pollsLeft == 0 {
		return 0
	}
	extra := int(100*h.bytes/max(live, minLiveBytes)) / gcPercentStep * gcPercentStep
	return usualGCPercent + extra
}
