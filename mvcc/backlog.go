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

// overfullShare is the factor by which a machine's dirty bytes may exceed Options.FlushBytes, the
// smallest planned size of a flush. Beyond that, Apply waits for the disk. A machine that makes
// larger flushes may hold more; see room.
const overfullShare = 4

// room returns how many more bytes of changes the machine may hold before Apply must wait for
// a flush.
func (m *Machine) room() int64 {
	o := &m.store.options
	ownBytes := m.view.Load().dirty()
	nodeBytes := m.store.dirty.Load()

	// The machine's own limit is the planned size of a flush, plus headroom for the changes that
	// arrive while it is written. Larger flushes (flushsize.go) take longer, so their headroom
	// grows with their size. For example, let FlushBytes be 10. A planned flush of 10 then gives a
	// limit of 10+10+20 = 40, which is overfullShare times FlushBytes. A planned flush of 60 gives
	// 60+10+40 = 110.
	plannedFlush := m.flushBytes()
	limit := plannedFlush + o.FlushBytes + max((overfullShare-2)*o.FlushBytes, plannedFlush*2/3)

	// The node's limit is MaxDirtyBytes for all keyspaces together. Even if the node is beyond it,
	// each keyspace may hold enough for a small flush, which is an eighth of FlushBytes
	// (smallFlushPart). That exception ends when the node holds twice MaxDirtyBytes.
	nodeRoom := max(o.MaxDirtyBytes-nodeBytes, o.FlushBytes/smallFlushPart-ownBytes)
	return min(limit-ownBytes, nodeRoom, 2*o.MaxDirtyBytes-nodeBytes)
}

// flushOverdue reports whether the machine's flush is long overdue, as happens when Tick is busy
// with other keyspaces. There are two cases:
//   - The machine's dirty bytes exceed the planned flush by FlushBytes.
//   - The node has used seven eighths of its limit, and the machine has enough for a small flush.
func (m *Machine) flushOverdue() bool {
	o, own := &m.store.options, m.view.Load().dirty()
	if own >= m.flushBytes()+o.FlushBytes {
		return true
	}
	nodeNearlyFull := m.store.dirty.Load() > o.MaxDirtyBytes-o.MaxDirtyBytes/8
	return nodeNearlyFull && own >= o.FlushBytes/smallFlushPart
}

// startMaintenance starts a goroutine that does what Tick would do for a machine that urgently
// needs a flush. It reports whether that goroutine or another is working on the file. Whoever
// writes the file holds m.fileMu. The new goroutine does too, so Machine.stop waits for it.
func (m *Machine) startMaintenance() bool {
	if !m.fileMu.TryLock() {
		return true
	}
	// Time is counted in calls of Tick here. The time 0 marks a task that is not scheduled, so the
	// variable now must be at least 1.
	now, isDue := max(m.store.ticks.Load(), 1), false

	// Start nothing if the disk is low on space, because parallel tasks would each count on the
	// same free space. Otherwise schedule a flush. The argument true makes it urgent, and so due
	// immediately. runGuarded stops the machine if the function panics.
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

// catchUp flushes the machine for a writer that produces changes faster than Tick flushes them. It
// also does the sweep and the rewrite if they are due. Tick skips a machine that is writing its
// file, so under constant writes they might otherwise never run. The caller holds m.fileMu.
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
