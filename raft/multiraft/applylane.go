package multiraft

import (
	"slices"
	"sync"
	"time"

	"flotilla/internal/util/syncutil"
)

// applyLane is a queue of runnable groups, which are those with jobs for their state machines. It
// also counts the appliers, the goroutines that take groups from the queue and run their jobs. The
// applyPool has one lane for group 0 (metadata) and one for the other groups (data), so that slow
// machines cannot delay group 0. The pool's lock guards both.
//
// A machine may block its applier for a long time, and other groups must not wait for that. So the
// data lane begins with Config.ApplyWorkers appliers, and the goroutine grow adds more while groups
// are kept waiting, up to Config.MaxApplyWorkers. An applier ends when the pool has enough
// idle ones.
type applyLane struct {
	cond     *sync.Cond // signalled when a group is runnable, or the pool is closed
	runnable []*group
	// head is the position in runnable of the next group to run. Earlier elements are nil.
	head int

	// appliers counts the lane's goroutines, and idle those of them that wait on cond.
	appliers, idle int
	taken          uint64 // how many groups were popped since the start
}

func (l *applyLane) len() int { return len(l.runnable) - l.head }

// push appends g and wakes an applier. Before it grows the slice, it reuses the space in front
// of head.
func (l *applyLane) push(g *group) {
	if l.head > 0 && len(l.runnable) == cap(l.runnable) {
		n := copy(l.runnable, l.runnable[l.head:])
		clear(l.runnable[n:])
		l.runnable, l.head = l.runnable[:n], 0
	}
	l.runnable = append(l.runnable, g)
	l.cond.Signal()
}

func (l *applyLane) pop() *group {
	g := l.runnable[l.head]
	l.runnable[l.head] = nil
	l.head++
	if l.len() == 0 {
		l.runnable, l.head = l.runnable[:0], 0
	}
	l.taken++
	return g
}

// start starts the first appliers, and the goroutine that adds more.
func (p *applyPool) start() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.addApplier(&p.mu.metadata)
	for range p.e.cfg.ApplyWorkers {
		p.addApplier(&p.mu.data)
	}
	p.e.running.Go(p.grow)
}

// addApplier starts an applier for l. The caller holds the lock.
func (p *applyPool) addApplier(l *applyLane) {
	l.appliers++
	p.e.running.Go(func() {
		a := &applier{e: p.e}
		defer p.replace(l, a)
		// Run one group after another, until the pool is closed or has enough idle appliers.
		for p.runNextOf(l, a) {
		}
	})
}

// replace is deferred by the goroutine of applier a. Normally it does nothing. But a machine may
// have ended the goroutine with runtime.Goexit, in the middle of the jobs that a had taken. Then
// the unfinished jobs, a.jobs[a.done:], go back to the head of their group's queue, and a new
// applier starts.
func (p *applyPool) replace(l *applyLane, a *applier) {
	// a.calling is the group whose machine the applier is calling. If it is nil, the applier has
	// ended normally.
	g := a.calling
	if g == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	g.apply.queue = slices.Concat(a.jobs[a.done:], g.apply.queue)
	g.apply.running = false
	p.push(g)
	l.appliers--
	p.addApplier(l)
}

// needsApplier reports whether more data groups are waiting than appliers are idle, and the limit
// allows another applier. The caller holds the lock.
func (p *applyPool) needsApplier() bool {
	l := &p.mu.data
	return l.len() > l.idle && l.appliers < p.e.cfg.MaxApplyWorkers && !p.mu.closed
}

// wakeGrower wakes grow if the data lane needs another applier. The caller holds the lock.
func (p *applyPool) wakeGrower() {
	if p.needsApplier() {
		syncutil.Notify(p.growWake)
	}
}

// grow adds an applier to the data lane whenever a group has waited applierTimeout for one, which
// shows that all present appliers are blocked in machines.
//
// There is one exception. If grow's own timer fired late, and some groups were served meanwhile,
// the appliers are not blocked: the node is short of processors. More appliers would then only take
// processor time from the Raft workers.
func (p *applyPool) grow() {
	l := &p.mu.data
	for {
		select {
		case <-p.growWake:
		case <-p.e.done:
			return
		}

		p.mu.Lock()
		// Note the state of the queue, and look again after applierTimeout.
		takenBefore, waiting := l.taken, uint64(l.len())
		p.mu.Unlock()
		began := time.Now()
		select {
		case <-time.After(applierTimeout):
		case <-p.e.done:
			return
		}

		late := time.Since(began) > lateTimer
		p.mu.Lock()
		served := l.taken - takenBefore
		shortOfProcessors := late && served != 0
		// If fewer groups were served than were waiting, one of them has waited the whole time.
		if p.needsApplier() && served < waiting && !shortOfProcessors {
			p.addApplier(l)
		}
		p.wakeGrower()
		p.mu.Unlock()
	}
}

// spawn runs f in a goroutine that Engine.Close waits for. It returns false if the pool is closed.
func (p *applyPool) spawn(f func()) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.mu.closed {
		p.e.running.Go(f)
	}
	return !p.mu.closed
}
