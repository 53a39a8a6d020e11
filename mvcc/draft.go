package mvcc

import (
	"fmt"
	"math"
	"sync/atomic"

	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc/internal/tree"
)

// draft is one goroutine's working copy of a view, which is an immutable state of the keyspace. A
// query reads a draft, and Apply changes one and publishes it as the next view.
//
// The state is one ordered map of bytes (data), and a few counters (head). The map consists of the
// keyspace's file, and of a "recent" layer in memory that has the changes since the last flush. The
// first byte of a key in the map names a table; layout.go lists them. These words are used:
//
//   - A record is one change of a client's key. It is stored under its position, which is a
//     revision and a number within that revision. Its pair is the encoded key and value.
//   - A version describes one record without the value. The table of keys has each key's latest
//     version, and the table of history has the earlier ones. Together they are the index.
//   - A compaction only makes old revisions unreadable. The sweep removes their records later, and
//     each replica sweeps at its own pace.
//
// The effort of a request is counted in two separate ways. The methods step and stepBytesRead
// report to the Meter, which may pause or end a query. The field work is compared with a limit
// above which a transaction is refused, and so must be equal on all replicas.
//
// After a failed read of the file, the methods find nothing, and data.Err says why. So a caller
// checks for errors once, at the end.
type draft struct {
	// The state, as copied from a view. Nobody else sees a change before the draft is published.
	head
	data  tree.Reader
	sweep sweep

	// The current request. caller is the user whose rights are checked. undo records the changes of
	// the map. A command that is refused reverts them, so it has all of its effect or none.
	caller  caller
	exact   bool  // whether the command asks for the exact check of the quota
	changes int64 // how many changes of keys the request has made
	undo    []tree.Undo
	work    int64 // in steps; see maxTxnSteps

	// These belong to the whole batch of commands, or to the whole query. responseBuilder builds
	// the responses, and metering reports to the Meter. overflow handles a batch whose changes are
	// too large for memory. counts caches how many keys certain ranges contain.
	responseBuilder
	metering
	overflow    overflow
	counts      countSnapshot
	leaseEvents []leaseEvent // for the observers, once the draft is published
	// progress is the counter with which the machine shows that Apply does not hang. It is nil
	// unless the draft applies commands.
	progress *atomic.Uint64
	// the machine's cache of a right to read; nil for commands
	lastReadable *atomic.Pointer[readableInterval]

	// Scratch buffers, which any method may overwrite.
	key, value, pair []byte
	hits             []hit
}

// span is a range of keys as etcd writes it: one key if end is empty, and all from key on if end
// is "\x00".
type span struct{ key, end []byte }

// get returns the value of a key of the map, or nil. Callers build the key in d.key[:0], and get,
// peek and set store it back in d.key, so that a buffer that has grown is reused.
func (d *draft) get(key []byte) []byte {
	d.key = key
	return d.data.Get(key)
}

// peek is like get, but does not fill the cache. The value is valid until the next call of d.record
// or d.peek.
func (d *draft) peek(key []byte) []byte {
	d.key = key
	return d.data.GetUncached(key)
}

// prefetchRecord starts reading the record at p from the disk. The zero position has none.
func (d *draft) prefetchRecord(p position) {
	if p.revision != 0 {
		d.key = recordKey(d.key[:0], p)
		d.data.Prefetch(d.key)
	}
}

// reportProgress signals that Apply is still making progress.
func (d *draft) reportProgress() {
	if d.progress != nil {
		d.progress.Add(1)
	}
}

// set changes a key of the map, and notes how to undo that. A nil value removes the key.
func (d *draft) set(key, value []byte) {
	d.reportProgress()
	d.key = key
	d.undo = append(d.undo, d.data.Recent.Set(key, value))
}

// latest returns the latest version of a client's key, or the zero version if it has none.
func (d *draft) latest(key []byte) version { return readVersion(d.get(latestKey(d.key[:0], key))) }

// versionAt returns the version that key had at revision, or the zero version if it had none.
// latest is the key's latest version.
func (d *draft) versionAt(key []byte, latest version, revision int64) (v version) {
	if latest.revision <= revision {
		return latest
	}

	// The history of a key is sorted newest first, so the scan's first entry is the answer.
	d.key = historyKey(d.key[:0], key, endOf(revision))
	d.value = historyKey(d.value[:0], key, position{})
	d.data.Scan(d.key, d.value, func(_, value []byte) bool {
		v = readVersion(value)
		return false
	})
	return v
}

// eachKey yields the keys of s that existed at revision, in order.
func (d *draft) eachKey(s span, revision int64, yield func(key []byte, v version) bool) {
	if len(s.end) == 0 {
		if v := d.versionAt(s.key, d.latest(s.key), revision); v.exists() {
			yield(s.key, v)
		}
		return
	}
	d.data.Scan(latestKey(nil, s.key), s.tableEnd(), func(key, value []byte) bool {
		v := d.scanVersion(key[1:], readVersion(value), revision)
		return !v.exists() || yield(key[1:], v)
	})
}

// countKeys returns how many keys eachKey would yield for a span with an end. It visits every key
// and takes no shortcut, because d.work must come out equal on all replicas.
func (d *draft) countKeys(s span, revision int64) (count int64) {
	d.data.Scan(latestKey(nil, s.key), s.tableEnd(), func(key, value []byte) bool {
		// The fast path is for a key that exists and has not changed since revision. It counts the
		// same work as scanVersion.
		if existsSince(value, revision) {
			d.step()
			d.work++
			count++
		} else if d.scanVersion(key[1:], readVersion(value), revision).exists() {
			count++
		}
		return true
	})
	return count
}

// tableEnd returns the key of the map at which a scan of s in tableKeys ends.
func (s span) tableEnd() []byte {
	if string(s.end) == "\x00" {
		return []byte{tableKeys + 1}
	}
	return latestKey(nil, s.end)
}

// scanVersion is like versionAt, for a key that a scan visits, and also adds to d.work. A key whose
// deletion is compacted counts as no work. Some replicas have swept that key already and do not see
// it, and all must count alike.
func (d *draft) scanVersion(key []byte, latest version, revision int64) version {
	d.step()
	// Passing a key is one unit of work. Looking up an older version costs lookupSteps more.
	d.work += boolToInt(latest.exists() || latest.revision > d.Compacted)
	if latest.revision <= revision {
		return latest
	}
	d.work += lookupSteps
	return d.versionAt(key, latest, revision)
}

// record returns the record at p, which must exist. Its pair is valid until the next call of
// d.record or d.peek.
func (d *draft) record(p position) record {
	d.key = recordKey(d.key[:0], p)
	return d.expectRecord(p, d.data.GetSparingly(d.key))
}

// peekRecord is like record, for reading very many records. It never fills the cache.
func (d *draft) peekRecord(p position) record {
	return d.expectRecord(p, d.peek(recordKey(d.key[:0], p)))
}

// expectRecord decodes the record at p, whose key is in d.key. A missing record means that the file
// is damaged.
func (d *draft) expectRecord(p position, value []byte) record {
	if value == nil && d.data.Err == nil {
		d.data.Err = fmt.Errorf("%w: record %d.%d is missing", tree.ErrDamaged, p.revision, p.sub)
	}
	d.stepBytesRead(len(value))
	return readRecord(d.key, value)
}

func (r record) decode() mvccwire.KeyValue {
	kv, _ := mvccwire.ReadKeyValue(r.pair) // it was checked before it was stored
	return kv
}

// eachRecord yields the records from the position from up to and including the revision through.
// That includes compacted records that the sweep has yet to remove.
func (d *draft) eachRecord(from position, through int64, yield func(record) bool) {
	// A record's key has 17 bytes: the table, the revision and the sub-revision.
	var bounds [2][17]byte
	first := recordKey(bounds[0][:0], from)
	end := recordKey(bounds[1][:0], position{through + 1, 0})

	// Records are only appended. So if the recent layer has the first one, it has them all, and the
	// file need not be read.
	source := &tree.Reader{Recent: d.data.Recent}
	if source.Get(first) == nil {
		source = &d.data
	}
	source.Scan(first, end, func(key, value []byte) bool {
		d.stepBytesRead(len(value))
		return yield(readRecord(key, value))
	})
}

// isLatestAt reports whether r is the last change of its key up to revision.
func (d *draft) isLatestAt(r record, revision int64) bool {
	key := r.decode().Key
	return d.versionAt(key, d.latest(key), revision).position == r.position
}

// survives reports whether a compaction at revision keeps r. It keeps all later records, and the
// last record of each key up to revision unless that is a deletion. As in etcd, it also keeps a
// deletion at that very revision, for watches. If the sweep has already passed revision, every
// record that still exists was kept.
func (d *draft) survives(r record, revision int64) bool {
	if r.revision > revision || d.sweep.reached(revision) {
		return true
	}
	return (!r.deleted || r.revision == revision) && d.isLatestAt(r, revision)
}

// indexVersion makes v the latest version of key in place of old. It updates the head's counters
// and the tables of keys, history and attached keys, and returns the record that the caller must
// store.
func (d *draft) indexVersion(key []byte, old, v version, pair []byte) record {
	r := record{
		position: v.position,
		deleted:  !v.exists(),
		previous: old.position,
		obsolete: d.obsolete,
		pair:     pair,
	}
	// Update the counters. written is the size of all records, and obsolete the size of those that
	// a compaction can free. A replaced pair is obsolete from here on, and so is a deletion's
	// own record.
	v.size = int64(len(pair))
	d.written += v.size + recordOverhead
	d.keys += boolToInt(v.exists()) - boolToInt(old.exists())
	if old.exists() {
		d.obsolete += old.size + recordOverhead
	}
	if r.deleted {
		d.obsolete += v.size + recordOverhead
	}

	// Move the replaced version, if there is one, to the table of history.
	if old.revision != 0 {
		d.value = old.append(d.value[:0])
		d.set(historyKey(d.key[:0], key, old.position), d.value)
	}

	// Store the new version, and move the key from its old lease to its new one.
	d.value = v.append(d.value[:0])
	d.set(latestKey(d.key[:0], key), d.value)
	if old.lease != v.lease && old.lease != 0 {
		d.set(attachedKey(d.key[:0], old.lease, key), nil)
	}
	if old.lease != v.lease && v.lease != 0 {
		d.set(attachedKey(d.key[:0], v.lease, key), []byte{})
	}
	return r
}

// change stores kv as the current command's next change. old is the key's latest version so far. A
// kv with only a key is a deletion.
func (d *draft) change(old version, kv mvccwire.KeyValue) {
	if d.data.Err != nil {
		return
	}
	v := version{
		position: position{d.Revision + 1, d.changes},
		count:    kv.Version,
		created:  kv.CreateRevision,
		lease:    kv.Lease,
	}
	d.changes++
	// Ask the meter for memory. If it has none, or the recent layer grows too large, spillIfFull
	// below moves that layer out of memory.
	d.reserveChange(len(kv.Key) + len(kv.Value))
	d.pair = kv.Append(d.pair[:0])
	r := d.indexVersion(kv.Key, old, v, d.pair)
	d.value = r.append(d.value[:0])
	d.set(recordKey(d.key[:0], r.position), d.value)
	d.spillIfFull()
}

// currentRevision returns the revision that includes the current command's changes.
func (d *draft) currentRevision() int64 { return d.Revision + boolToInt(d.changes > 0) }

func (d *draft) lease(id int64) (Lease, bool) {
	value := d.get(leaseKey(d.key[:0], id))
	return readLease(id, value), value != nil
}

func (d *draft) setLease(l Lease) {
	d.value = appendNumbers(d.value[:0], l.TTL, int64(l.Stamp))
	d.set(leaseKey(d.key[:0], l.ID), d.value)
}

func (d *draft) eachLease(yield func(Lease) bool) { d.eachLeaseFrom(math.MinInt64, yield) }

func (d *draft) eachLeaseFrom(id int64, yield func(Lease) bool) {
	d.data.Scan(leaseKey(nil, id), []byte{tableLeases + 1}, func(key, value []byte) bool {
		d.step()
		return yield(readLease(readOrdered(key[1:]), value))
	})
}

// eachAttached yields the keys that are attached to the lease id, in order, beginning at the key
// first. The draft must not change meanwhile.
func (d *draft) eachAttached(id int64, first []byte, yield func(key []byte) bool) {
	from := attachedKey(nil, id, first)
	to := []byte{tableAttached + 1}
	if id < math.MaxInt64 {
		to = attachedKey(nil, id+1, nil)
	}
	d.data.Scan(from, to, func(key, _ []byte) bool {
		d.step()
		// Cut off the table's byte and the lease's id, which leaves the client's key.
		return yield(key[len(from)-len(first):])
	})
}
