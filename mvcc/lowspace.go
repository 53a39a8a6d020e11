package mvcc

// A sweep (the garbage collection of compacted history) only appends, and the rewrite after it
// needs space for a copy. On a disk that is nearly full, the sweep could use up that space, so that
// a compaction would fill the disk for good. There the rewrite takes the place of the sweep, and
// leaves the compacted history out as it copies. That needs space only for what stays.

// lowSpaceGarbageShare is the fraction of a file's content that is worth a copy when disk space
// is low.
const lowSpaceGarbageShare = 4

// Squeeze sets the low-space mode: it says whether the disk is so full that growth is refused.
// While it is, files are rewritten for less garbage, so that deleting a part of a keyspace frees
// space too.
func (s *Store) Squeeze(lowSpace bool) {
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

// shortfall records that a copy without the history before goal has turned out to need more space
// than bytes.
type shortfall struct{ goal, bytes int64 }

// sweepByCopy returns the compact revision that a rewrite should now sweep up to, or 0. The caller
// holds m.fileMu.
func (m *Machine) sweepByCopy(now int64) (goal int64) {
	p, v := &m.plan, m.view.Load()
	if !due(p.sweep, now) || m.stored.Compacted < p.sweepGoal || now < p.retryRewrite {
		return 0
	}

	live := v.data.Stored.Live
	keptBytes := int64(
		float64(live) * float64(
			m.stored.written-m.stored.reclaimed,
		) / float64(max(m.stored.written-v.sweep.removed, 1)),
	)
	// One slice of a sweep writes the content again at most.
	if m.fileBytes()-keptBytes <= keptBytes/lowSpaceGarbageShare || m.store.checkFreeSpace(2*live) == nil {
		return 0
	}

	goal = p.sweepGoal
	if goal <= p.shortfall.goal { // only a later compaction can help
		goal = m.stored.Compacted
	}
	if goal == p.shortfall.goal {
		keptBytes = max(keptBytes, p.shortfall.bytes)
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
