package mvcc

import (
	"slices"

	"flotilla/internal/etcdfield"
	"flotilla/mvcc/mvccwire"
)

func (d *draft) checkPut(p *putRequest) error {
	if p.lease != 0 {
		if _, found := d.lease(p.lease); !found {
			return mvccwire.ErrLeaseNotFound
		}
	}
	if (p.ignoreValue || p.ignoreLease) && !d.latest(p.key).exists() {
		return mvccwire.ErrKeyNotFound
	}
	return nil
}

// busyBytes is the size of recent changes from which a keyspace counts as busy.
const busyBytes = 512 << 10

// replaced is latest for a put. If the cache is full, only a busy keyspace caches the leaf: those of many quiet ones would push
// the branches out.
func (d *draft) replaced(key []byte) version {
	if d.data.Recent.Bytes >= busyBytes || d.data.Stored.File.CacheHasRoom() {
		return d.latest(key)
	}
	return readVersion(d.borrow(latestKey(d.key[:0], key)))
}

// put carries out a request that has passed checkPut.
func (d *draft) put(p *putRequest) error {
	old, revision := d.replaced(p.key), d.Revision+1
	kv := mvccwire.KeyValue{Key: p.key, Value: p.value, Lease: p.lease, CreateRevision: revision, ModRevision: revision, Version: old.count + 1}
	if old.exists() {
		kv.CreateRevision = old.created
	} else if p.ignoreValue || p.ignoreLease {
		return mvccwire.ErrKeyNotFound // the same transaction has deleted it
	}
	if p.ignoreValue {
		kv.Value = d.record(old.position).decode().Value
	}
	if p.ignoreLease {
		kv.Lease = old.lease
	}
	if p.withPrev && old.exists() {
		if err := d.answerPairs(etcdfield.PutResponsePrevKv, []hit{{version: old}}); err != nil {
			return err
		}
	}
	d.change(old, kv)
	if d.exact && d.head.room() < 0 {
		return mvccwire.ErrNoSpace
	}
	return nil
}

// deleteSlice is how many keys a DeleteRange gathers at a time.
const deleteSlice = 4096

func (d *draft) deleteRange(r *deleteRequest) error {
	var hits []hit
	start, count := len(d.out), 0
	for rest, more := r.span, true; more; count += len(hits) {
		hits, more = hits[:0], false
		d.eachKey(rest, d.now(), func(key []byte, v version) bool {
			if more = len(hits) == deleteSlice; more {
				rest.key = key
			} else {
				hits = append(hits, hit{key, v})
			}
			return !more
		})
		if r.withPrev {
			if err := d.answerPairs(etcdfield.DeleteRangeResponsePrevKvs, hits); err != nil {
				return err
			}
		}
		for _, h := range hits {
			d.change(h.version, mvccwire.KeyValue{Key: h.key})
		}
	}
	d.value = mvccwire.AppendInt(d.value[:0], etcdfield.DeleteRangeResponseDeleted, int64(count))
	d.out = slices.Insert(d.out, start, d.value...)
	return nil
}

// compact hides the history before revision and takes it off the size, with one lookup. The sweep removes it later.
func (d *draft) compact(revision int64) error {
	if revision == d.Compacted {
		return mvccwire.ErrCompacted
	}
	if err := d.checkRevision(revision); err != nil {
		return err
	}
	d.Compacted, d.reclaimed = revision, d.obsolete
	d.eachRecord(position{revision + 1, 0}, d.Revision, func(r record) bool {
		d.reclaimed = r.obsolete
		return false
	})
	return nil
}
