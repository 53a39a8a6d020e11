package mvcc

import (
	"bytes"

	"flotilla/internal/sys/crashpoint"
	"flotilla/mvcc/internal/tree"
)

// rewrite copies the live part of a keyspace's file into a new file. The file is append-only, so
// each commit leaves replaced data behind as garbage. A copy is the only way to free that space.
//
// The copy is made in key order, one slice of Options.FlushBytes at a time:
//   - Each maintenance tick calls rewriteSlice, which copies at least one slice.
//   - Commits to the old file go on between the slices. mirror repeats their changes in the copy,
//     for the keys that have been copied already. Later slices pick up the other changes.
//   - After the last slice, finishRewrite puts the copy in the place of the old file.
//
// Normally a separate task, the sweep, removes compacted history from the file, and the rewrite
// copies whatever the sweep has left. When disk space is low, the rewrite can do the sweep's work
// too, by leaving that history out of the copy (see goal).
//
// The old file is read through a draft, which is a private copy of the machine's current view of
// its state. In both, data.Stored is the tree in the file, and its Live is the number of bytes that
// are not garbage. m.plan is the schedule of the maintenance tasks.
//
// All of this runs under m.fileMu.
type rewrite struct {
	// copy is the tree in the new file, as far as it has been written.
	copy tree.Version
	next []byte // the first key of the next slice; the copy has all keys below it
	// pendingBytes is how much the next call of rewriteSlice copies beyond its one slice, because
	// of the commits since the last call (see rewriteLead).
	pendingBytes int64
	// goal is 0 for an ordinary rewrite. For one that does the sweep's work, it is the compact
	// revision: the copy leaves out the history that this compaction has made obsolete
	// (lowspace.go).
	goal int64
}

// rewriteLead is how many bytes a rewrite copies for each byte that a commit adds to the old file.
// So that file grows by at most a third of its content until it is replaced. The size of the
// changes would be no guide: scattered ones make the file grow by several times as much.
const rewriteLead = 3

// sweeps reports whether the rewrite also does the sweep's work.
func (r *rewrite) sweeps() bool { return r.goal != 0 }

// hasMuchGarbage reports whether the file is worth rewriting. Normally it must have more garbage
// than live data. On a disk that is nearly full (Squeeze sets lowSpace), a quarter of the live data
// is enough. In both cases the garbage must also exceed a fraction of FlushBytes, because a rewrite
// costs three syncs however little it frees.
func (m *Machine) hasMuchGarbage() bool {
	stored := m.view.Load().data.Stored
	if m.store.lowSpace.Load() &&
		stored.Garbage() > max(stored.Live/lowSpaceGarbageShare, m.store.options.FlushBytes/8) {
		return true
	}
	return stored.Garbage() > max(stored.Live, m.store.options.FlushBytes/32)
}

// rewriteSlice does one tick's share of the rewrite. It begins a rewrite if none is under way, and
// replaces the old file once the copy is complete. After an error the rewrite is dropped.
func (m *Machine) rewriteSlice() error {
	defer m.busyWith(choreRewrite)()
	err := m.withFile(m.copySlices)
	// If a rewrite that does the sweep's work has failed, record the least space that another
	// attempt at the same goal needs: the size that the copy had reached, and a margin of two
	// slices. That keeps the next attempt from filling the disk again.
	if r := m.rewrite; err != nil && r != nil && r.sweeps() {
		m.plan.shortfall = shortfall{r.goal, r.copy.Live + 2*m.store.options.FlushBytes}
	}
	if err != nil {
		m.dropRewrite()
	}
	return err
}

// copySlices copies one slice of the old file, which it reads through d. It copies further ones if
// the old file has grown since the last call (see rewriteLead).
func (m *Machine) copySlices(d *draft) error {
	// Read only the file, without the changes in memory. Once makes the reads bypass the cache.
	d.data = tree.Reader{Stored: d.data.Stored, Once: true}
	if m.rewrite == nil {
		if err := m.beginRewrite(d.data.Stored.Live); err != nil {
			return err
		}
	}

	r, sliceBytes := m.rewrite, m.store.options.FlushBytes
	r.pendingBytes += sliceBytes
	for r.pendingBytes >= sliceBytes {
		if err := r.advance(m.store, d); err != nil || d.data.Err != nil {
			return err
		}
		crashpoint.Here(crashpoint.RewriteCopied)
		if r.next == nil {
			return m.finishRewrite(d.sweep)
		}
		r.pendingBytes -= sliceBytes
	}
	return r.copy.SyncAndVerify() // one large sync at the end would delay the syncs of the log
}

// beginRewrite creates the new file for a copy of liveBytes, and sets m.rewrite.
func (m *Machine) beginRewrite(liveBytes int64) error {
	r := &rewrite{goal: m.sweepByCopy(m.store.ticks.Load())}
	// Only an ordinary rewrite needs space for all of the content. A copy that does the sweep's
	// work is smaller, and sweepByCopy has checked that it fits.
	if err := m.store.checkFreeSpace(liveBytes); err != nil && !r.sweeps() {
		return err
	}
	empty, err := m.create()
	if err != nil {
		return err
	}
	r.copy = empty
	m.rewrite = r
	return nil
}

// finishRewrite replaces the old file with the complete copy. s is the progress of the sweep in the
// old file, which an ordinary copy inherits.
func (m *Machine) finishRewrite(s sweep) error {
	defer m.dropRewrite()
	r := m.rewrite
	if r.sweeps() {
		// The copy has done the sweep's work, so record a sweep that has finished at the goal.
		// m.stored is the summary of the state in the old file, and has the count of bytes that
		// compactions have freed.
		s = sweep{goal: r.goal, next: position{r.goal, 0}, removed: m.stored.reclaimed}
	}
	err := m.install(r.copy, m.stored, s, func(v *view) { v.data.Stored, v.sweep = r.copy, s })
	// Cancel the planned sweep, which has nothing left to remove.
	if err == nil && r.sweeps() {
		m.plan.sweep, m.plan.sweepBacklog = unplanned, 0
	}
	return err
}

// advance copies one slice from the old file, which it reads through d. After the last slice,
// r.next is nil.
func (r *rewrite) advance(s *Store, d *draft) (err error) {
	from := &d.data
	first := r.next
	left := s.options.FlushBytes
	// The disk needs space for a whole slice, or for the rest of the content if that is less.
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
			if r.sweeps() && !d.survivesSweep(key, value, r.goal) {
				return true
			}
			return yield(key, value)
		})
	})
	return err
}

// mirror repeats a commit's changes in the part of the file that the rewrite has copied already. If
// that fails, the rewrite is dropped, and begins again later. The commit has made the old file
// larger by growth.
func (m *Machine) mirror(changes []tree.Entry, growth int64) {
	if r := m.rewrite; r != nil {
		var err error
		r.pendingBytes += rewriteLead * growth
		r.copy, err = r.copy.Merge(changes[:tree.Below(changes, r.next)])
		if err != nil {
			m.dropRewrite()
		}
	}
}

// dropRewrite ends the rewrite that is under way, if any, and releases its file.
func (m *Machine) dropRewrite() {
	if m.rewrite != nil {
		m.discard(m.rewrite.copy.File)
		m.rewrite = nil
	}
}
