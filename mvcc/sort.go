package mvcc

import (
	"bytes"
	"cmp"
	"slices"
)

const (
	// maxSortBytes bounds the values that a sort keeps in memory. It asks the meter for sortStep of
	// them at a time.
	maxSortBytes = 256 << 20
	sortStep     = 1 << 20
	// valueOverhead is the memory of a kept value besides its bytes.
	valueOverhead = 96

	// A sort with a limit keeps only the best keys once it has seen this many. Up to there, ties
	// come out as in etcd. Beyond maxSortedByCommand a transaction has used up its steps, so no
	// later operation depends on the order of ties.
	maxSortedByQuery   = 1 << 16
	maxSortedByCommand = 1 << 20
)

// sorts reports whether the response to r has another order than that of the keys.
func (r *rangeRequest) sorts() bool { return r.target != byKey || r.order == orderDescend }

// sortedRange answers a range that sorts, and that has more candidates than the first pass
// has kept.
func (d *draft) sortedRange(r *rangeRequest, s *rangeStats) error {
	defer func() { d.scratch = 0 }()
	each, capacity := int64(hitBytes), s.candidates
	if r.keysOnly {
		// a key keeps its node of the tree in memory
		each += s.keyBytes/s.candidates + recordOverhead
	}
	if !s.more(r) { // all are answered, so the length of the response needs no sort
		if err := d.checkLimit(s.responseSize); err != nil {
			return err
		} else if d.skipped > 0 || !d.reserveScratch(capacity*each) {
			d.skipped += int(s.responseSize.bytes)
			return nil
		}
	} else {
		if err := d.checkLimit(encodedSize{counted: r.limit * s.smallest}); err != nil {
			return err
		}
		capacity = min(capacity, max(d.sortedAtOnce(r, s), r.limit+r.limit/4))
		if err := d.requireScratch(capacity * each); err != nil {
			return err
		}
	}

	hits := make([]hit, 0, capacity)
	for h := range d.candidatesAgain(r, s) {
		if len(hits) == cap(hits) {
			hits = d.sortAndLimit(r, hits)
			if r.target == byKey {
				slices.Reverse(hits) // back into the order of keys
			}
		}
		if !r.keysOnly {
			h.key = nil
		}
		hits = append(hits, h)
	}
	return d.appendHits(r, d.sortAndLimit(r, hits))
}

// sortedAtOnce returns how many candidates a sort with a limit may gather before it drops
// the worst.
func (d *draft) sortedAtOnce(r *rangeRequest, s *rangeStats) int64 {
	switch longest := (encodedSize{counted: responseTail + r.limit*(s.largest+pairFraming)}); {
	case d.isQuery || r.target == byKey:
		return maxSortedByQuery
	case s.smallest != s.largest && d.checkLimit(longest) != nil:
		// the order of ties may decide whether the command is refused, so it must be that of
		// every version
		return s.candidates
	}
	return maxSortedByCommand
}

// sortAndLimit sorts hits as r asks, and cuts them to its limit. For a sort by key, they must be in
// the order of their keys.
func (d *draft) sortAndLimit(r *rangeRequest, hits []hit) []hit {
	switch {
	case r.target != byKey:
		d.sort(r, hits)
	case r.order == orderDescend:
		slices.Reverse(hits)
	}
	if r.limit > 0 && int64(len(hits)) > r.limit {
		return hits[:r.limit]
	}
	return hits
}

// sort is unstable in the way of package sort, so that ties come out as in etcd.
func (d *draft) sort(r *rangeRequest, hits []hit) {
	defer func(scratch int64) { d.scratch = scratch }(d.scratch)
	valueOf := d.valueCache()
	slices.SortFunc(hits, func(a, b hit) int {
		d.step()
		if r.order == orderDescend {
			a, b = b, a
		}
		switch r.target {
		case byVersion:
			return cmp.Compare(a.count, b.count)
		case byCreate:
			return cmp.Compare(a.created, b.created)
		case byMod:
			return cmp.Compare(a.revision, b.revision)
		}
		return bytes.Compare(valueOf(a.position), valueOf(b.position))
	})
}

// valueCache returns a function that reads values. Those that it has no memory to keep are read
// again each time.
func (d *draft) valueCache() func(position) []byte {
	values := map[position][]byte{}
	used := 0
	allowed := 0
	full := false
	return func(p position) []byte {
		value, known := values[p]
		if known || d.data.Err != nil {
			return value
		}
		value = bytes.Clone(d.peekRecord(p).decode().Value)
		for !full && used+len(value)+valueOverhead > allowed {
			full = allowed >= maxSortBytes || !d.reserveScratch(sortStep)
			if !full {
				allowed += sortStep
			}
		}
		if !full {
			values[p], used = value, used+len(value)+valueOverhead
		}
		return value
	}
}
