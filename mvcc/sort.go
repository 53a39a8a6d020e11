package mvcc

import (
	"bytes"
	"cmp"
	"slices"
)

const (
	// maxSortBytes limits the memory of the values that a sort by value caches. The sort reserves
	// that memory in steps of sortStep bytes.
	maxSortBytes = 256 << 20
	sortStep     = 1 << 20
	// valueOverhead is the memory that a cached value takes besides its bytes.
	valueOverhead = 96

	// A sort with a limit gathers at most this many candidates (keys that pass the filters), and
	// then drops all but those that sort first. With fewer candidates, ties come out in the same
	// order as in etcd.
	//
	// With more, the order of ties may differ. The outcome of a command must not depend on that,
	// and it does not. A transaction that has read maxSortedByCommand keys has exceeded its limit
	// on work, so none of its later operations depends on that order.
	maxSortedByQuery   = 1 << 16
	maxSortedByCommand = 1 << 20
)

// needsSort reports whether the response to r has another order than that of the keys.
func (r *rangeRequest) needsSort() bool { return r.target != byKey || r.order == orderDescend }

// sortedRange answers a range request that asks for another order than that of the keys. r.target
// is the field to sort by. d is the draft, the working copy of the keyspace's state on which the
// request runs.
//
// A first pass (range.go) has counted the candidates, which are the keys that pass the filters, and
// has measured their sizes in stats. There were too many to keep, so sortedRange gathers them in a
// second pass. Each becomes a hit, which has all about the key except its value. The encoded key
// and value in the response are called a pair.
//
// Without a limit, all hits are gathered and sorted together. With a limit, the list is sorted and
// cut to the limit whenever it is full, so its memory is bounded.
//
// The list's memory is reserved as scratch, which is working memory that counts until d.scratch is
// reset. The reservation may be denied. What happens then depends on whether the limit cuts
// candidates off, as reserveFullSort and reserveLimitedSort explain.
func (d *draft) sortedRange(r *rangeRequest, stats *rangeStats) error {
	defer func() { d.scratch = 0 }()
	bytesPerHit, capacity := int64(hitBytes), stats.candidates
	if r.keysOnly {
		// With keysOnly, each hit keeps its key. The key points into a node of the index tree, and
		// so keeps that node in memory. Add the mean size of a key and its overhead there.
		bytesPerHit += stats.keyBytes/stats.candidates + recordOverhead
	}

	if stats.more(r) {
		var err error
		capacity, err = d.reserveLimitedSort(r, stats, bytesPerHit)
		if err != nil {
			return err
		}
	} else if build, err := d.reserveFullSort(stats, bytesPerHit); !build {
		return err
	}

	hits := make([]hit, 0, capacity)
	for h := range d.candidatesAgain(r, stats) {
		if len(hits) == cap(hits) {
			hits = d.sortAndLimit(r, hits)
			if r.target == byKey {
				// sortAndLimit has reversed the hits, and needs them in the order of their
				// keys again.
				slices.Reverse(hits)
			}
		}
		if !r.keysOnly {
			// The key will be taken from the stored record. Drop it here, so that its tree node
			// need not stay in memory.
			h.key = nil
		}
		hits = append(hits, h)
	}
	return d.appendHits(r, d.sortAndLimit(r, hits))
}

// reserveFullSort reserves memory for a sort whose response has all candidates, and reports whether
// the caller is to build that response.
//
// The response's length is known without a sort. So if memory is short, or an earlier part of the
// response was left out, the sort is left out too, and the length is only added to d.skipped.
func (d *draft) reserveFullSort(stats *rangeStats, bytesPerHit int64) (build bool, err error) {
	if err := d.checkLimit(stats.responseSize); err != nil {
		return false, err
	}
	if d.skipped > 0 || !d.reserveScratch(stats.candidates*bytesPerHit) {
		d.skip(stats.responseSize)
		return false, nil
	}
	return true, nil
}

// reserveLimitedSort reserves memory for a sort whose response has only the first r.limit
// candidates, and returns how many hits the list may hold.
//
// Even the response's length needs the sort. So if memory is short, a query fails. A command always
// gets the memory, because its outcome must be the same at all replicas.
func (d *draft) reserveLimitedSort(r *rangeRequest, stats *rangeStats, bytesPerHit int64) (capacity int64, err error) {
	// Refuse early if the response would be too large even with the smallest pairs.
	if err := d.checkLimit(encodedSize{counted: r.limit * stats.smallest}); err != nil {
		return 0, err
	}
	// The list must hold at least a quarter more than the limit, so that each cut makes room.
	capacity = min(stats.candidates, max(d.sortedAtOnce(r, stats), r.limit+r.limit/4))
	return capacity, d.requireScratch(capacity * bytesPerHit)
}

// sortedAtOnce returns how many candidates a sort with a limit may gather before it cuts the list
// to the limit.
func (d *draft) sortedAtOnce(r *rangeRequest, stats *rangeStats) int64 {
	// longest is the size of the response if all its pairs are as large as the largest candidate.
	switch longest := (encodedSize{counted: responseTail + r.limit*(stats.largest+pairFraming)}); {
	case d.isQuery || r.target == byKey:
		return maxSortedByQuery
	case stats.smallest != stats.largest && d.checkLimit(longest) != nil:
		// The pairs differ in size, and the response may exceed its size limit. Then the order of
		// ties may decide whether the command is refused. Replicas that run different releases must
		// decide that alike. The other releases sort all candidates together, so do the same.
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
	// At the end, give back the memory that the cache of values has reserved.
	defer func(scratch int64) { d.scratch = scratch }(d.scratch)
	valueOf := d.valueCache()
	slices.SortFunc(hits, func(a, b hit) int {
		// Count the comparison, which lets a long query be stopped.
		d.step()
		if r.order == orderDescend {
			a, b = b, a
		}
		switch r.target {
		case byVersion:
			// count is what etcd calls the key's version.
			return cmp.Compare(a.count, b.count)
		case byCreate:
			return cmp.Compare(a.created, b.created)
		case byMod:
			return cmp.Compare(a.revision, b.revision)
		}
		return bytes.Compare(valueOf(a.position), valueOf(b.position))
	})
}

// valueCache returns a function that reads the value of the record at a position, and caches it for
// later comparisons. Once there is no more memory, further values are read again each time. After a
// failed read of the file (d.data.Err), the function reads nothing more.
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
