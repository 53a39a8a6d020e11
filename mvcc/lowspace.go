package mvcc

// After a compaction, disk space is normally freed in two steps. The sweep removes the compacted
// history from the file's tree. The file is append-only, so the sweep makes it larger. The rewrite
// then copies the live content to a new file, and needs space for that copy.
//
// On a disk that is nearly full, the sweep could use up the space that the rewrite needs, so that a
// compaction would fill the disk permanently. On such a disk the rewrite takes the place of the
// sweep, and leaves the compacted history out as it copies. That needs space only for the data
// that stays.
//
// In this file, a goal is the compact revision up to which history is removed. Time, as in the
// argument now, is counted in ticks, which are the calls of Store.Tick. m.plan has the ticks at
// which the maintenance tasks are due, and m.stored describes the state in the file.

// When disk space is low, a file is worth copying once its garbage exceeds 1/lowSpaceGarbageShare
// of its content.
const lowSpaceGarbageShare = 4

// Squeeze switches the low-space mode on or off. lowSpace says that the disk is so full that
// keyspaces may not grow. In this mode a smaller share of garbage is enough to rewrite a file, so
// that deleting a part of a keyspace frees space too.
func (s *Store) Squeeze(lowSpace bool) {
	// When the mode changes from off to on, wake all machines (touchLocked), so that Tick looks at
	// their garbage again.
	wasLow := s.lowSpace.Swap(lowSpace)
	if wasLow || !lowSpace {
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

// shortfall records a rewrite that has run out of disk space. It says that a copy without the
// history before the revision goal needs at least the given number of bytes.
type shortfall struct{ goal, bytes int64 }

// sweepByCopy decides whether a rewrite should take the place of the sweep that is due. It returns
// the compact revision for that rewrite, or 0 for an ordinary sweep. The caller holds m.fileMu.
func (m *Machine) sweepByCopy(now int64) (goal int64) {
	plan, v := &m.plan, m.view.Load()
	// The sweep must be due, the compaction that it sweeps must be in the file, and the pause after
	// a failed rewrite must be over.
	if !due(plan.sweep, now) || m.stored.Compacted < plan.sweepGoal || now < plan.retryRewrite {
		return 0
	}

	live := v.data.Stored.Live
	keptBytes := m.estimateCopyBytes(v)

	// An ordinary sweep is enough if a copy would free little. It is also enough if the disk has
	// space for twice the live content. One step of the sweep writes all of the content again at
	// worst, and the copy after it needs the same space once more.
	freesLittle := m.fileBytes()-keptBytes <= keptBytes/lowSpaceGarbageShare
	if freesLittle || m.store.checkFreeSpace(2*live) == nil {
		return 0
	}

	goal = plan.sweepGoal

	// If a copy at this goal has run out of space already, aim at the latest compaction in the file
	// instead, which may leave out more.
	if goal <= plan.shortfall.goal {
		goal = m.stored.Compacted
	}
	// If the goal is still the one that failed, the copy needs at least the space that the failure
	// has shown, even if the estimate is lower.
	if goal == plan.shortfall.goal {
		keptBytes = max(keptBytes, plan.shortfall.bytes)
	}
	if m.store.checkFreeSpace(keptBytes) != nil {
		return 0
	}
	return goal
}

// estimateCopyBytes estimates the size of a copy of the file without its compacted history. For
// example, if the file has 100 MB of live content, and the compactions keep 30 % of its records,
// the copy has 30 MB.
func (m *Machine) estimateCopyBytes(v *view) int64 {
	// All counts are bytes of records: written has all that were ever written, reclaimed those that
	// compactions have made removable, and removed those that sweeps have removed so far.
	recordsKept := m.stored.written - m.stored.reclaimed
	recordsInFile := max(m.stored.written-v.sweep.removed, 1)
	return int64(float64(v.data.Stored.Live) * float64(recordsKept) / float64(recordsInFile))
}

// rewriteSweeps reports whether a rewrite that takes the place of the sweep is running, or is about
// to start. An ordinary rewrite has the goal 0.
func (m *Machine) rewriteSweeps(now int64) bool {
	return (m.rewrite != nil && m.rewrite.goal != 0) || m.sweepByCopy(now) != 0
}

// fileBytes returns the size of the machine's file, including its garbage.
func (m *Machine) fileBytes() int64 { return m.view.Load().data.Stored.FileBytes() }

// survivesSweep reports whether an entry of the file's tree stays after a compaction at goal. The
// first byte of the entry's key names its table. Only three tables have history: that of the
// records, which hold the values, and the two that index them by the client's key.
func (d *draft) survivesSweep(key, value []byte, goal int64) bool {
	switch key[0] {
	case tableRecords:
		return d.survives(readRecord(key, value), goal)
	case tableKeys:
		v := readVersion(value)
		// This is the latest version of a key. It goes only if it is a deletion before goal.
		return v.exists() || v.revision >= goal
	case tableHistory:
		v := readVersion(value)
		// This is a replaced version of a key, which stays if its record does. Look the record up,
		// because the entry may have only a hash of the client's key.
		if v.revision > goal {
			return true
		}
		stored := d.peek(recordKey(d.key[:0], v.position))
		return stored != nil && d.survives(readRecord(d.key, stored), goal)
	}
	return true
}
