package mvcc

import (
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// deleteSlice is how many keys a DeleteRange gathers at a time.
const deleteSlice = 4096

// deleteRange carries out etcd's DeleteRange on the draft, which is a working copy of the
// keyspace's state, and appends the response to d.out. The draft must not change during a scan of
// its keys. So deleteRange alternates between gathering up to deleteSlice keys (hits) and deleting
// them. rest is the part of the range that is still to be scanned.
func (d *draft) deleteRange(r *deleteRequest) error {
	var hits []hit
	start, count := len(d.out), 0
	rest := r.span
	for more := true; more; {
		hits, more = hits[:0], false
		d.eachKey(rest, d.currentRevision(), func(key []byte, v version) bool {
			if len(hits) == deleteSlice {
				rest.key, more = key, true // the next scan begins here
				return false
			}
			hits = append(hits, hit{key, v})
			return true
		})
		count += len(hits)
		if r.withPrev {
			if err := d.appendPairs(etcdfield.DeleteRangeResponsePrevKvs, hits); err != nil {
				return err
			}
		}
		for _, h := range hits {
			// A KeyValue that has only a key is a deletion.
			d.change(h.version, mvccwire.KeyValue{Key: h.key})
		}
	}

	// The count is known only now, but in the response its field comes before the deleted keys and
	// values. Encode it in the buffer d.value, and insert it.
	d.value = mvccwire.AppendInt(d.value[:0], etcdfield.DeleteRangeResponseDeleted, int64(count))
	d.out = slices.Insert(d.out, start, d.value...)
	return nil
}
