package mvcc

import (
	"bytes"
	"slices"
	"unsafe"

	"flotilla/mvcc/internal/tree"
)

const (
	// milestoneKeys is how many keys lie between two milestones. Counting them costs a small part of a page of 500.
	milestoneKeys = 1024
	// milestoneKeyBytes is the length of key from which milestones lie further apart, so that long keys take no more memory.
	milestoneKeyBytes = 128
	// recordSteps is how many keys can be counted in the time that it takes to pass a short record.
	recordSteps = 4
)

// tally says how many keys a range had at one revision, from each of its milestones on. It never changes.
//
// Each page of a list has the count of all keys after it. With a tally, a page counts only up to the next milestone. A tally is a
// fact about the keyspace's history, and not about the file or the layers. So no write, flush, sweep or rewrite makes it wrong.
type tally struct {
	end        string // as in a span
	revision   int64
	past       bool        // it was used after its revision had ceased to be the newest
	milestones []milestone // in the order of their keys
}

type milestone struct {
	key  []byte // need not exist
	left int64  // the keys from there to the end
}

// next returns the position of the first milestone after key.
func (t *tally) next(key []byte) int {
	i, found := slices.BinarySearchFunc(t.milestones, key, func(m milestone, key []byte) int { return bytes.Compare(m.key, key) })
	return i + int(flag(found))
}

// memory includes the keys that t shares with other tallies.
func (t *tally) memory() int64 {
	size := int(unsafe.Sizeof(keptTally{})) + len(t.end) + cap(t.milestones)*int(unsafe.Sizeof(milestone{}))
	for _, m := range t.milestones {
		size += cap(m.key)
	}
	return int64(size)
}

// thinned returns t without those milestones that are fewer than gap keys from the one before.
func (t tally) thinned(gap int64) tally {
	kept := make([]milestone, 0, min(int64(len(t.milestones)), 1+t.milestones[0].left/gap))
	for _, m := range t.milestones {
		if len(kept) == 0 || kept[len(kept)-1].left-m.left >= gap {
			kept = append(kept, m)
		}
	}
	t.milestones = kept
	return t
}

// countByTally is countKeys for a draft without changes. It does not count the work, which here differs between replicas.
func (d *draft) countByTally(s span, revision int64) int64 {
	t, known := d.tallyAt(s.end, revision)
	i, beyond := t.next(s.key), int64(0)
	if i < len(t.milestones) {
		s.end, beyond = t.milestones[i].key, t.milestones[i].left
	}
	count, added := d.placeMilestones(s, revision, beyond)
	if len(added) > 0 {
		t.milestones, known = slices.Concat(t.milestones[:i], added, t.milestones[i:]), nil
	}
	if t.past = revision < d.Revision; len(t.milestones) > 0 && d.data.Err == nil {
		d.tallies.keep(t, known)
	}
	return count
}

// placeMilestones counts the keys of s and beyond more that follow it, and returns milestones for s.
func (d *draft) placeMilestones(s span, revision, beyond int64) (count int64, placed []milestone) {
	keys, last := tree.Reader{Map: d.data.Map}, int64(0)
	visit := func(key, value []byte) bool {
		d.step()
		if existsSince(value, revision) || d.versionAt(key[1:], readVersion(value), revision).exists() {
			if count-last >= d.tallies.cache.gap*int64(1+len(key)/milestoneKeyBytes) {
				placed, last = append(placed, milestone{bytes.Clone(key[1:]), -count}), count
				if !keys.Once {
					return false
				}
			}
			count++
		}
		return d.data.Err == nil
	}
	// The keys up to the first milestone will be counted again. The others will not, so they stay out of the cache of nodes.
	if keys.Scan(latestKey(nil, s.key), s.tableEnd(), visit); len(placed) > 0 {
		keys.Once = true
		keys.Scan(latestKey(nil, placed[0].key), s.tableEnd(), visit)
	}
	if d.data.Err == nil {
		d.data.Err = keys.Err
	}
	for i := range placed {
		placed[i].left += count + beyond
	}
	return count + beyond, placed
}

// tallyAt returns a tally, which may lack milestones. If the cache has that very one, known is its entry.
func (d *draft) tallyAt(end []byte, revision int64) (t tally, known *keptTally) {
	var nearest *keptTally
	for _, k := range d.tallies.kept {
		if k.end == string(end) && k.revision >= d.Compacted && (nearest == nil || k.distance(revision) < nearest.distance(revision)) {
			nearest = k
		}
	}
	switch {
	case nearest == nil:
		return tally{end: string(end), revision: revision}, nil
	case nearest.revision == revision:
		return nearest.tally, nearest
	}
	return tally{end: nearest.end, revision: revision, milestones: d.carry(&nearest.tally, revision)}, nil
}

func (t *tally) distance(revision int64) int64 { return max(t.revision-revision, revision-t.revision) }

// carry returns the milestones of t as they are at another revision. It returns none if the changes in between take longer to read
// than the keys take to count.
func (d *draft) carry(t *tally, revision int64) []milestone {
	steps := t.milestones[0].left
	if t.distance(revision) > steps/recordSteps {
		return nil
	}
	gains := make([]int64, 1+len(t.milestones)) // by tally.next; the first is for the keys that no milestone counts
	var place int                               // of the last record's key
	var obsolete int64                          // head.obsolete after the last record, if that has replaced no pair
	// A record's own pair does not prove whether its key existed before, because an imported history may have gaps. But draft.index has
	// then added to head.obsolete, and the next record shows that.
	settle := func(after int64) { gains[place], place = gains[place]-flag(after > obsolete), 0 }
	defer func(once bool) { d.data.Once = once }(d.data.Once)
	d.data.Once = true
	d.eachRecord(position{min(t.revision, revision) + 1, 0}, d.Revision, func(r record) bool {
		if settle(r.obsolete); r.revision > max(t.revision, revision) {
			return false
		}
		if key := r.decode().Key; t.end == "\x00" || string(key) < t.end {
			place, obsolete = t.next(key), r.obsolete+flag(r.deleted)*int64(len(r.pair)+recordOverhead)
			gains[place] += flag(!r.deleted)
		}
		steps -= recordSteps + int64(len(r.pair)/(recordSteps*stepBytes))
		return steps >= 0 && d.data.Err == nil
	})
	if settle(d.obsolete); steps < 0 {
		return nil
	}
	carried, gain := slices.Clone(t.milestones), int64(0)
	for i := range slices.Backward(carried) {
		if revision > t.revision {
			gain += gains[1+i]
		} else {
			gain -= gains[1+i]
		}
		carried[i].left += gain
	}
	return carried
}
