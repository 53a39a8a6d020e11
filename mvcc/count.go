package mvcc

import (
	"bytes"
	"slices"
	"unsafe"

	"flotilla/mvcc/internal/tree"
)

const (
	// milestoneKeys is how many keys lie between two milestones. Counting that many is cheap next
	// to reading a page of 500 values.
	milestoneKeys = 1024
	// milestoneKeyBytes is the length of key from which milestones lie further apart, so that long
	// keys take no more memory.
	milestoneKeyBytes = 128
	// recordSteps is how many keys can be counted in the time that it takes to pass a short record.
	recordSteps = 4
)

// rangeCount is a cached count of a range at one revision. It has a sample of the keys, called
// milestones, and for each the number of keys from there to the end of the range. It never changes.
//
// Each page of a list has the count of all keys after it. With a rangeCount, a page counts only up
// to the next milestone. A rangeCount is a fact about the keyspace's history, and not about the
// file or the layers. So no write, flush, sweep or rewrite makes it wrong.
type rangeCount struct {
	end      string // as in a span
	revision int64
	// it has served a read at an older revision than the newest, as the later pages of a list are
	past bool
	milestones
}

// milestones uses parallel slices, so that the cached counts of several revisions can share keys.
type milestones struct {
	keys [][]byte // in order; they need not exist
	left []int64  // how many keys the range has from each on
}

func (m *milestones) add(key []byte, left int64) {
	m.keys = append(m.keys, key)
	m.left = append(m.left, left)
}

// next returns the position of the first milestone after key.
func (t *rangeCount) next(key []byte) int {
	i, found := slices.BinarySearchFunc(t.keys, key, bytes.Compare)
	return i + int(boolToInt(found))
}

// memory includes the keys that t shares with other cached counts.
func (t *rangeCount) memory() int64 {
	size := int(unsafe.Sizeof(cachedCount{})) + len(t.end) + cap(t.keys)*int(unsafe.Sizeof(t.keys[0])) + cap(t.left)*8
	for _, key := range t.keys {
		size += cap(key)
	}
	return int64(size)
}

// thinned returns t without those milestones that are fewer than gap keys from the one before.
func (t rangeCount) thinned(gap int64) rangeCount {
	n := 1
	for n < len(t.left) && t.left[n-1]-t.left[n] >= gap {
		n++
	}
	if n == len(t.left) {
		return t
	}
	var kept milestones
	for i, left := range t.left {
		if i == 0 || kept.left[len(kept.left)-1]-left >= gap {
			kept.add(t.keys[i], left)
		}
	}
	t.milestones = kept
	return t
}

// countCached returns what countKeys does, but scans only up to the next milestone. It is for
// queries alone: the draft must have no changes, and d.work is not raised, because the cost depends
// on what this replica has cached.
func (d *draft) countCached(s span, revision int64) int64 {
	t, known := d.rangeCountAt(s.end, revision)
	i, beyond := t.next(s.key), int64(0)
	if i < len(t.keys) {
		s.end, beyond = t.keys[i], t.left[i]
	}

	count, added := d.sampleMilestones(s, revision, beyond)
	if len(added.keys) > 0 {
		t.keys, t.left = slices.Concat(
			t.keys[:i], added.keys, t.keys[i:],
		), slices.Concat(t.left[:i], added.left, t.left[i:])
		known = nil
	}

	t.past = revision < d.Revision
	if len(t.keys) > 0 && d.data.Err == nil {
		d.counts.keep(t, known)
	}
	return count
}

// sampleMilestones scans s, and returns its count and new milestones within it. beyond is the
// number of keys between the end of s and the end of the whole range, and is included in
// all counts.
func (d *draft) sampleMilestones(s span, revision, beyond int64) (count int64, sampled milestones) {
	keys, last := tree.Reader{Map: d.data.Map}, int64(0)
	visit := func(key, value []byte) bool {
		d.step()
		if existsSince(value, revision) || d.versionAt(key[1:], readVersion(value), revision).exists() {
			if count-last >= d.counts.cache.gap*int64(1+len(key)/milestoneKeyBytes) {
				sampled.add(bytes.Clone(key[1:]), -count) // the total is added below
				last = count
				if !keys.Once { // the second scan goes on from here
					return false
				}
			}
			count++
		}
		return d.data.Err == nil
	}
	// The keys up to the first milestone will be counted again. The others will not, so they stay
	// out of the cache of nodes.
	keys.Scan(latestKey(nil, s.key), s.tableEnd(), visit)
	if len(sampled.keys) > 0 {
		keys.Once = true
		keys.Scan(latestKey(nil, sampled.keys[0]), s.tableEnd(), visit)
	}

	if d.data.Err == nil {
		d.data.Err = keys.Err
	}
	for i := range sampled.left {
		sampled.left[i] += count + beyond
	}
	return count + beyond, sampled
}

// rangeCountAt returns the cached count for end and revision, together with its entry. Failing
// that, it derives one from the count of the nearest revision, or returns one without milestones;
// known is then nil.
func (d *draft) rangeCountAt(end []byte, revision int64) (t rangeCount, known *cachedCount) {
	var nearest *cachedCount
	for _, k := range d.counts.kept {
		if k.end == string(end) &&
			k.revision >= d.Compacted &&
			(nearest == nil || k.distance(revision) < nearest.distance(revision)) {
			nearest = k
		}
	}

	switch {
	case nearest == nil:
		return rangeCount{end: string(end), revision: revision}, nil
	case nearest.revision == revision:
		return nearest.rangeCount, nearest
	}

	return rangeCount{
		end:        nearest.end,
		revision:   revision,
		milestones: d.milestonesAt(&nearest.rangeCount, revision),
	}, nil
}

func (t *rangeCount) distance(revision int64) int64 {
	return max(t.revision-revision, revision-t.revision)
}

// milestonesAt returns the milestones of t as they are at another revision. It returns none if the
// changes in between take longer to read than the keys take to count.
func (d *draft) milestonesAt(t *rangeCount, revision int64) milestones {
	steps := t.left[0]
	if t.distance(revision) > steps/recordSteps {
		return milestones{}
	}

	// net new keys between milestones, indexed by rangeCount.next; gains[0] is ignored
	gains := make([]int64, 1+len(t.keys))
	var slot int // the index in gains of the last record's key
	// head.obsolete after the last record, if that has replaced no pair
	var obsolete int64
	// A record changes the count by +1 if its key exists afterwards, and by -1 if it existed
	// before. The pair's version does not show the latter, because an imported history may have
	// gaps. But draft.index raises head.obsolete when it replaces a pair, and each record has the
	// value from before its change. So subtractReplaced makes the subtraction one record late, when
	// that value is known.
	subtractReplaced := func(after int64) {
		gains[slot], slot = gains[slot]-boolToInt(after > obsolete), 0
	}
	defer func(once bool) { d.data.Once = once }(d.data.Once)

	d.data.Once = true
	d.eachRecord(position{min(t.revision, revision) + 1, 0}, d.Revision, func(r record) bool {
		subtractReplaced(r.obsolete)
		if r.revision > max(t.revision, revision) {
			return false
		}
		if key := r.decode().Key; t.end == "\x00" || string(key) < t.end {
			slot, obsolete = t.next(key), r.obsolete+boolToInt(r.deleted)*int64(len(r.pair)+recordOverhead)
			gains[slot] += boolToInt(!r.deleted)
		}
		steps -= recordSteps + int64(len(r.pair)/(recordSteps*stepBytes))
		return steps >= 0 && d.data.Err == nil
	})
	subtractReplaced(d.obsolete)
	if steps < 0 {
		return milestones{}
	}

	left, gain := gains[1:], int64(0) // each gain is read before a count takes its place
	for i := range slices.Backward(left) {
		if revision > t.revision {
			gain += gains[1+i]
		} else {
			gain -= gains[1+i]
		}
		left[i] = t.left[i] + gain
	}
	return milestones{t.keys, left}
}
