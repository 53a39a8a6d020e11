package mvcc

import (
	"bytes"

	"flotilla/mvcc/mvccwire"
)

// Event is one change of one key. Its bytes stay valid and must not be changed.
type Event struct {
	Key      []byte
	Revision int64
	Deleted  bool
	KV       []byte // an mvccpb.KeyValue; for a deletion, key and revision
	Prev     []byte // the pair at the revision before; nil if there was none, it is compacted, or nobody asked
}

// Changes is a piece of a keyspace's history.
type Changes struct {
	Events    []Event // whole revisions, in order
	Through   int64   // no event up to this revision is missing; at most Revision
	Revision  int64   // of the keyspace
	Compacted int64   // if not 0, the history begins only here, and there are no Events
}

// Changes returns the events at revision from and later. It ends with the revision that reaches maxBytes. If from is in the
// future, it leaves the file closed.
func (m *Machine) Changes(from int64, maxBytes int, withPrev bool) (Changes, error) {
	return m.changes(from, maxBytes, withPrev, false)
}

// Tail is Changes for a reader that follows the writes closely, and must not be overtaken by a compaction right after one. It also
// returns compacted history that this replica still has, which it does for at least two seconds.
func (m *Machine) Tail(from int64, maxBytes int, withPrev bool) (Changes, error) {
	return m.changes(from, maxBytes, withPrev, true)
}

func (m *Machine) changes(from int64, maxBytes int, withPrev, unswept bool) (c Changes, err error) {
	if now := m.view.Load().Revision; from > now {
		return Changes{Through: now, Revision: now}, m.failure()
	}
	from = max(from, 1)
	err = m.read(func(d *draft) error {
		oldest := d.Compacted
		if unswept {
			oldest = d.sweep.goal
		}
		c = Changes{Through: d.Revision, Revision: d.Revision}
		if from < oldest {
			c.Through, c.Compacted = from-1, d.Compacted
			return nil
		}
		d.eachRecord(position{from, 0}, d.Revision, func(r record) bool {
			if n := len(c.Events); maxBytes <= 0 && n > 0 && r.revision > c.Events[n-1].Revision {
				c.Through = r.revision - 1
				return false
			}
			if d.survives(r, oldest) {
				e := d.event(r, withPrev && r.revision > oldest)
				c.Events, maxBytes = append(c.Events, e), max(maxBytes, 0)-len(e.KV)-len(e.Prev)
			}
			return true
		})
		return nil
	})
	if err != nil {
		return Changes{}, err
	}
	return c, nil
}

func (d *draft) event(r record, withPrev bool) Event {
	kv := r.decode()
	e := Event{Key: kv.Key, Revision: r.revision, Deleted: r.deleted, KV: r.pair}
	if r.deleted {
		e.KV = mvccwire.KeyValue{Key: kv.Key, ModRevision: r.revision}.Append(make([]byte, 0, len(r.pair)+10))
	}
	if !withPrev || kv.CreateRevision == r.revision {
		return e
	}
	for r.previous.revision == e.Revision {
		r = d.record(r.previous)
	}
	// If the change before was a deletion, the sweep may have removed it.
	if value := d.borrow(recordKey(d.key[:0], r.previous)); value != nil {
		if before := readRecord(d.key, value); !before.deleted {
			e.Prev = bytes.Clone(before.pair)
		}
	}
	return e
}
