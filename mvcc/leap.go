package mvcc

import (
	"cmp"
	"slices"
)

// A watch that is far behind has two ways to catch up. A walk reads all records since its revision,
// and filters them. A leap searches the index for the watched keys, and reads only their records.
// The leap is faster if few keys are watched and many others have changed.
//
// A record is one change of a key. It is stored under its position, which is a revision and a
// number within that revision (sub). The index is sorted by key, and has an entry, called a
// version, for each record, which gives that record's position. It consists of two tables: one with
// the latest version of each key (latestKey), and one with the replaced versions (historyKey).
// Records and index lie in one ordered map, d.data. The draft d is the state of the keyspace as a
// query sees it. A watch gets its records in portions called slices, one for each query.
//
// These limits make a search of the index give up when a walk would be cheaper.
const (
	// A search may scan minLeapKeys keys of the index, and keysPerRevision more for each revision
	// that the watch is behind, up to maxLeapKeys. For 100 revisions that is 2,048 + 12,800 keys.
	// Scanning maxLeapKeys takes about as long as one slice of a walk. A long key counts as one
	// more key for each keyBytesPerKey of its length.
	minLeapKeys     = 2 << 10
	maxLeapKeys     = 64 << 10
	keysPerRevision = 128
	keyBytesPerKey  = 128
	// If the first revision that the watch needs has more than manyChanges changes, a walk is
	// costly however few revisions follow. A search may then scan maxLeapKeys.
	manyChanges = 2 << 10
	// A search may find minLeapChanges changes, one more for each range, and one more for every
	// revisionsPerChange revisions, up to maxLeapChanges. For one range and 1,600 revisions that is
	// 256 + 1 + 100 changes. Each change takes two lookups, so a walk is cheaper if the watched
	// keys have a large share of the changes.
	minLeapChanges     = 256
	maxLeapChanges     = 4 << 10
	revisionsPerChange = 16
	// bytesPerFound is how much a found change counts towards SliceQuery.MaxBytes. It is the memory
	// of its position in a growing list.
	bytesPerFound = 32
	// If a search gives up, the query is answered by a short walk, of at most fallbackBytes.
	fallbackBytes = 4 << 10
)

// KeyRange stands for the changes of the keys from Key up to End, at revision From and later. An
// empty End is above all keys.
type KeyRange struct {
	Key, End string
	From     int64
}

// findChanges searches the index for the changes in ranges, starting at revision from. It returns
// their positions in order. Its work does not depend on the changes of other keys. Deletions are
// found too, since they also have versions.
//
// It gives up, with ok false, if the ranges have too many keys or changes. It also gives up if from
// is below the compact revision, where only a walk (eachChange) can tell whether revisions are
// missing.
func (d *draft) findChanges(ranges []KeyRange, from int64, maxBytes int) (found []position, ok bool) {
	if from < d.Compacted {
		return nil, false
	}
	keysLeft, maxFound := d.leapBudgets(from, len(ranges), maxBytes)
	affordable := func() bool { return keysLeft >= 0 && len(found) <= maxFound }
	add := func(_, value []byte) bool {
		found = append(found, readVersion(value).position)
		return affordable()
	}
	for _, r := range ranges {
		oldestWanted := max(r.From, from)
		// In a span, the end "\x00" is above all keys.
		keys := span{[]byte(r.Key), []byte(cmp.Or(r.End, "\x00"))}
		d.data.Scan(latestKey(nil, keys.key), keys.tableEnd(), func(key, value []byte) bool {
			keysLeft -= 1 + len(key)/keyBytesPerKey
			latest := readVersion(value)
			if latest.revision < oldestWanted {
				return affordable()
			}
			if !add(key, value) {
				return false
			}

			// Add the key's replaced versions too, back to oldestWanted. They are sorted newest
			// first. d.key and d.value serve as buffers for the two bounds of the scan.
			clientKey := key[1:]
			d.key = historyKey(d.key[:0], clientKey, latest.position)
			d.value = historyKey(d.value[:0], clientKey, endOf(oldestWanted-1))
			d.data.Scan(d.key, d.value, add)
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

// leapBudgets returns how many keys a search from the revision from may scan, and how many changes
// it may find. The constants above give the rules.
func (d *draft) leapBudgets(from int64, ranges, maxBytes int) (maxKeys, maxFound int) {
	revisions := int(min(d.Revision-from, maxLeapChanges*revisionsPerChange))
	maxKeys = min(minLeapKeys+revisions*keysPerRevision, maxLeapKeys)
	// A record at position {from, manyChanges} exists only if revision from has more than
	// manyChanges changes.
	if maxKeys < maxLeapKeys && d.peek(recordKey(d.key[:0], position{from, manyChanges})) != nil {
		maxKeys = maxLeapKeys
	}

	maxFound = min(minLeapChanges+ranges+revisions/revisionsPerChange, maxLeapChanges, maxBytes/bytesPerFound)
	return maxKeys, maxFound
}

// eachRecordAt yields the records at positions. A record's pair (its encoded key and value) is
// copied into a buffer, so that it stays valid until yield returns, even if yield reads other
// records.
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
