package multiraft

import (
	"sync"

	"flotilla/raft/wire"
)

// bytesPerWork is how many bytes of a command or an answer cost about as much as one more request.
const bytesPerWork = 8 << 10

// workTracker helps to measure the load of each group, by which placement evens out the load of the
// nodes. A group counts its requests in group.work, and TakeWork collects and resets those counts.
// The tracker lists the groups that have had requests, so that TakeWork need not visit thousands
// that sleep.
type workTracker struct {
	mu sync.Mutex
	// listed has the groups whose work is not 0. It holds their ids, because a pointer would keep
	// the machine of a removed replica in memory.
	listed map[wire.GroupID]struct{}
}

// countWork counts requests that were served here, with the given number of bytes in all. The
// group's first count since TakeWork also adds it to the list.
func (g *group) countWork(requests, bytes int) {
	work := uint32(requests + bytes/bytesPerWork)
	// Group 0 is not counted. Add returns the new count. If that differs from work, the count was
	// not zero before, so the group is listed already.
	if g.id == wire.MetadataGroup || g.work.Add(work) != work {
		return
	}
	tracker := &g.e.workCounts
	tracker.mu.Lock()
	defer tracker.mu.Unlock()
	if tracker.listed == nil {
		tracker.listed = map[wire.GroupID]struct{}{}
	}
	tracker.listed[g.id] = struct{}{}
}

// TakeWork returns the requests that each data group has had here since the last call. A command
// counts at the leader that appends it, and a linearizable query at the replica that answers it, so
// the sum over all nodes does not depend on where a group is. Large ones count as several.
func (e *Engine) TakeWork() map[wire.GroupID]int64 {
	e.workCounts.mu.Lock()
	listed := e.workCounts.listed
	e.workCounts.listed = nil
	e.workCounts.mu.Unlock()
	work := make(map[wire.GroupID]int64, len(listed))
	for id := range listed {
		if g := e.lookup(id); g != nil {
			work[id] = int64(g.work.Swap(0))
			e.stats.work.Add(uint64(work[id]))
		}
	}
	return work
}
