package mvcc

// Changes stay in memory until a flush has ended, and a flush waits for the sweep and the rewrite
// to do their share of the last one. In a large keyspace such a round takes seconds. This file
// bounds the changes that may pile up meanwhile. Machine.Pace (pace.go) slows the writes down so
// that they do not reach that bound.

// overfullShare is how many times Options.FlushBytes a machine with flushes of that size may hold
// before Apply waits for the disk.
const overfullShare = 4

// room returns how many more bytes of changes the machine may hold. Larger flushes (flushsize.go)
// take longer, and so get more room on top. A keyspace with few changes is exempt from the node's
// limit until the node has twice as much.
func (m *Machine) room() int64 {
	o, own, all := &m.store.options, m.view.Load().dirty(), m.store.dirty.Load()
	gathered := m.flushBytes()
	limit := gathered + o.FlushBytes + max((overfullShare-2)*o.FlushBytes, gathered*2/3)
	return min(limit-own, max(o.MaxDirtyBytes-all, o.FlushBytes/smallFlushPart-own), 2*o.MaxDirtyBytes-all)
}

// behind reports whether a flush should have begun long ago, as when Tick is busy with other
// keyspaces.
func (m *Machine) behind() bool {
	o, own := &m.store.options, m.view.Load().dirty()
	return own >= m.flushBytes()+o.FlushBytes ||
		own >= o.FlushBytes/smallFlushPart && m.store.dirty.Load() > o.MaxDirtyBytes-o.MaxDirtyBytes/8
}

// startMaintenance does in a goroutine what Tick would do for an urgent machine, and reports
// whether anybody works on the file now. Machine.stop waits for that goroutine, because it holds
// m.fileMu.
func (m *Machine) startMaintenance() bool {
	if !m.fileMu.TryLock() {
		return true
	}
	now, isDue := max(m.store.ticks.Load(), 1), false
	// as in Tick, parallel maintenance would count on the same free space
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
