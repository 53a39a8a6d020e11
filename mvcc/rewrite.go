package mvcc

import (
	"bytes"

	"flotilla/internal/testutil/crashpoint"
	"flotilla/mvcc/internal/tree"
)

// rewrite copies the live part of a file into a new one, slice by slice. The file is append-only,
// so this is the only way to free the space of its garbage. Commits go on between the slices, to
// both files. All of it runs under m.fileMu.
type rewrite struct {
	copy tree.Version
	next []byte // the copy has all keys below this one
	// pendingBytes counts the bytes that were committed since the last slice. The next call copies
	// that many more, so that the rewrite outruns any writer.
	pendingBytes int64
	// If goal is not 0, the copy leaves out the history that a compaction at that revision has made
	// obsolete (lowspace.go).
	goal int64
}

// hasMuchGarbage reports whether the file is worth rewriting. Normally it must have more garbage
// than content. On a disk that is nearly full, a share of the content is enough (see Squeeze). In
// both cases, a fraction of FlushBytes is the least garbage that is worth a rewrite's three syncs.
func (m *Machine) hasMuchGarbage() bool {
	stored := m.view.Load().data.Stored
	if m.store.lowSpace.Load() &&
		stored.Garbage() > max(stored.Live/lowSpaceGarbageShare, m.store.options.FlushBytes/8) {
		return true
	}
	return stored.Garbage() > max(stored.Live, m.store.options.FlushBytes/32)
}

// rewriteSlice does one tick's share of the rewrite. It begins one if none is under way, and
// installs the copy once that is complete. After an error the rewrite is dropped.
func (m *Machine) rewriteSlice() error {
	defer m.busyWith(choreRewrite)()
	err := m.withFile(func(d *draft) error {
		// Read only the file, without the changes in memory, and bypass the cache.
		d.data = tree.Reader{Map: tree.Map{Stored: d.data.Stored}, Once: true}
		if m.rewrite == nil {
			// A copy that leaves out compacted history (goal is not 0) needs less space than the
			// content, and sweepByCopy has checked that it fits.
			goal := m.sweepByCopy(m.store.ticks.Load())
			if err := m.store.checkFreeSpace(d.data.Stored.Live); err != nil && goal == 0 {
				return err
			}
			empty, err := m.create()
			if err != nil {
				return err
			}
			m.rewrite = &rewrite{copy: empty, goal: goal}
		}

		// Copy one slice, and further ones for the bytes that were committed since the last call.
		r, sliceBytes := m.rewrite, m.store.options.FlushBytes
		for r.pendingBytes += sliceBytes; r.pendingBytes >= sliceBytes; r.pendingBytes -= sliceBytes {
			if err := r.advance(m.store, d); err != nil || d.data.Err != nil {
				return err
			}
			crashpoint.Here(crashpoint.RewriteCopied)
			if r.next == nil {
				return m.finishRewrite(d.sweep)
			}
		}
		return r.copy.SyncAndVerify() // one large sync at the end would delay the syncs of the log
	})
	// Remember that a copy at this goal needs more space than it had reached, so that the next
	// attempt does not fill the disk again.
	if r := m.rewrite; err != nil && r != nil && r.goal != 0 {
		m.plan.shortfall = shortfall{r.goal, r.copy.Live + 2*m.store.options.FlushBytes}
	}
	if err != nil {
		m.dropRewrite()
	}
	return err
}

// finishRewrite installs the copy of a file whose sweep has come as far as s.
func (m *Machine) finishRewrite(s sweep) error {
	defer m.dropRewrite()
	r := m.rewrite
	if r.goal != 0 {
		// The copy has done the sweep's work.
		s = sweep{goal: r.goal, next: position{r.goal, 0}, removed: m.stored.reclaimed}
	}
	err := m.install(r.copy, m.stored, s, func(v *view) { v.data.Stored, v.sweep = r.copy, s })
	if err == nil && r.goal != 0 {
		m.plan.sweep, m.plan.pendingBytes = 0, 0
	}
	return err
}

// advance copies one slice. After the last, r.next is nil.
func (r *rewrite) advance(s *Store, d *draft) (err error) {
	from := &d.data
	first := r.next
	left := s.options.FlushBytes
	if err := s.checkFreeSpace(min(left, max(0, from.Stored.Live-r.copy.Live))); err != nil {
		return err
	}

	r.next = nil
	r.copy, err = r.copy.Append(func(yield func(key, value []byte) bool) {
		// 0xff is above the first byte of every key.
		from.Scan(first, []byte{0xff}, func(key, value []byte) bool {
			if left <= 0 {
				r.next = bytes.Clone(key)
				return false
			}
			left -= int64(len(key) + len(value))
			if r.goal != 0 && !d.survivesSweep(key, value, r.goal) {
				return true
			}
			return yield(key, value)
		})
	})
	return err
}

// mirror repeats a commit's changes in the part of the file that the rewrite has copied already. If
// that fails, the rewrite is dropped, and begins again later.
func (m *Machine) mirror(changes []tree.Entry, size int64) {
	if r := m.rewrite; r != nil {
		var err error
		r.pendingBytes += size
		r.copy, err = r.copy.Merge(changes[:tree.Below(changes, r.next)])
		if err != nil {
			m.dropRewrite()
		}
	}
}

func (m *Machine) dropRewrite() {
	if m.rewrite != nil {
		m.discard(m.rewrite.copy.File)
		m.rewrite = nil
	}
}
