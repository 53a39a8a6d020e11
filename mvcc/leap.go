package mvcc

import (
	"cmp"
	"slices"
)

// A watch that is far behind has two ways to catch up. A walk reads all records since its revision,
// and filters them. A leap searches the index for the watched keys, and reads only their records.
// The leap wins if few keys are watched and many others have changed. These limits make a search
// give up when a walk would be cheaper.
const (
	// A search may scan minLeapKeys keys of the index, and keysPerRevision more for each revision
	// that it spares the watch, up to maxLeapKeys. That takes about as long as one slice of a walk.
	// A long key counts once more for each keyBytesPerKey of its length.
	minLeapKeys     = 2 << 10
	maxLeapKeys     = 64 << 10
	keysPerRevision = 128
	keyBytesPerKey  = 128
	// If the first revision alone has more than manyChanges changes, a search may scan maxLeapKeys.
	manyChanges = 2 << 10
	// A search may find minLeapChanges changes, one more for each range, and one more for every
	// revisionsPerChange revisions, up to maxLeapChanges. Each change takes two lookups, so a walk
	// is cheaper where the changes are dense.
	minLeapChanges     = 256
	maxLeapChanges     = 4 << 10
	revisionsPerChange = 16
	// bytesPerFound is how much a found change counts towards SliceQuery.MaxBytes. It is the memory
	// of its position in a growing list.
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
	// Set the two budgets, for keys scanned and for changes found, from the number of revisions
	// that the watch is behind. The constants above give the rules.
	revisions := int(min(d.Revision-from, maxLeapChanges*revisionsPerChange))
	keysLeft := min(minLeapKeys+revisions*keysPerRevision, maxLeapKeys)
	// A record with the sub-revision manyChanges exists only if the first revision has that many.
	if keysLeft < maxLeapKeys && d.peek(recordKey(d.key[:0], position{from, manyChanges})) != nil {
		keysLeft = maxLeapKeys
	}

	maxFound := min(minLeapChanges+len(ranges)+revisions/revisionsPerChange, maxLeapChanges, maxBytes/bytesPerFound)
	affordable := func() bool { return keysLeft >= 0 && len(found) <= maxFound }
	add := func(_, value []byte) bool {
		found = append(found, readVersion(value).position)
		return affordable()
	}
	for _, r := range ranges {
		first := max(r.From, from)
		keys := span{[]byte(r.Key), []byte(cmp.Or(r.End, "\x00"))}
		d.data.Scan(latestKey(nil, keys.key), keys.tableEnd(), func(key, value []byte) bool {
			keysLeft -= 1 + len(key)/keyBytesPerKey
			if latest := readVersion(value); latest.revision >= first && add(key, value) {
				// Add the key's earlier versions too, back to the revision first.
				d.key = historyKey(d.key[:0], key[1:], latest.position)
				d.value = historyKey(d.value[:0], key[1:], endOf(first-1))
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
