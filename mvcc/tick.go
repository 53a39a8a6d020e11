package mvcc

import (
	"slices"

	"golang.org/x/sync/errgroup"

	"flotilla/internal/util/guard"
)

// TicksPerSecond is how many times a second Store.Tick must be called.
const TicksPerSecond = 10

const (
	// flushTicks is the least time for which a change stays in memory, unless a flush is urgent.
	// Each group adds a delay of its own, up to twice as much, so a change is flushed after 30 to
	// 90 seconds.
	flushTicks = 30 * TicksPerSecond
	idleTicks  = 5 * TicksPerSecond // an unused file is closed after this
	graceTicks = 2 * TicksPerSecond // compacted history stays this long, for lagging watches
	retryTicks = 5 * TicksPerSecond // the backoff after a failure
	// pruneTick is the one tick at which half-built files without a machine are removed. By then
	// the node has opened all its machines.
	pruneTick = 60 * TicksPerSecond

	// maxMaintainedPerTick bounds the machines that write their files in one Tick, so that the Raft
	// log keeps its share of the disk. Urgent flushes are exempt.
	maxMaintainedPerTick = 16
	// Flushes take up to a twelfth of the processor time of puts, and also wait for the disk. So on
	// a large node one goroutine cannot keep up, and Tick uses helper goroutines. It gets one for
	// every helperProcessors processors, but at most one for every helperMemory bytes of the node's
	// memory. For example, 16 processors and 4 GiB give two helpers.
	helperProcessors = 4
	helperMemory     = 2 << 30
)

// unplanned is the time of a task that is not planned. The first tick has the number 1.
const unplanned = 0

// maintenanceTask names the maintenance in the report of a panic.
const maintenanceTask = "the maintenance of the file"

// maintenancePlan schedules the three tasks on a machine's file:
//   - The flush writes the "dirty" changes, which so far are only in memory and in the Raft log.
//   - The sweep removes the history that a compaction has made unreadable.
//   - The rewrite copies a file that is mostly garbage to a new one.
//
// Sweep and rewrite run in slices, over many ticks. Times are numbers of ticks, and 0 means that
// nothing is planned.
//
// Tick visits only the machines in the queue Store.active. A machine that is used joins the queue
// by way of Store.woken, and leaves it once it is idle and has no task left. m.view is a machine's
// present state, and m.stored describes the state in its file.
type maintenancePlan struct {
	// flush and sweep are the ticks at which those tasks are due.
	flush, sweep    int64
	sweepGoal       int64 // the compact revision of the planned sweep
	sweepBacklog    int64 // bytes that the sweep is behind its schedule; negative while it is ahead
	retry           int64 // after a failure, no maintenance task is tried before this tick
	retryRewrite    int64 // likewise for a rewrite, which needs much more space than the rest
	largeBatchSpace int64 // the free space needed to retry a batch that has filled the disk
	shortfall       shortfall
}

// Tick runs the maintenance that is due in all keyspaces: it flushes changes, removes compacted
// history, rewrites files with much garbage and closes idle ones. It blocks while it writes. It
// does not visit idle keyspaces.
func (s *Store) Tick() {
	s.tickMu.Lock()
	defer s.tickMu.Unlock()
	now := s.ticks.Add(1)
	if now == pruneTick {
		s.removeHalfBuilt()
	}

	s.mu.Lock()
	s.active, s.woken = append(s.active, s.woken...), nil
	s.mu.Unlock()

	round := tickRound{store: s, now: now, averageDirty: s.dirty.Load() / int64(max(len(s.active), 1))}
	round.helpers.SetLimit(s.helpers)
	s.active = slices.DeleteFunc(s.active, round.visit)
	_ = round.helpers.Wait() // maintenance tasks return no error
	// The served machines go to the end of the queue, so that the others come first next time.
	s.active = append(s.active, round.served...)
}

// tickRound is the state of one Tick, while it visits the active machines.
type tickRound struct {
	store        *Store
	now          int64
	averageDirty int64      // the bytes of changes in memory, per active machine
	served       []*Machine // the machines that have got maintenance in this tick
	helpers      errgroup.Group
}

// visit starts the maintenance of m if that is due. It reports whether m leaves its place in the
// queue, which it does if it is served, has become idle or has stopped.
func (r *tickRound) visit(m *Machine) (leaves bool) {
	if !m.fileMu.TryLock() {
		return false // somebody else is writing this machine's file
	}
	var getsTurn, idle bool
	survived := m.runGuarded(func() {
		getsTurn = r.getsTurn(m)
		if !getsTurn {
			idle = m.deactivate(r.now)
		}
	})
	if !getsTurn {
		m.fileMu.Unlock()
		return idle || !survived
	}
	r.serve(m)
	return true
}

// getsTurn updates the plan of m, and reports whether m gets maintenance in this tick. The caller
// holds m.fileMu.
func (r *tickRound) getsTurn(m *Machine) bool {
	dirty := m.view.Load().dirty()
	memoryIsShort := r.store.dirty.Load() > r.store.options.MaxDirtyBytes/2
	// A flush is urgent if enough changes have gathered. When memory is short, it is also urgent
	// for the machines that hold more than the average.
	urgent := m.readyToFlush() || (memoryIsShort && dirty >= r.averageDirty)
	if !m.schedule(r.now, urgent) {
		return false
	}
	if !urgent && (len(r.served) >= maxMaintainedPerTick || m.isSuspended()) {
		return false
	}
	return m.failure() == nil
}

// serve runs the maintenance of m, on a helper goroutine if one is free. The caller has locked
// m.fileMu, and the maintenance unlocks it when it is done.
func (r *tickRound) serve(m *Machine) {
	r.served = append(r.served, m)
	maintain := func() error {
		defer m.fileMu.Unlock()
		m.runGuarded(func() { m.doMaintenance(r.now) })
		return nil
	}
	// Use no helper on a full disk, where parallel tasks would each count on the same free space.
	if r.store.lowSpace.Load() || !r.helpers.TryGo(maintain) {
		_ = maintain()
	}
}

// runGuarded calls do, and reports whether it has returned without a panic. A panic stops the
// machine, and abandons any rewrite that is under way. The caller holds m.fileMu.
func (m *Machine) runGuarded(do func()) bool {
	err := m.guardPanic(maintenanceTask, func() error {
		do()
		return nil
	})
	if err == nil {
		return true
	}
	_ = m.guardPanic(maintenanceTask, func() error {
		m.dropRewrite()
		return nil
	})
	return false
}

// isSuspended reports whether maintenance waits because the keyspace is suspended. On a disk that
// is low on space it never waits, because maintenance frees space.
func (m *Machine) isSuspended() bool {
	return m.store.options.Guard.Suspended(m.group) && !m.store.lowSpace.Load()
}

// schedule plans the maintenance tasks that have come up, and reports whether any is due. If urgent
// is set, a flush is due immediately.
func (m *Machine) schedule(now int64, urgent bool) bool {
	// v.Compacted is the revision of the last compaction. v.sweep.goal is the compact revision that
	// the last sweep has reached, or is working towards.
	plan, v := &m.plan, m.view.Load()
	// Resume an unfinished sweep immediately. After a new compaction, plan one after a
	// grace period.
	if plan.sweep == unplanned && v.sweep.running {
		plan.sweep, plan.sweepGoal = now, v.sweep.goal
	} else if plan.sweep == unplanned && v.sweep.goal < v.Compacted {
		plan.sweep, plan.sweepGoal = now+graceTicks, v.Compacted
	}

	// A sweep cannot begin before its compaction is in the file.
	sweepWaits := due(plan.sweep, now) && m.stored.Compacted < plan.sweepGoal
	switch {
	case !m.unflushed():
		// There is nothing to flush.
	case urgent || m.needsOwner() || sweepWaits:
		// The flush cannot wait. needsOwner says that the file's header does not yet name its
		// cluster and group.
		plan.flush = now
	case plan.flush == unplanned:
		const stride = 371 // spreads the flushes of consecutive group ids over time
		plan.flush = now + flushTicks + int64(uint64(m.group)*stride%(2*flushTicks))
	}
	return now >= plan.retry && (due(plan.flush, now) || due(plan.sweep, now) || m.rewriteDue(now))
}

// due reports whether the time has come for a task planned at tick.
func due(tick, now int64) bool { return tick != unplanned && tick <= now }

// rewriteDue reports whether a rewrite is under way or should begin. A new rewrite waits for a
// planned sweep, so that it does not copy history that is about to be removed. It does not wait if
// the garbage is more than twice the live content. On a disk that is low on space, a rewrite may
// also begin in order to do the sweep's work (rewriteSweeps).
func (m *Machine) rewriteDue(now int64) bool {
	stored := m.view.Load().data.Stored
	if m.rewrite != nil {
		return true
	}
	if now < m.plan.retryRewrite {
		return false
	}
	waitsForSweep := m.plan.sweep != unplanned && stored.Garbage() <= 2*stored.Live
	return (m.hasMuchGarbage() && !waitsForSweep) || m.rewriteSweeps(now)
}

// doMaintenance runs the tasks that are due: the flush, then the sweep, then the rewrite. A task
// that fails is retried after a backoff, and only its first failure is logged. The caller holds
// m.fileMu.
func (m *Machine) doMaintenance(now int64) {
	plan := &m.plan
	var err error
	if due(plan.flush, now) {
		err = m.flush()
		// The flush has panicked, which stops the machine.
		if guard.Aborted(err) {
			return
		}
	}
	if err == nil && due(plan.sweep, now) && !m.rewriteSweeps(now) {
		err = m.advanceSweep()
	}
	if err != nil && plan.retry == unplanned {
		m.store.options.Logger.Warn("a keyspace's file cannot be written: its changes stay in memory and in the log",
			"group", m.group, "error", err)
	}

	plan.retry = unplanned
	if err != nil {
		plan.retry = now + retryTicks
	}
	if m.rewriteDue(now) {
		m.advanceRewrite(now)
	}
}

// advanceRewrite does this tick's share of the rewrite, and plans a retry if that fails.
func (m *Machine) advanceRewrite(now int64) {
	plan := &m.plan
	err := m.rewriteSlice()
	if err != nil && plan.retryRewrite == unplanned {
		m.store.options.Logger.Warn("a keyspace's file cannot be made smaller", "group", m.group, "error", err)
	}

	plan.retryRewrite = unplanned
	if err != nil {
		plan.retryRewrite = now + retryTicks
	}
}

// touchLocked notes that the machine has been used in this tick. If the machine is not in Tick's
// queue, it adds it. The caller holds m.mu.
func (m *Machine) touchLocked() {
	s := m.store
	m.lastUsed = s.ticks.Load()
	if !m.active && m.err == nil {
		m.active = true
		s.mu.Lock()
		defer s.mu.Unlock()
		s.woken = append(s.woken, m)
	}
}

// deactivate closes the machine's file if it has not been used for idleTicks. It reports whether
// Tick can stop visiting the machine, because it has failed, or its file is closed and no task
// is left.
func (m *Machine) deactivate(now int64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.err != nil {
		m.dropRewrite()
		return true
	}
	closed := now-m.lastUsed >= idleTicks && m.view.Load().data.Stored.File.CloseIfIdle()
	m.active = !closed || m.unflushed() || m.plan.sweep != unplanned || m.rewrite != nil || m.hasMuchGarbage()
	return !m.active
}
