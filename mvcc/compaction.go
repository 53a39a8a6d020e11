package mvcc

import (
	"flotilla/internal/testutil/crashpoint"
	"flotilla/mvcc/internal/tree"
	"flotilla/mvcc/mvccwire"
)

// compact carries out etcd's Compact. It hides the history before revision, and subtracts that
// history from the keyspace's size. The sweep, a garbage collection in the background, removes the
// history from the file later.
func (d *draft) compact(revision int64) error {
	if revision == d.Compacted {
		return mvccwire.ErrCompacted
	}
	if err := d.checkRevision(revision); err != nil {
		return err
	}
	// d.obsolete is a running total of the bytes of replaced pairs and deletions, and d.reclaimed
	// is that total as of the compact revision. Each record stores the total from before its
	// change, so take it from the first record after revision. If there is none, the present total
	// applies.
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
	next    position // the first record that it has not dealt with
	running bool
	// removed is how many bytes of obsolete records (head.obsolete) have left the file. It is not
	// stored. After a restart it is set as if the sweep had finished, until the next slice
	// corrects it.
	removed int64
}

func (s sweep) reached(revision int64) bool { return !s.running && s.goal >= revision }

// addSweepWork makes a running sweep process twice the bytes that were just written, so that it
// outruns any writer.
func (m *Machine) addSweepWork(written int64) {
	if m.view.Load().sweep.running {
		m.plan.pendingBytes += 2 * written
	}
}

// A sweep proceeds in slices, each of which is one commit of the file. sweepShare bounds the work
// of a slice, as a multiple of Options.FlushBytes. The keys of a slice are scattered, so it
// rewrites most of the history table however few they are. Fewer and larger slices therefore
// write less.
const sweepShare = 4

// advanceSweep does one tick's share of the planned sweep. It adds Options.FlushBytes to the bytes
// that the sweep owes, and runs slices until it owes nothing. After a slice that has done more than
// was owed, later calls run none until the excess is used up.
func (m *Machine) advanceSweep() error {
	defer m.busyWith(choreSweep)()
	p, perTick := &m.plan, m.store.options.FlushBytes
	for p.pendingBytes += perTick; p.pendingBytes > 0; {
		work, err := m.sweepSlice(p.sweepGoal)
		if err != nil {
			p.pendingBytes -= perTick // as it was, so that the next call tries again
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
		// Read only the file, and bypass the cache. The changes in memory can be ignored: the only
		// removed entries that they may refer to are deletions, whose absence readers tolerate.
		d.data = tree.Reader{Map: tree.Map{Stored: d.data.Stored}, Once: true}
		var removed tree.Layer
		remove := func(key []byte) {
			// Keep the scratch buffer, which may have grown.
			d.key = key
			removed.Set(key, nil)
		}

		// after is the sweep's state if this slice reaches the goal. The deletions at goal stay in
		// the file, for watches, so the next sweep begins with them.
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

			// A deletion is obsolete itself, and so is the key's index entry if it points here.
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

		// A sweep that has caught up with the compact revision has removed all that was reclaimed.
		if !after.running && goal == m.stored.Compacted {
			after.removed = m.stored.reclaimed
		}
		crashpoint.Here(crashpoint.SweepPlanned)
		return m.commit(d.data.Stored, removed, m.stored, after)
	})
	return work, err
}
