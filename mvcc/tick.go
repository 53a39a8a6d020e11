package mvcc

import (
	"slices"

	"golang.org/x/sync/errgroup"

	"flotilla/internal/replica/guard"
)

// TicksPerSecond is how often Store.Tick expects to be called.
const TicksPerSecond = 10

const (
	// a change is flushed after one to three times this, depending on its group
	flushTicks = 30 * TicksPerSecond
	idleTicks  = 5 * TicksPerSecond  // an unused file is closed after this
	graceTicks = 2 * TicksPerSecond  // compacted history stays this long, for Tail
	retryTicks = 5 * TicksPerSecond  // the backoff after a failure
	pruneTick  = 60 * TicksPerSecond // by then the node has made the machines of all its replicas

	// maxMaintainedPerTick bounds the machines that write in one Tick unless memory is short, so
	// that the log keeps its share of the disk.
	maxMaintainedPerTick = 16
	// Flushes take up to a twelfth of the processor time of puts, and wait for the disk besides. So
	// Tick gets a further goroutine for every helperProcessors, as far as the node has helperMemory
	// for each.
	helperProcessors = 4
	helperMemory     = 2 << 30
)

// maintenanceTask names the maintenance in the report of a panic.
const maintenanceTask = "the maintenance of the file"

// maintenancePlan has the ticks at which a machine's maintenance tasks are due, or 0.
type maintenancePlan struct {
	flush, sweep int64
	sweepGoal    int64 // of that sweep
	pendingBytes int64 // bytes that it has yet to pass; negative while it is ahead
	retry        int64 // after a failure, no maintenance task is tried before this tick
	retryRewrite int64 // likewise for a rewrite, which needs much more space than the rest
	largeNeeds   int64 // the space below which the last large batch is known not to fit
	shortfall    shortfall
}

// Tick does what is due: it flushes changes, removes compacted history, rewrites files with much
// garbage and closes idle ones. It waits for the disk. Idle keyspaces cost it nothing.
func (s *Store) Tick() {
	s.tickMu.Lock()
	defer s.tickMu.Unlock()
	now := s.ticks.Add(1)
	if now == pruneTick {
		s.prune()
	}

	s.mu.Lock()
	s.active, s.woken = append(s.active, s.woken...), nil
	s.mu.Unlock()
	var served []*Machine // they go to the end of the queue
	average := s.dirty.Load() / int64(max(len(s.active), 1))
	var helpers errgroup.Group
	helpers.SetLimit(s.helpers)
	s.active = slices.DeleteFunc(s.active, func(m *Machine) (leaves bool) {
		if !m.fileMu.TryLock() {
			return false
		}
		needsMaintenance := false
		survived := m.runGuarded(func() {
			dirty := m.view.Load().dirty()
			urgent := m.readyToFlush() || dirty >= average && s.dirty.Load() > s.options.MaxDirtyBytes/2
			needsMaintenance = m.schedule(now, urgent) &&
				(urgent || len(served) < maxMaintainedPerTick && !m.paused()) &&
				m.failure() == nil
			leaves = needsMaintenance || m.deactivate(now)
		})
		if !needsMaintenance {
			m.fileMu.Unlock()
			return leaves || !survived
		}

		served = append(served, m)
		maintain := func() error {
			defer m.fileMu.Unlock()
			m.runGuarded(func() { m.doMaintenance(now) })
			return nil
		}
		// on a full disk, parallel maintenance tasks would each count on the same free space
		if s.lowSpace.Load() || !helpers.TryGo(maintain) {
			_ = maintain()
		}
		return true
	})
	_ = helpers.Wait() // maintenance tasks return no error
	s.active = append(s.active, served...)
}

// runGuarded runs a part of Tick, and reports false if a panic in it has stopped the machine. The
// caller holds m.fileMu.
func (m *Machine) runGuarded(do func()) bool {
	if m.guardPanic(maintenanceTask, func() error {
		do()
		return nil
	}) == nil {
		return true
	}
	_ = m.guardPanic(maintenanceTask, func() error {
		m.dropRewrite()
		return nil
	})
	return false
}

// paused reports whether maintenance waits because the keyspace is suspended. It does not if the
// disk needs the space that it frees.
func (m *Machine) paused() bool {
	return m.store.options.Guard.Suspended(m.group) && !m.store.lowSpace.Load()
}

// schedule plans the maintenance tasks that have come up, and reports whether any is due.
func (m *Machine) schedule(now int64, urgent bool) bool {
	p, v := &m.plan, m.view.Load()
	if p.sweep == 0 && v.sweep.running {
		p.sweep, p.sweepGoal = now, v.sweep.goal
	} else if p.sweep == 0 && v.sweep.goal < v.Compacted {
		p.sweep, p.sweepGoal = now+graceTicks, v.Compacted
	}
	switch {
	case !m.unflushed():
	case urgent || m.needsOwner() || due(p.sweep, now) && m.stored.Compacted < p.sweepGoal:
		p.flush = now
	case p.flush == 0:
		const stride = 371 // spreads neighbouring groups evenly
		p.flush = now + flushTicks + int64(uint64(m.group)*stride%(2*flushTicks))
	}
	return now >= p.retry && (due(p.flush, now) || due(p.sweep, now) || m.rewriteDue(now))
}

func due(tick, now int64) bool { return tick != 0 && tick <= now }

// rewriteDue lets a sweep finish first, so that nothing is copied only to be removed. It stops
// waiting when there is much garbage.
func (m *Machine) rewriteDue(now int64) bool {
	stored := m.view.Load().data.Stored
	return m.rewrite != nil || now >= m.plan.retryRewrite &&
		(m.hasMuchGarbage() && (m.plan.sweep == 0 || stored.Garbage() > 2*stored.Live) || m.rewriteSweeps(now))
}

func (m *Machine) doMaintenance(now int64) {
	p := &m.plan
	var err error
	if due(p.flush, now) {
		err = m.flush()
		if guard.Aborted(err) {
			return
		}
	}
	if err == nil && due(p.sweep, now) && !m.rewriteSweeps(now) {
		err = m.advanceSweep()
	}
	if err != nil && p.retry == 0 {
		m.store.options.Logger.Warn("a keyspace's file cannot be written: its changes stay in memory and in the log",
			"group", m.group, "error", err)
	}

	p.retry = 0
	if err != nil {
		p.retry = now + retryTicks
	}
	if !m.rewriteDue(now) {
		return
	}

	err = m.rewriteSlice()
	if err != nil && p.retryRewrite == 0 {
		m.store.options.Logger.Warn("a keyspace's file cannot be made smaller", "group", m.group, "error", err)
	}

	p.retryRewrite = 0
	if err != nil {
		p.retryRewrite = now + retryTicks
	}
}

// touchLocked records a use, and has Tick visit the machine.
func (m *Machine) touchLocked() {
	s := m.store
	m.used = s.ticks.Load()
	if !m.active && m.err == nil {
		m.active = true
		s.mu.Lock()
		defer s.mu.Unlock()
		s.woken = append(s.woken, m)
	}
}

// deactivate closes an idle file, and reports whether Tick can stop visiting the machine.
func (m *Machine) deactivate(now int64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.err != nil {
		m.dropRewrite()
		return true
	}
	closed := now-m.used >= idleTicks && m.view.Load().data.Stored.File.CloseIfIdle()
	m.active = !closed || m.unflushed() || m.plan.sweep != 0 || m.rewrite != nil || m.hasMuchGarbage()
	return !m.active
}
