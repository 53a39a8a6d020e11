package serve

// Go lets a heap double between two collections. Most of a node's large heap is connections and
// recent changes, which stay, so almost half of the node's memory would be room for garbage. A node
// that allocates slowly therefore collects earlier. That triples the collector's work for each
// allocated byte, which a node at full load cannot afford.

const (
	// thriftyGCPercent is by how much such a heap may grow between two collections.
	thriftyGCPercent = 33
	// largeHeap is the least live heap on which there is enough to save.
	largeHeap = 48 << 20
	// Allocation is slow if the heap would need at least slowPolls polls to double, and if it is at
	// most slowBytes for each poll and processor. Without the second bound, any load would count as
	// slow beside a huge heap.
	slowPolls = 6
	slowBytes = 12 << 20
	// Each poll moves the average of the allocation by one part in averagedPolls.
	averagedPolls = 4
)

// thrift decides when the heap is collected early.
type thrift struct {
	// lastAllocated is the total of bytes ever allocated, as of the last poll. average is the
	// moving average of its rise in a poll.
	lastAllocated, average uint64
}

// update takes one poll, and reports whether the heap should be collected early until the next.
// allocated is the total of bytes that the process has ever allocated, and live is the size of the
// live heap.
//
// One poll with quick allocation ends the thrift. It resumes once the average is slow too, so that
// it does not slip into the short pauses of a heavy load.
func (t *thrift) update(allocated, live uint64, processors int) bool {
	latest := allocated - t.lastAllocated
	t.lastAllocated = allocated
	t.average = ((averagedPolls-1)*t.average + latest) / averagedPolls

	slow := min(live/slowPolls, slowBytes*uint64(processors))
	return live >= largeHeap && max(latest, t.average) <= slow
}
