package mvcc

import (
	"bytes"
	"iter"

	"flotilla/internal/format/mvccwire"
)

// The methods of this file say what a range of revisions has written. They are for a machine that
// has been rebuilt from a backup. Such a machine never sweeps, so it has all history since its last
// Restore, whatever was compacted. They must not be asked about earlier revisions.

// Written is a key that some revisions have written. Before and After are its pairs before the
// first of them and after the last. They have no Key, and are zero if the key did not exist. It is
// exported for flotilla's own packages.
type Written struct {
	Key           []byte
	Before, After mvccwire.KeyValue
}

// WrittenIn yields the keys of a range that the revisions from first through last have written, in
// order. Like Pairs, it reads about a megabyte at a time.
func (m *Machine) WrittenIn(keys mvccwire.KeyRange, first, last int64) iter.Seq2[Written, error] {
	return func(yield func(Written, error) bool) {
		for rest := keys; ; {
			found, more, err := m.firstWritten(rest, first, last)
			if err != nil {
				yield(Written{}, err)
				return
			}
			for _, w := range found {
				if !yield(w, nil) {
					return
				}
			}
			if !more {
				return
			}
			rest = rest.After(found[len(found)-1].Key)
		}
	}
}

// firstWritten returns the first results of WrittenIn, and whether there may be more.
func (m *Machine) firstWritten(keys mvccwire.KeyRange, first, last int64) (found []Written, more bool, err error) {
	err = m.read(func(d *draft) error {
		var versions [][2]version
		size := int64(0)
		d.eachLatest(span{keys.Key, keys.End}, func(key []byte, latest version) bool {
			more = size >= chunkBytes
			if more {
				return false
			}
			if after := d.versionAt(key, latest, last); after.revision >= first {
				before := d.versionAt(key, latest, first-1)
				found, versions = append(found, Written{Key: bytes.Clone(key)}), append(versions, [2]version{before, after})
				size += before.size + after.size + recordOverhead
			}
			return true
		})
		for i, v := range versions {
			found[i].Before, found[i].After = d.pairWithoutKey(v[0]), d.pairWithoutKey(v[1])
		}
		return nil
	})
	return found, more, err
}

// eachLatest yields the keys of s with their latest versions, in order. That includes deleted keys.
func (d *draft) eachLatest(s span, yield func(key []byte, latest version) bool) {
	if len(s.end) == 0 {
		yield(s.key, d.latest(s.key))
		return
	}
	d.data.Scan(latestKey(nil, s.key), s.tableEnd(), func(key, value []byte) bool {
		return yield(key[1:], readVersion(value))
	})
}

func (d *draft) pairWithoutKey(v version) (kv mvccwire.KeyValue) {
	if v.exists() {
		kv = record{pair: bytes.Clone(d.peekRecord(v.position).pair)}.decode()
		kv.Key = nil
	}
	return kv
}

// LastWrite returns the revision of the last put or deletion of a key, or 0 if it knows none.
func (m *Machine) LastWrite(key []byte) (revision int64, err error) {
	err = m.read(func(d *draft) error {
		revision = d.latest(key).revision
		return nil
	})
	return revision, err
}

// FirstUnwritten returns the lowest revision from first through last that has written no key, or 0
// if all have. Such a revision was skipped, or is not reached yet.
func (m *Machine) FirstUnwritten(first, last int64) (revision int64, err error) {
	written := first - 1
	err = m.read(func(d *draft) error {
		d.data.Once = true
		d.eachRecord(position{first, 0}, min(last, d.Revision), func(r record) bool {
			if r.revision > written+1 {
				return false
			}
			written = r.revision
			return true
		})
		return nil
	})
	if written == last {
		return 0, err
	}
	return written + 1, err
}
