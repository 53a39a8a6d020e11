package mvcc

import (
	"bytes"
	"cmp"
	"slices"
)

const (
	// maxSortBytes bounds the values that a sort keeps in memory. The sort asks the meter for
	// sortStep bytes at a time.
	maxSortBytes = 256 << 20
	sortStep     = 1 << 20
	// valueOverhead is the memory of a kept value besides its bytes.
	valueOverhead = 96

	// A sort with a limit gathers at most this many candidates (keys that pass the filters), and
	// then drops all but the best. Below that number, ties come out in the same order as in etcd. A
	// transaction with more than maxSortedByCommand candidates has exceeded its bound on work, so
	// no later operation depends on the order of its ties.
	maxSortedByQuery   = 1 << 16
	maxSortedByCommand = 1 << 20
)

// sorts reports whether the response to r has another order than that of the keys.
func (r *rangeRequest) sorts() bool { return r.target != byKey || r.order == orderDescend }

// sortedRange answers a sorted range that has more candidates than the first pass (range.go) has
// kept. It gathers them in a second pass. With a limit, it sorts and cuts the list whenever that is
// full, so its memory is bounded.
func (d *draft) sortedRange(r *rangeRequest, stats *rangeStats) error {
	defer func() { d.scratch = 0 }()
	bytesPerHit, capacity := int64(hitBytes), stats.candidates
	if r.keysOnly {
		// A key keeps its tree node in memory.
		bytesPerHit += stats.keyBytes/stats.candidates + recordOverhead
	}

	// All candidates are in the response, so its length is known without a sort. If there is no
	// memory, only count that length.
	if !stats.more(r) {
		if err := d.checkLimit(stats.responseSize); err != nil {
			return err
		} else if d.skipped > 0 || !d.reserveScratch(capacity*bytesPerHit) {
			d.skipped += int(stats.responseSize.bytes)
			return nil
		}
	} else {
		// Only the best r.limit candidates are in the response. Refuse early if even the smallest
		// pairs would be too large. The list must hold a quarter more than the limit, so that each
		// cut makes room.
		if err := d.checkLimit(encodedSize{counted: r.limit * stats.smallest}); err != nil {
			return err
		}
		capacity = min(capacity, max(d.sortedAtOnce(r, stats), r.limit+r.limit/4))
		if err := d.requireScratch(capacity * bytesPerHit); err != nil {
			return err
		}
	}

	hits := make([]hit, 0, capacity)
	for h := range d.candidatesAgain(r, stats) {
		if len(hits) == cap(hits) {
			hits = d.sortAndLimit(r, hits)
			if r.target == byKey {
				slices.Reverse(hits) // back into the order of keys
			}
		}
		if !r.keysOnly {
			// The stored pair has the key, so do not keep its tree node in memory.
			h.key = nil
		}
		hits = append(hits, h)
	}
	return d.appendHits(r, d.sortAndLimit(r, hits))
}

// sortedAtOnce returns how many candidates a sort with a limit may gather before it drops
// the worst.
func (d *draft) sortedAtOnce(r *rangeRequest, stats *rangeStats) int64 {
	// longest is the size of the response if all its pairs are as large as the largest candidate.
	switch longest := (encodedSize{counted: responseTail + r.limit*(stats.largest+pairFraming)}); {
	case d.isQuery || r.target == byKey:
		return maxSortedByQuery
	case stats.smallest != stats.largest && d.checkLimit(longest) != nil:
		// The order of ties may decide whether the response is too large, and so whether the
		// command is refused. Sort all candidates together, as every release does.
		return stats.candidates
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

// sort orders hits by r's target. It uses the same unstable algorithm as package sort, so that ties
// come out as in etcd.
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

// valueCache returns a function that reads the value of a record, and keeps it for later
// comparisons. Values for which there is no memory are read again each time.
func (d *draft) valueCache() func(position) []byte {
	values := map[position][]byte{}
	usedBytes := 0
	reservedBytes := 0
	full := false
	return func(p position) []byte {
		value, known := values[p]
		if known || d.data.Err != nil {
			return value
		}
		value = bytes.Clone(d.peekRecord(p).decode().Value)
		for !full && usedBytes+len(value)+valueOverhead > reservedBytes {
			full = reservedBytes >= maxSortBytes || !d.reserveScratch(sortStep)
			if !full {
				reservedBytes += sortStep
			}
		}
		if !full {
			values[p] = value
			usedBytes += len(value) + valueOverhead
		}
		return value
	}
}
