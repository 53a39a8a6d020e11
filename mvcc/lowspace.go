package mvcc

// A sweep (the garbage collection of compacted history) only appends to the file, and the rewrite
// after it needs space for a copy. On a disk that is nearly full, the sweep could use up that
// space, so that a compaction would fill the disk permanently. On such a disk the rewrite takes the
// place of the sweep, and leaves the compacted history out as it copies. That needs space only for
// the data that stays.

// When disk space is low, a file is worth copying once its garbage exceeds 1/lowSpaceGarbageShare
// of its content.
const lowSpaceGarbageShare = 4

// Squeeze sets the low-space mode: it says whether the disk is so full that growth is refused.
// While it is, files are rewritten for less garbage, so that deleting a part of a keyspace frees
// space too.
func (s *Store) Squeeze(lowSpace bool) {
	// When the mode turns on, wake all machines, so that Tick looks at their garbage again.
	if s.lowSpace.Swap(lowSpace) || !lowSpace {
		return
	}
	for _, g := range s.Groups() {
		if m := s.Lookup(g); m != nil {
			m.mu.Lock()
			m.touchLocked()
			m.mu.Unlock()
		}
	}
}

// shortfall records a failed rewrite: a copy without the history before the revision goal needs at
// least bytes of space.
type shortfall struct{ goal, bytes int64 }

// sweepByCopy decides whether a rewrite should take the place of the sweep that is due. It returns
// the compact revision for that rewrite, or 0 for an ordinary sweep. The caller holds m.fileMu.
func (m *Machine) sweepByCopy(now int64) (goal int64) {
	plan, v := &m.plan, m.view.Load()
	// The sweep must be due, its compaction must be flushed, and the pause after a failed rewrite
	// must be over.
	if !due(plan.sweep, now) || m.stored.Compacted < plan.sweepGoal || now < plan.retryRewrite {
		return 0
	}

	// Estimate the size of the copy from the share of the records that the compaction keeps.
	live := v.data.Stored.Live
	recordsKept := m.stored.written - m.stored.reclaimed
	recordsInFile := max(m.stored.written-v.sweep.removed, 1)
	keptBytes := int64(float64(live) * float64(recordsKept) / float64(recordsInFile))

	// An ordinary sweep will do if a copy would free little, or if the disk has space for both a
	// slice of the sweep, which writes at most the whole content again, and the copy after it.
	if m.fileBytes()-keptBytes <= keptBytes/lowSpaceGarbageShare || m.store.checkFreeSpace(2*live) == nil {
		return 0
	}

	goal = plan.sweepGoal

	// A copy at this goal has run out of space already, so only a later compaction can help.
	if goal <= plan.shortfall.goal {
		goal = m.stored.Compacted
	}
	if goal == plan.shortfall.goal {
		keptBytes = max(keptBytes, plan.shortfall.bytes)
	}
	if m.store.checkFreeSpace(keptBytes) != nil {
		return 0
	}
	return goal
}

// rewriteSweeps reports whether a rewrite does the work of the sweep, or is about to.
func (m *Machine) rewriteSweeps(now int64) bool {
	return m.rewrite != nil && m.rewrite.goal != 0 || m.sweepByCopy(now) != 0
}

func (m *Machine) fileBytes() int64 {
	stored := m.view.Load().data.Stored
	return stored.Live + stored.Garbage()
}

// survivesSweep reports whether an entry of the file stays after a compaction at goal.
func (d *draft) survivesSweep(key, value []byte, goal int64) bool {
	switch key[0] {
	case tableRecords:
		return d.survives(readRecord(key, value), goal)
	case tableKeys:
		v := readVersion(value)
		return v.exists() || v.revision >= goal
	case tableHistory: // its key may be a hash, so only the record shows which key it belongs to
		v := readVersion(value)
		if v.revision > goal {
			return true
		}
		stored := d.peek(recordKey(d.key[:0], v.position))
		return stored != nil && d.survives(readRecord(d.key, stored), goal)
	}
	return true
}
