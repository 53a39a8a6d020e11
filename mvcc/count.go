package mvcc

import (
	"bytes"
	"slices"
	"unsafe"

	"flotilla/mvcc/internal/tree"
)

const (
	// milestoneKeys is how many keys lie between two milestones, which are the keys at which a
	// count is cached (see rangeCount). Counting that many keys is cheap next to reading a page of
	// 500 values.
	milestoneKeys = 1024
	// milestoneKeyBytes spreads out the milestones of long keys, so that they take no more memory
	// than those of short ones. For example, milestones are 1,024 keys apart if the keys have 100
	// bytes, and 2,048 keys apart if they have 200.
	milestoneKeyBytes = 128
	// recordSteps is the cost of reading a short record, in steps. A step is the time that it takes
	// to count one key.
	recordSteps = 4
)

// rangeCount is a cached count of the keys in a range at one revision.
//
// etcd returns with each page of a list the count of all remaining keys, so a paged list would scan
// its range once for each page. To avoid that, a rangeCount has a sample of the keys, called
// milestones, and for each the number of keys from there to the end of the range. A page then scans
// only up to the next milestone:
//
//	keys:        a  b  c  d  e  f  g  h
//	milestones:           d:5      g:2
//	count from b = 2 (scanned: b, c) + 5
//
// A range is identified by its end alone, because each page begins at another key. A rangeCount
// never changes. It is a fact about the keyspace's history, and not about how that is stored, so no
// later write, and no maintenance of the file, makes it wrong.
//
// The counting is done by a draft (d), which is a query's private view of the keyspace. It reads
// the keyspace's file through d.data. A record is the stored form of one change of one key.
//
// Two caches appear in this file. d.counts has the cached rangeCounts. The other holds nodes of the
// file's tree, and a reader with Once set bypasses it.
type rangeCount struct {
	end      string // the end of the range; "\x00" means that it has no end
	revision int64
	// servedOldRead says that the count has served a read at an older revision than the newest. The
	// later pages of a list are such reads. The cache keeps such a count when one for a newer
	// revision arrives, because the list may still be under way.
	servedOldRead bool
	milestones
}

// milestones is a list of sampled keys with their counts. It uses parallel slices, so that the
// cached counts of several revisions can share the keys.
type milestones struct {
	keys      [][]byte // in order; they need not exist
	keysToEnd []int64  // for each key, the number of keys from it to the end of the range
}

func (m *milestones) add(key []byte, left int64) {
	m.keys = append(m.keys, key)
	m.keysToEnd = append(m.keysToEnd, left)
}

// milestoneAfter returns the index of the first milestone after key.
func (c *rangeCount) milestoneAfter(key []byte) int {
	i, found := slices.BinarySearchFunc(c.keys, key, bytes.Compare)
	return i + int(boolToInt(found))
}

// memory returns the bytes that c takes, including the keys that it shares with other
// cached counts.
func (c *rangeCount) memory() int64 {
	size := int(unsafe.Sizeof(cachedCount{})) + len(c.end) + cap(c.keys)*int(unsafe.Sizeof(c.keys[0])) +
		cap(c.keysToEnd)*8
	for _, key := range c.keys {
		size += cap(key)
	}
	return int64(size)
}

// thinned returns c without the milestones that are fewer than gap keys from the one before.
func (c rangeCount) thinned(gap int64) rangeCount {
	// Return c itself, without allocating, if all milestones are far enough apart.
	n := 1
	for n < len(c.keysToEnd) && c.keysToEnd[n-1]-c.keysToEnd[n] >= gap {
		n++
	}
	if n == len(c.keysToEnd) {
		return c
	}
	var kept milestones
	for i, left := range c.keysToEnd {
		if i == 0 || kept.keysToEnd[len(kept.keysToEnd)-1]-left >= gap {
			kept.add(c.keys[i], left)
		}
	}
	c.milestones = kept
	return c
}

// countCached returns the number of keys in s at revision, as countKeys does, but uses the cached
// counts. It scans only up to the next milestone, and caches the milestones that it samples on
// the way.
//
// It is for queries only. The draft must have no changes. The cost is not added to d.work, the
// effort that limits a transaction, because that must be the same on all replicas, and their
// caches differ.
func (d *draft) countCached(s span, revision int64) int64 {
	cached, unchanged := d.rangeCountAt(s.end, revision)
	// Cut the span off at the next milestone. beyond is the known count from there on.
	i, beyond := cached.milestoneAfter(s.key), int64(0)
	if i < len(cached.keys) {
		s.end, beyond = cached.keys[i], cached.keysToEnd[i]
	}

	count, added := d.sampleMilestones(s, revision, beyond)
	if len(added.keys) > 0 {
		cached.keys = slices.Concat(cached.keys[:i], added.keys, cached.keys[i:])
		cached.keysToEnd = slices.Concat(cached.keysToEnd[:i], added.keysToEnd, cached.keysToEnd[i:])
		// The milestones differ from those of the cache's entry, so they must be stored anew.
		unchanged = nil
	}

	cached.servedOldRead = revision < d.Revision
	if len(cached.keys) > 0 && d.data.Err == nil {
		d.counts.keep(cached, unchanged)
	}
	return count
}

// sampleMilestones scans s, and returns its count and new milestones within it. beyond is the
// number of keys between the end of s and the end of the whole range, and is included in
// all counts.
func (d *draft) sampleMilestones(s span, revision, beyond int64) (count int64, sampled milestones) {
	// The scan has a reader of its own, so that it can bypass the cache (Once) without affecting d.
	// countAtMilestone is the value that count had at the latest milestone.
	reader, countAtMilestone := tree.Reader{Map: d.data.Map}, int64(0)
	visit := func(key, value []byte) bool {
		d.step()
		// Count the key if it exists at revision. existsSince is the fast path, for a key that has
		// not changed since. key[1:] is the client's key, without the table's byte.
		exists := existsSince(value, revision) || d.versionAt(key[1:], readVersion(value), revision).exists()
		if !exists {
			return d.data.Err == nil
		}

		gap := d.counts.cache.gap * int64(1+len(key)/milestoneKeyBytes)
		if count-countAtMilestone >= gap {
			// For now, store the number of keys before the milestone. It is converted below.
			sampled.add(bytes.Clone(key[1:]), count)
			countAtMilestone = count
			if !reader.Once { // the second scan, below, goes on from here
				return false
			}
		}
		count++
		return d.data.Err == nil
	}

	// Scan in two parts. Later pages will count the keys up to the first milestone again, so their
	// tree nodes go into the cache. The keys after that milestone will not be counted again, so
	// their nodes bypass the cache.
	reader.Scan(latestKey(nil, s.key), s.tableEnd(), visit)
	if len(sampled.keys) > 0 {
		reader.Once = true
		reader.Scan(latestKey(nil, sampled.keys[0]), s.tableEnd(), visit)
	}

	if d.data.Err == nil {
		d.data.Err = reader.Err
	}
	total := count + beyond
	for i, keysBefore := range sampled.keysToEnd {
		sampled.keysToEnd[i] = total - keysBefore
	}
	return total, sampled
}

// rangeCountAt returns the count of the range that ends at end, at revision. If that count is
// cached, cacheEntry is its entry in the cache. Otherwise cacheEntry is nil, and the count is
// derived from the cached count of the nearest revision. If there is none, the count has no
// milestones.
func (d *draft) rangeCountAt(end []byte, revision int64) (count rangeCount, cacheEntry *cachedCount) {
	var nearest *cachedCount
	for _, entry := range d.counts.kept {
		if entry.end != string(end) || entry.revision < d.Compacted {
			continue
		}
		if nearest == nil || entry.distance(revision) < nearest.distance(revision) {
			nearest = entry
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

func (c *rangeCount) distance(revision int64) int64 {
	return max(c.revision-revision, revision-c.revision)
}

// milestonesAt returns the milestones of base with their counts as they are at another revision. It
// reads the records between the two revisions, and adjusts each count by the keys that were created
// and deleted. It returns no milestones if reading those records takes longer than counting the
// keys again.
func (d *draft) milestonesAt(base *rangeCount, revision int64) milestones {
	// The budget is the cost of counting again: one step for each key from the first milestone on.
	// Each revision has at least one record, so a great distance exceeds the budget for certain.
	stepsLeft := base.keysToEnd[0]
	if base.distance(revision) > stepsLeft/recordSteps {
		return milestones{}
	}

	// Bypass the cache while reading the records, and restore the setting afterwards.
	defer func(once bool) { d.data.Once = once }(d.data.Once)
	d.data.Once = true

	tally := keyGains{base: base, gains: make([]int64, 1+len(base.keys))}
	d.eachRecord(position{min(base.revision, revision) + 1, 0}, d.Revision, func(r record) bool {
		tally.settleLast(r.obsolete)
		if r.revision > max(base.revision, revision) {
			return false
		}
		tally.add(r)
		stepsLeft -= recordSteps + int64(len(r.pair)/(recordSteps*stepBytes))
		return stepsLeft >= 0 && d.data.Err == nil
	})
	// If the loop has read the newest record, the keyspace's current total is the one after it.
	tally.settleLast(d.obsolete)
	if stepsLeft < 0 {
		return milestones{}
	}
	return milestones{base.keys, tally.countsAt(revision)}
}

// keyGains adds up how a series of records changes the number of keys between the milestones of
// base.
//
// A record changes the number by +1 if its key exists afterwards, and by -1 if it existed before.
// The record itself does not show whether the key existed before. Its version number does not tell,
// because an imported history may have gaps in its versions.
//
// But the keyspace keeps a running total of obsolete bytes (head.obsolete), which rises when a
// change replaces a pair. Each record stores the total from before its own change. So each record
// is counted in two steps:
//
//  1. add counts the +1.
//  2. settleLast gets the total from the next record, and counts the -1 if that total has risen.
type keyGains struct {
	base *rangeCount
	// gains[i] is the net number of keys that were created between milestone i-1 and milestone i.
	gains []int64

	// slot is the index in gains of the last record's key. obsoleteIfNoneReplaced is the total that
	// follows that record if it has replaced no pair.
	slot                   int
	obsoleteIfNoneReplaced int64
}

// ignoredSlot is the index in keyGains.gains for the keys before the first milestone, which no
// count includes.
const ignoredSlot = 0

// add counts the key of r if it exists after r. It skips a key beyond the end of the range.
func (g *keyGains) add(r record) {
	key := r.decode().Key
	unbounded := g.base.end == "\x00"
	if !unbounded && string(key) >= g.base.end {
		return
	}
	g.slot = g.base.milestoneAfter(key)
	g.obsoleteIfNoneReplaced = r.obsolete
	if r.deleted {
		// A deletion's own record counts as obsolete immediately.
		g.obsoleteIfNoneReplaced += int64(len(r.pair) + recordOverhead)
	} else {
		g.gains[g.slot]++
	}
}

// settleLast subtracts the key of the last record if it existed before that record. obsoleteAfter
// is the total after the record. Further calls have no effect until add has counted another record.
func (g *keyGains) settleLast(obsoleteAfter int64) {
	if obsoleteAfter > g.obsoleteIfNoneReplaced {
		g.gains[g.slot]--
	}
	g.slot = ignoredSlot
}

// countsAt returns the count of each milestone at revision. The result overwrites g.gains.
func (g *keyGains) countsAt(revision int64) []int64 {
	// Sum the gains from the end of the range backwards. They are added for a revision after base,
	// and subtracted for one before it.
	counts := g.gains[1:]
	var sum int64
	for i, gain := range slices.Backward(counts) {
		if revision > g.base.revision {
			sum += gain
		} else {
			sum -= gain
		}
		counts[i] = g.base.keysToEnd[i] + sum
	}
	return counts
}
