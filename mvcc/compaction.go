package mvcc

import (
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/sys/crashpoint"
	"flotilla/mvcc/internal/tree"
)

// compact carries out etcd's Compact on d, a working copy of the keyspace's state. It makes the
// history before revision unreadable, and subtracts that history from the keyspace's size. It
// removes nothing from the file.
//
// The sweep does that later, in the background and on each replica separately. The file is an
// ordered map with these tables:
//   - The records. Each change of a key is stored as a record, under its position: its revision and
//     a number within that revision. A record points to the key's previous record.
//   - The table of latest versions, which leads from a key to its newest record.
//   - The history table, which leads from a key to its earlier records.
//
// The sweep walks through the records up to the compact revision, its goal. For each record it
// removes the key's previous record, which the change has made obsolete, together with that
// record's entry in the history table. It also removes the records of deletions. It works in
// slices, each of which is one commit of the file.
func (d *draft) compact(revision int64) error {
	if revision == d.Compacted {
		return mvccwire.ErrCompacted
	}
	if err := d.checkRevision(revision); err != nil {
		return err
	}
	// Work out how many bytes the compaction frees. d.obsolete is a running total of the bytes that
	// changes have made obsolete. d.reclaimed must become that total as of revision. Each record
	// stores the total from just before its own change, so the first record after revision has the
	// right value. If there is no such record, the present total is right.
	d.Compacted, d.reclaimed = revision, d.obsolete
	d.eachRecord(position{revision + 1, 0}, d.Revision, func(r record) bool {
		d.reclaimed = r.obsolete
		return false
	})
	return nil
}

// sweep records how far compacted history has been removed from the file. It differs between
// replicas, and affects no response.
type sweep struct {
	// goal is the compact revision that the sweep works towards or has reached. The sweep has
	// removed nothing that a later revision needs.
	goal    int64
	next    position // the first record that the sweep has not dealt with
	running bool
	// removed is how much of the running total of obsolete bytes (see compact) the sweep has
	// removed from the file. It is not stored. After a restart it is set as if the sweep had
	// finished, and the next slice corrects it.
	removed int64
}

// reached reports whether the sweep has removed all that a compaction at revision makes obsolete.
func (s sweep) reached(revision int64) bool { return !s.running && s.goal >= revision }

// addSweepWork is called when written bytes have been added to the file. If a sweep is running, it
// must then do twice as many bytes of extra work (see advanceSweep), so that it outpaces
// any writer.
func (m *Machine) addSweepWork(written int64) {
	if m.view.Load().sweep.running {
		m.plan.sweepBacklog += 2 * written
	}
}

// sweepShare is the usual work of one slice of the sweep, as a multiple of Options.FlushBytes. The
// keys of a slice are scattered over the history table, so even a small slice rewrites most of that
// table's leaves in the file's B+tree. Fewer and larger slices therefore write less in total. For
// that reason a slice may also do all the work that is overdue, which the tick must do anyway.
const sweepShare = 4

// advanceSweep runs the slices of the sweep that are due at this tick.
//
// The sweep is paced at Options.FlushBytes of work per tick. m.plan.sweepBacklog is the work that
// is due. Each call adds FlushBytes to it, and runs slices while it is positive. For example, a
// slice of 3*FlushBytes leaves it at -2*FlushBytes, so the next two calls run no slice.
func (m *Machine) advanceSweep() error {
	defer m.busyWith(choreSweep)()
	p, perTick := &m.plan, m.store.options.FlushBytes
	p.sweepBacklog += perTick
	for p.sweepBacklog > 0 {
		work, err := m.sweepSlice(p.sweepGoal)
		if err != nil {
			p.sweepBacklog -= perTick // undo the addition, since the next call repeats it
			return err
		}
		// Even a small slice uses up a whole tick's allowance.
		p.sweepBacklog -= max(work, perTick)
		crashpoint.Here(crashpoint.SweepCommitted)
		if !m.view.Load().sweep.running {
			// The sweep has finished, so take it off the plan.
			p.sweep, p.sweepBacklog = unplanned, 0
		}
	}
	return nil
}

// sweepSlice removes from the file some of the entries that a compaction at goal has made obsolete.
// It returns its work: the bytes of the records that it has scanned, and of the removals that it
// has gathered.
//
// The compaction must have been flushed. The caller holds m.fileMu.
func (m *Machine) sweepSlice(goal int64) (work int64, err error) {
	err = m.withFile(func(d *draft) error {
		// Read only the file, and bypass the cache (Once). The changes that are not flushed yet can
		// be ignored. The only removed entries that they can refer to are records of deletions, and
		// readers tolerate it if such a record is missing.
		d.data = tree.Reader{Stored: d.data.Stored, Once: true}
		// removed collects the deletions that this slice commits to the file.
		var removed tree.Layer

		// after is the sweep's state after this slice. It is set as if the slice reached the goal,
		// and is corrected below if the slice ends earlier. The records of deletions at the
		// revision goal itself stay in the file, because a watch may still begin there. So the next
		// sweep must begin at that revision.
		after := sweep{goal: goal, next: position{goal, 0}, removed: d.sweep.removed}
		maxBytes := m.store.options.FlushBytes
		maxWork := max(sweepShare*maxBytes, m.plan.sweepBacklog)
		d.eachRecord(d.sweep.next, goal, func(r record) bool {
			// End the slice if its removals take too much memory, or it has done enough work.
			if removed.Bytes >= maxBytes || work+removed.Bytes >= maxWork {
				after.next, after.running = r.position, true
				return false
			}

			work += int64(len(r.pair)) + recordOverhead
			after.removed = r.obsolete
			d.removeObsolete(&removed, r, goal)
			if d.data.Stored.IsLarge() {
				// The commit reads the leaf of each record that it removes, while flushes wait.
				d.prefetchRecord(r.previous)
			}
			return true
		})
		work += removed.Bytes
		if d.data.Err != nil {
			return nil // withFile finds the failed read in d.data.Err, and reports it
		}

		// m.stored describes the state in the file. A sweep that has caught up with that state's
		// compact revision has removed all the bytes that compactions have freed (reclaimed).
		if !after.running && goal == m.stored.Compacted {
			after.removed = m.stored.reclaimed
		}
		crashpoint.Here(crashpoint.SweepPlanned)
		return m.commit(d.data.Stored, removed, m.stored, after)
	})
	return work, err
}

// removeObsolete adds to removed the deletions of the entries that the change r has made obsolete,
// given a compaction at goal.
func (d *draft) removeObsolete(removed *tree.Layer, r record, goal int64) {
	remove := func(key []byte) {
		d.key = key // keep the scratch buffer, which may have grown
		removed.Set(key, nil)
	}
	key := r.decode().Key

	// This change has made the key's previous version obsolete.
	if r.previous.revision != 0 {
		remove(recordKey(d.key[:0], r.previous))
		remove(historyKey(d.key[:0], key, r.previous))
	}

	// The record of a deletion is obsolete itself. If the key has not changed since, its
	// entry in the table of latest versions goes too.
	if r.deleted && r.revision < goal {
		remove(recordKey(d.key[:0], r.position))
		if d.latest(key).position == r.position {
			remove(latestKey(d.key[:0], key))
		}
	}
}
