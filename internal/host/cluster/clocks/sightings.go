package clocks

import (
	"cmp"
	"slices"
)

const (
	// maxSightings bounds the clocks that a node remembers. Each restart adds one.
	maxSightings = 64
	// maxMillis bounds the numbers in a reading, so that no sum overflows. It is 35,000 years.
	maxMillis = 1 << 50
)

// sighting is a clock that a node has seen. The clock shows the node's uptime plus offset, and was
// last seen at the uptime at, which is negative for a time before the node's start. All times in
// this file are in milliseconds.
type sighting struct{ offset, at int64 }

// sightings are the clocks that may be the slowest of some period.
//
// Invariants:
//   - Both offset and at rise along the list. A clock is of no interest once a slower one has been
//     seen later.
//   - There are at most maxSightings.
type sightings []sighting

// readings is the content of File, and a node's answer to its peers. Format is 1.
type readings struct {
	Format uint64
	Of     []reading
}

// reading is a sighting that does not depend on a node's uptime. Shows is the clock's time now, in
// Unix milliseconds, and Age is how long ago it was last seen.
type reading struct{ Shows, Age uint64 }

// add remembers a clock, unless one that is at least as slow has been seen since.
func (list *sightings) add(s sighting) {
	covers := func(a, b sighting) bool { return a.offset <= b.offset && a.at >= b.at }
	if slices.ContainsFunc(*list, func(old sighting) bool { return covers(old, s) }) {
		return
	}
	*list = append(slices.DeleteFunc(*list, func(old sighting) bool { return covers(s, old) }), s)
	slices.SortFunc(*list, func(a, b sighting) int { return cmp.Compare(a.at, b.at) })
	if len(*list) > maxSightings {
		list.joinClosest()
	}
}

// joinClosest replaces the two clocks that differ least by the slower one, which then counts as
// seen when the other was. That can only delay an expiry.
func (list *sightings) joinClosest() {
	all, closest := *list, 0
	for i := range len(all) - 1 {
		if all[i+1].offset-all[i].offset < all[closest+1].offset-all[closest].offset {
			closest = i
		}
	}
	all[closest].at = all[closest+1].at
	*list = slices.Delete(all, closest+1, closest+2)
}

// slowest returns the time of the slowest clock that was seen within period before uptime, or else
// that of the last clock. The list must not be empty.
func (list sightings) slowest(uptime, period int64) int64 {
	for _, s := range list {
		if uptime-s.at <= period {
			return uptime + s.offset
		}
	}
	return uptime + list[len(list)-1].offset
}

// read returns the readings of all clocks at uptime.
func (list sightings) read(uptime int64) (all []reading) {
	for _, s := range list {
		all = append(all, reading{Shows: uint64(max(uptime+s.offset, 0)), Age: uint64(uptime - s.at)})
	}
	return all
}

// merge adds readings that hold at uptime.
func (list *sightings) merge(other readings, uptime int64) {
	for _, r := range other.Of {
		if r.Shows < maxMillis && r.Age < maxMillis {
			list.add(sighting{offset: int64(r.Shows) - uptime, at: uptime - int64(r.Age)})
		}
	}
}
