package mvcc

import (
	"cmp"
	"slices"
)

const (
	// A search of the index may pass minLeapKeys, and keysPerRevision more for each revision that
	// it saves, up to maxLeapKeys. That takes about as long as a slice of a walk. Each
	// keyBytesPerKey make a long key count once more.
	minLeapKeys     = 2 << 10
	maxLeapKeys     = 64 << 10
	keysPerRevision = 128
	keyBytesPerKey  = 128
	// If the first revision has more than manyChanges, that alone is worth maxLeapKeys.
	manyChanges = 2 << 10
	// A search may find minLeapChanges, and one more for each range and for every
	// revisionsPerChange, up to maxLeapChanges. Each change takes two lookups, so a walk is cheaper
	// where they are dense.
	minLeapChanges     = 256
	maxLeapChanges     = 4 << 10
	revisionsPerChange = 16
	// bytesPerFound is what a change that was found counts towards SliceQuery.MaxBytes: its
	// position, in a list that grows.
	bytesPerFound = 32
	// fallbackBytes bounds the slice that answers a query for which the search has given up.
	fallbackBytes = 4 << 10
)

// KeyRange stands for the changes of the keys from Key up to End, at revision From and later. An
// empty End is above all keys.
type KeyRange struct {
	Key, End string
	From     int64
}

// findChanges returns the positions of the changes in ranges, from revision from on and in order.
// It finds them in the tables of latest and replaced versions, so its work does not depend on the
// changes of other keys. A deletion is a version too.
//
// It gives up if the ranges have too many keys or changes. It also does so below the compact
// revision, where only eachChange can tell whether revisions were skipped.
func (d *draft) findChanges(ranges []KeyRange, from int64, maxBytes int) (found []position, ok bool) {
	if from < d.Compacted {
		return nil, false
	}
	saved := int(min(d.Revision-from, maxLeapChanges*revisionsPerChange))
	keysLeft := min(minLeapKeys+saved*keysPerRevision, maxLeapKeys)
	if keysLeft < maxLeapKeys && d.peek(recordKey(d.key[:0], position{from, manyChanges})) != nil {
		keysLeft = maxLeapKeys
	}

	maxFound := min(minLeapChanges+len(ranges)+saved/revisionsPerChange, maxLeapChanges, maxBytes/bytesPerFound)
	affordable := func() bool { return keysLeft >= 0 && len(found) <= maxFound }
	add := func(_, value []byte) bool {
		found = append(found, readVersion(value).position)
		return affordable()
	}
	for _, r := range ranges {
		first, keys := max(r.From, from), span{[]byte(r.Key), []byte(cmp.Or(r.End, "\x00"))}
		d.data.Scan(latestKey(nil, keys.key), keys.tableEnd(), func(key, value []byte) bool {
			keysLeft -= 1 + len(key)/keyBytesPerKey
			if latest := readVersion(value); latest.revision >= first && add(key, value) {
				d.key, d.value = historyKey(d.key[:0], key[1:], latest.position), historyKey(
					d.value[:0], key[1:], endOf(first-1),
				)
				d.data.Scan(d.key, d.value, add)
			}
			return affordable()
		})
		if !affordable() {
			return nil, false
		}
	}

	slices.SortFunc(found, func(a, b position) int {
		return cmp.Or(cmp.Compare(a.revision, b.revision), cmp.Compare(a.sub, b.sub))
	})
	return slices.Compact(found), true // ranges may overlap
}

// eachRecordAt yields the records at positions. Their pairs are valid during the call, even if it
// peeks at other records.
func (d *draft) eachRecordAt(positions []position, yield func(record) bool) {
	var pair []byte
	for _, p := range positions {
		r := d.peekRecord(p)
		pair = append(pair[:0], r.pair...)
		r.pair = pair
		if d.data.Err != nil || !yield(r) {
			return
		}
	}
}
