package mvcc

// This file bounds the changes that a machine holds in memory, which are called dirty.
//
// Changes stay dirty until a flush has written them to the keyspace's file. Normally Store.Tick,
// which runs periodically, makes the flushes, along with two other maintenance tasks: the sweep
// removes compacted history, and the rewrite copies a file that is mostly garbage. A flush waits
// until those two have done the work that the previous flush has caused. In a large keyspace such a
// round takes seconds, and changes pile up meanwhile.
//
// There are three remedies. startMaintenance begins a flush without waiting for Tick. Machine.Pace
// (pace.go) slows the writes down. If the machine still runs out of room, Apply waits for a flush
// (catchUp).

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

	// The node's limit is MaxDirtyBytes for all keyspaces together. Even beyond it, a keyspace may
	// hold enough for a small flush (FlushBytes/smallFlushPart). That exception ends when the node
	// holds twice MaxDirtyBytes.
	nodeRoom := max(o.MaxDirtyBytes-nodeBytes, o.FlushBytes/smallFlushPart-ownBytes)
	return min(limit-ownBytes, nodeRoom, 2*o.MaxDirtyBytes-nodeBytes)
}

// behind reports whether the machine's flush is long overdue, as happens when Tick is busy with
// other keyspaces. That is so if its dirty bytes exceed the planned flush by FlushBytes. It is also
// so if the node is within an eighth of its limit, and the machine has enough for a small flush.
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
	// Maintenance is scheduled in ticks, and the time 0 means that a task is not scheduled. So now
	// must be at least 1.
	now, isDue := max(m.store.ticks.Load(), 1), false

	// Start nothing if the disk is low on space, because parallel tasks would each count on the
	// same free space. Otherwise schedule an urgent flush (true), which is due immediately.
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

// catchUp flushes on behalf of a writer that Tick does not keep up with. It also does the other
// maintenance tasks that are due. Tick skips a machine that is writing its file, so they might
// otherwise never run. The caller holds m.fileMu.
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
