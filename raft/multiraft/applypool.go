package multiraft

import (
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"flotilla/raft/wire"
)

// applyPool is the queue between the workers, which run the Raft cores, and the appliers, which are
// the goroutines that run the state machines.
//
// A job is a piece of work for one group's machine, such as a batch of committed entries, a read or
// a snapshot. It passes through the pool as follows:
//  1. put appends it to the group's own queue of jobs.
//  2. put also appends the group to a lane, which is a queue of groups. A group is in a lane at
//     most once, and is not in it while it is being run.
//  3. An applier takes the first group of the lane, and runs all the jobs that the group has then.
//  4. If more jobs have arrived meanwhile, the group goes to the end of the lane.
//
// So any applier may run a group, but only one at a time. A slow machine occupies one applier. If
// other groups then have to wait, the goroutine that runs the method grow starts another applier.
//
// An engine that was not started (e.started) is driven by a simulator, through a Stepper. It has no
// applier goroutines. All its groups use the data lane, and the simulator calls runNext.
type applyPool struct {
	e        *Engine
	growWake chan struct{} // capacity 1: wakes grow

	mu struct {
		sync.Mutex
		// These are the two lanes. In a started engine, the metadata lane is for group 0 alone, so
		// that no machine of the embedding program can delay group 0. All other groups use the
		// data lane.
		data, metadata applyLane
		closed         bool
	}
}

// applyState holds the fields of a group (g.apply) that the pool and the appliers use.
type applyState struct {
	queue     []applyJob // waiting jobs; guarded by the pool's lock
	scheduled bool       // in a lane, or being run; guarded by the pool's lock
	running   bool       // an applier runs the group; guarded by the pool's lock

	// The remaining fields are owned by the applier that runs the group.
	//
	// pruneAt is the length of parked at which park next removes the reads whose callers have
	// cancelled.
	pruneAt int32
	// lastCommand is the index of the last command applied, or of the last snapshot restored. As an
	// exception, any goroutine may read it.
	lastCommand atomic.Uint64
	// term is the term of the last entry or snapshot that was applied since the start. Any
	// goroutine may read it too.
	term   atomic.Uint64
	parked []*read // reads that wait for their index to be applied, by rising index
	// deferred holds a batch of entries that the machine could not apply for lack of disk space,
	// and the jobs that came after it. They are retried at each tick. It is nil if there are none.
	deferred *deferredWork
	// freezeEnded is closed when the latest call of FreezeBeside has ended, in which the machine
	// writes its state while it goes on applying. It is nil before the first such call.
	freezeEnded chan struct{}
}

func newApplyPool(e *Engine) *applyPool {
	p := &applyPool{e: e, growWake: make(chan struct{}, 1)}
	p.mu.data.cond = sync.NewCond(&p.mu)
	p.mu.metadata.cond = sync.NewCond(&p.mu)
	return p
}

// submit queues job. If the pool is closed, the callers that wait for the job get an error instead.
func (p *applyPool) submit(job applyJob) {
	if !p.put(job.g, &job) {
		job.refuse(job.g.stoppedError())
	}
}

// submitLast queues the final job of a replica that is being removed: an applier calls do after g's
// earlier jobs. g.fault, the error that puts the replica out of service, must be set already, so
// that later jobs are refused. submitLast returns false if the pool is closed.
func (p *applyPool) submitLast(g *group, do func()) bool {
	return p.put(g, &applyJob{g: g, last: do})
}

// read queues r for an applier. It returns false if the pool is closed.
//
// r.concurrent says that the machine is a ConcurrentQuerier, which any goroutine may query. Such a
// read needs no applier if its index is applied already. It is finished immediately with a nil
// answer, which tells the waiting caller to query the machine itself.
func (p *applyPool) read(r *read) bool {
	if r.concurrent && uint64(r.index) <= r.g.applied.Load() {
		// The caller may soon send its next request. Tell the worker, which waits a moment for such
		// requests in order to batch them.
		r.g.w.inbox.callers.Expect(1)
		r.finish(nil, nil)
		return true
	}
	return p.put(r.g, &applyJob{g: r.g, read: r})
}

// put queues job. It returns false if the pool is closed. A nil job only makes an applier run g
// again, so that it notices g.fault or retries the deferred batch.
func (p *applyPool) put(g *group, job *applyJob) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closed {
		return false
	}
	if job != nil {
		g.apply.queue = append(g.apply.queue, *job)
	}
	if !g.apply.scheduled {
		g.apply.scheduled = true
		p.push(g)
	}
	return true
}

// push appends g to its lane. The caller holds p.mu.
func (p *applyPool) push(g *group) {
	if g.id == wire.MetadataGroup && p.e.started.Load() {
		p.mu.metadata.push(g)
		return
	}
	p.mu.data.push(g)
	p.wakeGrower()
}

// runNext runs the jobs of the next group, for an engine that was not started. It returns false if
// no group is waiting, or the pool is closed.
func (p *applyPool) runNext(a *applier) bool { return p.runNextOf(&p.mu.data, a) }

// runNextOf runs the jobs of the next group in l on the applier a, and reports whether it did. An
// applier's goroutine calls it in a loop, and exits when it returns false.
//
// If the lane is empty, the applier of a started engine waits for a group. But if
// Config.ApplyWorkers other appliers are waiting already, it is surplus, and runNextOf returns
// false. Once the pool is closed, runNextOf always returns false.
func (p *applyPool) runNextOf(l *applyLane, a *applier) bool {
	p.mu.Lock()
	for l.len() == 0 && !p.mu.closed && p.e.started.Load() {
		if l.idle >= p.e.cfg.ApplyWorkers { // this applier is surplus, and exits
			l.appliers--
			break
		}
		l.idle++
		l.cond.Wait()
		l.idle--
	}
	if p.mu.closed || l.len() == 0 {
		p.mu.Unlock()
		return false
	}

	g := l.pop()
	// Swap two slices: the applier takes the group's jobs, and the group gets the applier's empty
	// slice for its next ones.
	a.jobs, g.apply.queue = g.apply.queue, a.jobs[:0]
	g.apply.running = true
	p.mu.Unlock()

	a.run(g)
	clear(a.jobs)

	p.mu.Lock()
	g.apply.running = false
	if len(g.apply.queue) > 0 {
		p.push(g) // Queue the group behind the others, so that a busy group cannot starve them.
	} else {
		g.apply.scheduled = false
	}
	p.mu.Unlock()
	return true
}

// runnable reports whether runNext would find a group to run.
func (p *applyPool) runnable() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.data.len() > 0 && !p.mu.closed
}

// close makes the pool refuse all further jobs, and wakes the idle appliers so that they exit.
func (p *applyPool) close() {
	p.mu.Lock()
	p.mu.closed = true
	p.mu.Unlock()
	p.mu.data.cond.Broadcast()
	p.mu.metadata.cond.Broadcast()
}

// abandon fails g's waiting requests, once the pool is closed. The deferred jobs and the parked
// reads belong to the applier that runs g, so they are left alone if an applier is still inside the
// machine.
func (p *applyPool) abandon(g *group) {
	p.mu.Lock()
	queue, running := g.apply.queue, g.apply.running
	g.apply.queue = nil
	p.mu.Unlock()
	for i := range queue {
		queue[i].refuse(g.stoppedError())
	}
	if !running {
		g.apply.deferred.drop(g, g.stoppedError())
		g.apply.failParked(g.stoppedError())
	}
}

// park keeps r until the applied index reaches r.index. Whenever the number of parked reads has
// doubled, it removes those whose callers have cancelled.
func (s *applyState) park(r *read) {
	if len(s.parked) >= max(int(s.pruneAt), minPruneReads) {
		s.parked = dropAbandoned(s.parked)
		s.pruneAt = int32(2 * len(s.parked))
	}
	at := len(s.parked)
	// Insert r before the reads with a higher index. There rarely are any, because reads usually
	// arrive in the order of their indexes.
	if at > 0 && s.parked[at-1].index > r.index {
		at = s.countParkedUpTo(r.index)
	}
	s.parked = slices.Insert(s.parked, at, r)
}

// countParkedUpTo returns how many of the parked reads have an index of at most applied. Those
// reads are at the front of s.parked.
func (s *applyState) countParkedUpTo(applied wire.Index) int {
	return sort.Search(len(s.parked), func(i int) bool { return s.parked[i].index > applied })
}

// failParked fails all parked reads with the error why.
func (s *applyState) failParked(why *wire.Error) {
	for _, r := range s.parked {
		r.finish(nil, why)
	}
	s.parked = nil
}
