package mvcc

// Changes stay in memory until a flush has written them. A flush in turn waits until the sweep
// (which removes compacted history) and the rewrite (which copies a file that is mostly garbage)
// have done the work that the last flush has caused. In a large keyspace such a round takes
// seconds. This file bounds the changes that may pile up meanwhile. Machine.Pace (pace.go) slows
// the writes down so that they do not reach that bound.

// overfullShare bounds a machine's changes in memory, as a multiple of Options.FlushBytes. Beyond
// it, Apply waits for the disk. A machine that makes larger flushes gets more; see room.
const overfullShare = 4

// room returns how many more bytes of changes the machine may hold before Apply must wait for
// a flush.
func (m *Machine) room() int64 {
	o := &m.store.options
	ownBytes := m.view.Load().dirty()
	nodeBytes := m.store.dirty.Load()

	// The machine's own limit is the planned size of a flush, plus headroom for the changes that
	// arrive while it is written. With flushes of the smallest size, that makes overfullShare times
	// FlushBytes. Larger flushes (flushsize.go) take longer, so their headroom grows with
	// their size.
	plannedFlush := m.flushBytes()
	limit := plannedFlush + o.FlushBytes + max((overfullShare-2)*o.FlushBytes, plannedFlush*2/3)

	// The node's limit is MaxDirtyBytes for all keyspaces together. A keyspace may fill a small
	// flush regardless, until the node holds twice MaxDirtyBytes.
	nodeRoom := max(o.MaxDirtyBytes-nodeBytes, o.FlushBytes/smallFlushPart-ownBytes)
	return min(limit-ownBytes, nodeRoom, 2*o.MaxDirtyBytes-nodeBytes)
}

// behind reports whether the machine's flush is long overdue, as happens when Tick is busy with
// other keyspaces.
func (m *Machine) behind() bool {
	o, own := &m.store.options, m.view.Load().dirty()
	if own >= m.flushBytes()+o.FlushBytes {
		return true
	}
	nodeNearlyFull := m.store.dirty.Load() > o.MaxDirtyBytes-o.MaxDirtyBytes/8
	return nodeNearlyFull && own >= o.FlushBytes/smallFlushPart
}

// startMaintenance starts a goroutine that does what Tick would do for a machine that urgently
// needs a flush. It reports whether that goroutine or another is working on the file. The goroutine
// holds m.fileMu, so Machine.stop waits for it.
func (m *Machine) startMaintenance() bool {
	if !m.fileMu.TryLock() {
		return true
	}
	// Time is counted in ticks. It must not be 0, which in a plan means that a task is not
	// scheduled.
	now, isDue := max(m.store.ticks.Load(), 1), false

	// Start nothing on a full disk. As in Tick, parallel tasks would each count on the same
	// free space.
	if !m.store.lowSpace.Load() {
		m.runGuarded(func() { isDue = m.failure() == nil && m.schedule(now, true) })
	}
	if !isDue {
		m.fileMu.Unlock()
		return false
	}

	go func() {
		defer m.fileMu.Unlock()
		m.runGuarded(func() { m.doMaintenance(now) })
	}()
	return true
}

// flushBacklog is catchUp for a caller that does not hold m.fileMu.
func (m *Machine) flushBacklog() error {
	m.fileMu.Lock()
	defer m.fileMu.Unlock()
	return m.catchUp()
}

// catchUp flushes for a writer that Tick does not keep up with. It does the other maintenance tasks
// too, because Tick skips a machine that is writing its file. The caller holds m.fileMu.
func (m *Machine) catchUp() error {
	if err := m.flush(); err != nil {
		return err
	}
	if now := m.store.ticks.Load(); m.schedule(now, false) {
		return m.guardPanic(maintenanceTask, func() error {
			m.doMaintenance(now)
			return nil
		})
	}
	return nil
}
