package mvcc

import (
	"cmp"
	"io"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/mvcc/internal/tree"
)

// Restore implements flotilla.Durable. It replaces the keyspace's state with a snapshot. The reader
// from supplies the snapshot, and the argument at is its index in the Raft log. Restore builds a
// new file in bounded memory (see loader), and renames it over the machine's file.
//
// The file is one sorted map, divided into tables. A record is one change of a client's key, stored
// under its revision. Below, "the index" is no log index: it is the tables that are needed to find
// records, together with the leases, users and roles.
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

	// A rewrite, which copies the old file in the background to get rid of its garbage, is
	// pointless now.
	m.dropRewrite()
	empty, err := m.create()
	if err != nil {
		return m.classify(err)
	}
	// discard removes the new file, unless install has renamed it to the machine's file by then.
	defer m.discard(empty.File)

	l := loader{
		store:   m.store,
		file:    empty,
		scratch: scratchIndex{store: m.store, path: m.newPath() + ".index"},
	}
	defer l.scratch.close()

	// The head holds the keyspace's revisions and counters. If the keyspace follows a source, the
	// head also has the link to that source, in encoded form.
	l.head = head{Head: r.Head(), applied: int64(at), owner: m.view.Load().owner}
	if err := l.decodeLink(); err != nil {
		return err
	}

	if err := l.load(r); err != nil {
		return m.classify(err)
	}
	err = m.install(l.data.Stored, l.head, l.sweep, func(v *view) {
		// Publish the new state, and forget the flush, the maintenance and the snapshot that were
		// pending for the old state.
		*v = view{head: l.head, data: l.data.Map, sweep: l.sweep}
		m.sealed, m.plan = nil, maintenancePlan{}
		m.pendingFreeze.Store(nil)
		// Forget the cached counts of keys, since a revision may now have other keys.
		m.store.counts.clear(&m.counts)
	})
	return m.classify(err)
}

// loader fills a new file from a snapshot.
//
// The records come in the order in which the file stores them. So they are collected in l.records,
// and appended to l.file in batches.
//
// The entries of the index come in any order. The loader writes them as a command would, through
// the embedded draft, which is a working copy of the state. They gather in the draft's layer
// (data.Recent), which holds changes in memory. When the layer is too large, it moves to the
// scratch index, a temporary file. At the end, the scratch index and the layer are merged into
// l.file in a single pass.
type loader struct {
	draft
	store    *Store
	file     tree.Version
	scratch  scratchIndex
	records  tree.Batch
	unsynced int64 // bytes of records that were written since the last sync
}

// layerShare is how large the layer may grow, as a multiple of the limit for a batch of records
// (Options.FlushBytes). It is large because each merge of the layer may rewrite the whole
// scratch index.
const layerShare = 8

// Records are written once recordsStep bytes of them have gathered, so that the disk works while
// the next ones are read. Each write also rewrites the last leaf of the file's tree. With large
// records, that would happen after every few records, so a write also waits until there are
// minStepRecords.
const (
	recordsStep    = 1 << 20
	minStepRecords = 128
)

// load writes all items of the snapshot r to the new file. l.head must be set.
func (l *loader) load(r *state.Reader) error {
	r.OnPart(l.loadPart)

	// The sweep is the background job that removes the records which a compaction has made
	// obsolete. A snapshot normally contains none, so the sweep starts out as finished. addRecord
	// restarts it if it finds an obsolete record.
	compacted := max(l.Compacted, 0) // l.Compacted is -1 before the first compaction
	l.sweep = sweep{goal: compacted, next: position{compacted, 0}}

	err := r.Visit(state.Visitor{
		User:   l.addUser,
		Role:   l.addRole,
		Lease:  l.addLease,
		Record: l.addRecord,
	})
	if err != nil {
		return err
	}
	return l.finish()
}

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

// addRecord adds one record of the snapshot to the new file, and enters it in the index.
func (l *loader) addRecord(rec state.Record) error {
	kv, err := mvccwire.ReadKeyValue(rec.KV)
	if err != nil {
		return err
	}

	old := l.latest(kv.Key)
	v := version{position: position{rec.Revision, rec.Sub}}
	if !rec.Deleted {
		// count is etcd's Version, the number of puts since the key was created. A deletion has 0.
		v.count = kv.Version
		v.created = kv.CreateRevision
		v.lease = kv.Lease
	}

	// Make v the key's latest version in the index. r is the record to store.
	r := l.indexVersion(kv.Key, old, v, rec.KV)
	// The keyspace's size depends on two counters. obsolete counts the bytes of all keys and values
	// that have been replaced or deleted so far. reclaimed is the part of those bytes that has been
	// compacted, and does not count towards the size. For example, if the last compaction was at
	// revision 100, a value that was replaced at 90 is reclaimed, and one that was replaced at 110
	// is only obsolete. So up to revision 100, reclaimed follows obsolete.
	if rec.Revision <= l.Compacted {
		l.reclaimed = l.obsolete

		// A finished compaction leaves at most one record of a key up to the compact revision, and
		// no deletion below it. If the key has an earlier record (old.revision is not 0), or this
		// is such a deletion, the snapshot comes from an etcd that had not finished its compaction.
		// Sweep the file from its start.
		if old.revision != 0 || (rec.Deleted && rec.Revision < l.Compacted) {
			l.sweep.next, l.sweep.running = position{}, true
		}
	}
	l.key, l.value = recordKey(l.key[:0], r.position), r.append(l.value[:0])
	l.records.Add(l.key, l.value)
	return l.spill(l.store.options.FlushBytes)
}

// loadPart stores a part from the snapshot. A keyspace that follows another cluster may get a large
// change in several parts, which it stores until the last has come. The table of parts follows the
// table of records in the file, so parts are appended in the same way as records.
func (l *loader) loadPart(index int64, body []byte) error {
	l.key = partKey(l.key[:0], index)
	l.records.Add(l.key, body)
	return l.spill(l.store.options.FlushBytes)
}

// spill frees memory. It moves the layer to the scratch index if the layer exceeds layerShare times
// limit bytes, and then calls writeRecords.
func (l *loader) spill(limit int64) (err error) {
	// The draft keeps a list with which its changes can be undone. A restore never uses that list,
	// so empty it.
	l.undo = l.undo[:0]
	if l.data.Err != nil {
		return l.data.Err
	}
	if layer := l.data.Recent; layer.Bytes > layerShare*limit {
		if err := l.scratch.add(layer); err != nil {
			return err
		}
		l.data = tree.Reader{Stored: l.scratch.version}
	}
	return l.writeRecords(limit)
}

// writeRecords appends the gathered records to the file if they exceed limit bytes, or have reached
// both recordsStep and minStepRecords.
func (l *loader) writeRecords(limit int64) (err error) {
	size := l.records.Bytes()
	if size > limit || (size > recordsStep && len(l.records.Entries) >= minStepRecords) {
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

// finish writes the remaining records, merges the index into the new file, and makes the draft read
// from that file.
func (l *loader) finish() error {
	if err := l.writeRecords(0); err != nil {
		return err
	}
	complete, err := l.scratch.copyTo(l.file, l.data.Recent)
	l.data = tree.Reader{Stored: complete}
	return err
}
