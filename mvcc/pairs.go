package mvcc

import (
	"bytes"
	"iter"

	"flotilla/internal/format/mvccwire"
)

// Pairs yields the present pairs of the keys in a range, in order. It is for a machine that has
// been rebuilt from a backup, so it ignores users, alarms and links. It reads about a megabyte at a
// time, and the result is one state only if nothing is applied meanwhile.
func (m *Machine) Pairs(keys mvccwire.KeyRange) iter.Seq2[mvccwire.KeyValue, error] {
	return func(yield func(mvccwire.KeyValue, error) bool) {
		for rest := keys; ; {
			pairs, more, err := m.firstPairs(rest)
			if err != nil {
				yield(mvccwire.KeyValue{}, err)
				return
			}
			for _, kv := range pairs {
				if !yield(kv, nil) {
					return
				}
			}
			if !more {
				return
			}
			rest = rest.After(pairs[len(pairs)-1].Key)
		}
	}
}

// firstPairs returns copies of the first pairs of a range, and whether there are more.
func (m *Machine) firstPairs(keys mvccwire.KeyRange) (pairs []mvccwire.KeyValue, more bool, err error) {
	err = m.read(func(d *draft) error {
		var found []position
		size := int64(0)
		d.eachKey(span{keys.Key, keys.End}, d.Revision, func(_ []byte, v version) bool {
			more = size >= chunkBytes
			if !more {
				found, size = append(found, v.position), size+v.size+recordOverhead
			}
			return !more
		})
		pairs = make([]mvccwire.KeyValue, len(found))
		for i, p := range found {
			pairs[i] = record{pair: bytes.Clone(d.peekRecord(p).pair)}.decode()
		}
		return nil
	})
	return pairs, more, err
}
