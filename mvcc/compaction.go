package mvcc

import (
	"flotilla/internal/testutil/crashpoint"
	"flotilla/mvcc/internal/tree"
	"flotilla/mvcc/mvccwire"
)

// compact carries out etcd's Compact. It hides the history before revision, and subtracts that
// history from the keyspace's size. It removes nothing from the file.
//
// The sweep does that later, in the background and on each replica separately. Each change of a key
// is stored as a record, in the order of the revisions, and points to the key's previous record.
// The sweep walks through the records up to the compact revision, its goal. For each record it
// removes the previous one, which that change has made obsolete, together with its entry in the
// history table. It also removes the records of deletions. It works in slices, each of which is one
// commit of the file.
func (d *draft) compact(revision int64) error {
	if revision == d.Compacted {
		return mvccwire.ErrCompacted
	}
	if err := d.checkRevision(revision); err != nil {
		return err
	}
	// Work out how many bytes the compaction frees. d.obsolete is a running total of the bytes of
	// replaced pairs and deletions, and d.reclaimed is that total as of the compact revision. Each
	// record stores the total from before its own change, so the first record after revision has
	// the total that is needed. If there is no such record, the present total applies.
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
	// goal is the compact revision that the sweep works towards or has reached. The history after
	// it is complete.
	goal    int64
	next    position // the first record that the sweep has not dealt with
	running bool
	// removed is how many bytes of obsolete records (head.obsolete) have left the file. It is not
	// stored. After a restart it is set as if the sweep had finished, and the next slice
	// corrects it.
	removed int64
}

func (s sweep) reached(revision int64) bool { return !s.running && s.goal >= revision }

// addSweepWork adds twice the bytes that were just written to the work that a running sweep owes,
// so that the sweep outruns any writer.
func (m *Machine) addSweepWork(written int64) {
	if m.view.Load().sweep.running {
		m.plan.pendingBytes += 2 * written
	}
}

// sweepShare bounds the work of one slice of the sweep, as a multiple of Options.FlushBytes. The
// keys of a slice are scattered over the history table, so even a small slice writes most of that
// table's leaves again. Fewer and larger slices therefore write less in total.
const sweepShare = 4

// advanceSweep does one tick's share of the planned sweep. plan.pendingBytes is the work that the
// sweep owes. Each call adds Options.FlushBytes to it, and runs slices until nothing is owed. A
// large slice makes pendingBytes negative, and later calls then run no slice until it is
// positive again.
func (m *Machine) advanceSweep() error {
	defer m.busyWith(choreSweep)()
	p, perTick := &m.plan, m.store.options.FlushBytes
	for p.pendingBytes += perTick; p.pendingBytes > 0; {
		work, err := m.sweepSlice(p.sweepGoal)
		if err != nil {
			p.pendingBytes -= perTick // undo the addition, since the next call repeats it
			return err
		}
		p.pendingBytes -= max(work, perTick)
		crashpoint.Here(crashpoint.SweepCommitted)
		if !m.view.Load().sweep.running {
			// The sweep has finished, so take it off the plan.
			p.sweep, p.pendingBytes = 0, 0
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
		// Read only the file, and bypass the cache. The changes that are still in memory can be
		// ignored. Of the entries that this slice removes, they can refer only to deletions, and
		// readers tolerate a deletion that is missing.
		d.data = tree.Reader{Map: tree.Map{Stored: d.data.Stored}, Once: true}
		var removed tree.Layer
		remove := func(key []byte) {
			// Keep the scratch buffer, which may have grown.
			d.key = key
			removed.Set(key, nil)
		}

		// after is the sweep's state after this slice. It begins as that of a sweep that has
		// reached the goal, and is corrected below if the slice ends earlier. The deletions at the
		// revision goal stay in the file, for watches, so the next sweep must begin at that
		// revision.
		after := sweep{goal: goal, next: position{goal, 0}, removed: d.sweep.removed}
		maxBytes := m.store.options.FlushBytes
		d.eachRecord(d.sweep.next, goal, func(r record) bool {
			if removed.Bytes >= maxBytes || work+removed.Bytes >= sweepShare*maxBytes {
				after.next, after.running = r.position, true
				return false
			}

			work += int64(len(r.pair)) + recordOverhead
			after.removed = r.obsolete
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
			return true
		})
		work += removed.Bytes
		if d.data.Err != nil {
			return nil // Machine.read reports the error
		}

		// A sweep that has caught up with the compact revision has removed all the bytes that
		// compactions have freed (reclaimed).
		if !after.running && goal == m.stored.Compacted {
			after.removed = m.stored.reclaimed
		}
		crashpoint.Here(crashpoint.SweepPlanned)
		return m.commit(d.data.Stored, removed, m.stored, after)
	})
	return work, err
}
