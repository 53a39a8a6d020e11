package mvcc

import (
	"cmp"
	"io"

	"flotilla"
	"flotilla/mvcc/internal/tree"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
)

// Restore implements flotilla.Durable. It builds a new file in bounded memory, and renames it.
func (m *Machine) Restore(at flotilla.Index, from io.Reader) error {
	r, err := state.NewReader(from)
	if err != nil {
		return err
	}
	if err := m.restore(at, r); err != nil {
		return err
	}
	m.store.notifyReplaced(m.group)
	return nil
}

func (m *Machine) restore(at flotilla.Index, r *state.Reader) error {
	m.fileMu.Lock()
	defer m.fileMu.Unlock()
	if err := m.failure(); err != nil {
		return err
	}

	m.dropRewrite()
	empty, err := m.create()
	if err != nil {
		return m.classify(err)
	}
	defer m.discard(empty.File)

	l := loader{
		store:   m.store,
		file:    empty,
		scratch: scratchIndex{store: m.store, path: m.newPath() + ".index"},
	}
	defer l.scratch.close()

	l.head = head{Head: r.Head(), applied: int64(at), owner: m.view.Load().owner}
	if err := l.decodeLink(); err != nil {
		return err
	}

	r.OnPart(l.loadPart)
	// A snapshot has no compacted history, so the sweep (its garbage collection) counts as done.
	// Compacted is -1 if there has been no compaction.
	l.sweep = sweep{goal: max(l.Compacted, 0), next: position{max(l.Compacted, 0), 0}}
	err = r.Visit(state.Visitor{
		User:   l.addUser,
		Role:   l.addRole,
		Lease:  l.addLease,
		Record: l.addRecord,
	})
	if err == nil {
		err = l.finish()
	}
	if err == nil {
		err = m.install(l.data.Stored, l.head, l.sweep, func(v *view) {
			*v = view{head: l.head, data: l.data.Map, sweep: l.sweep}
			m.sealed, m.plan = nil, maintenancePlan{}
			m.pendingFreeze.Store(nil)
			m.store.counts.clear(&m.counts) // the same revisions may now have other keys
		})
	}
	return m.classify(err)
}

// loader fills a new file from a snapshot. Records come in the file's order, so they are appended
// in batches. The entries of all other tables, the index, come in any order. They gather in the
// draft's layer, move to the scratch index when that is too large, and are merged into the file
// once, at the end.
type loader struct {
	draft
	store    *Store
	file     tree.Version
	scratch  scratchIndex
	records  tree.Batch
	unsynced int64 // bytes of records that were written since the last sync
}

// layerShare is how large the layer may grow, as a multiple of the limit for a batch of records. It
// is large because each merge of the layer may rewrite the whole index.
const layerShare = 8

// Records are written once recordsStep bytes of them have gathered, so that the disk works while
// the next are read. Each write rewrites the last leaf, so it also waits for minStepRecords
// records.
const (
	recordsStep    = 1 << 20
	minStepRecords = 128
)

func (l *loader) addUser(u state.User) error {
	return cmp.Or(l.setUser(u.Name, &u), l.spill(l.store.options.FlushBytes))
}

func (l *loader) addRole(r state.Role) error {
	return cmp.Or(l.setRole(r.Name, &r), l.spill(l.store.options.FlushBytes))
}

func (l *loader) addLease(lease Lease) error {
	l.leases++
	l.setLease(lease)
	return l.spill(l.store.options.FlushBytes)
}

func (l *loader) addRecord(rec state.Record) error {
	kv, err := mvccwire.ReadKeyValue(rec.KV)
	if err != nil {
		return err
	}

	old := l.latest(kv.Key)
	v := version{position: position{rec.Revision, rec.Sub}}
	if !rec.Deleted {
		v.count = kv.Version
		v.created = kv.CreateRevision
		v.lease = kv.Lease
	}

	r := l.index(kv.Key, old, v, rec.KV)
	// Whatever this record has made obsolete is compacted, and does not count towards the size.
	if rec.Revision <= l.Compacted {
		l.reclaimed = l.obsolete

		// This record or its predecessor is obsolete, so the snapshot comes from an etcd that had
		// not finished its compaction. Sweep the file from its start.
		if old.revision != 0 || rec.Deleted && rec.Revision < l.Compacted {
			l.sweep.next, l.sweep.running = position{}, true
		}
	}
	l.key, l.value = recordKey(l.key[:0], r.position), r.append(l.value[:0])
	l.records.Add(l.key, l.value)
	return l.spill(l.store.options.FlushBytes)
}

// loadPart adds a staged part of a replay. Their table follows that of the records, so parts are
// appended in the same way.
func (l *loader) loadPart(index int64, body []byte) error {
	l.key = partKey(l.key[:0], index)
	l.records.Add(l.key, body)
	return l.spill(l.store.options.FlushBytes)
}

// spill moves the layer to the scratch index, and the gathered records to the file, if they have
// grown too large for limit.
func (l *loader) spill(limit int64) (err error) {
	// A restore is never rolled back change by change, so the undo list need not grow.
	l.undo = l.undo[:0]
	if l.data.Err != nil {
		return l.data.Err
	}
	if layer := l.data.Recent; layer.Bytes > layerShare*limit {
		if err := l.scratch.add(layer); err != nil {
			return err
		}
		l.data = tree.Reader{Map: tree.Map{Stored: l.scratch.version}}
	}
	return l.writeRecords(limit)
}

// writeRecords appends the gathered records to the file if they exceed limit, or fill a step.
func (l *loader) writeRecords(limit int64) (err error) {
	size := l.records.Bytes()
	if size > limit || size > recordsStep && len(l.records.Entries) >= minStepRecords {
		l.file, err = l.store.merge(l.file, l.records.Entries, size)
		if err != nil {
			return err
		}
		l.records.Reset()
		l.unsynced += size
	}
	if l.unsynced > l.store.options.FlushBytes {
		err = l.file.SyncAndVerify() // one large sync at the end would delay the syncs of the log

		// Evict the written pages, or a large keyspace would push the others out of the page cache.
		l.file.File.Evict(l.unsynced)
		l.unsynced = 0
	}
	return err
}

// finish writes the rest, and makes the new file the draft's data.
func (l *loader) finish() error {
	if err := l.writeRecords(0); err != nil {
		return err
	}
	complete, err := l.scratch.copyTo(l.file, l.data.Recent)
	l.data = tree.Reader{Map: tree.Map{Stored: complete}}
	return err
}
