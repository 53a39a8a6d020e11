package mvcc

import (
	"bytes"
	"math/bits"
	"slices"
)

const (
	// minDamagedRun is how many damaged leaves in a row suggest that more will follow. One bad page
	// touches fewer.
	minDamagedRun = 4
	// rawAheadBytes is how much is then fetched at once: about 64 leaves, in one chunk of a reply.
	rawAheadBytes = 192 << 10
)

// aheadDonor wraps the donor of a peer, so that damaged leaves near each other do not take a round
// trip each. It asks for the entries of the following leaves too, and keeps that one answer. An
// outdated or incomplete answer can only make a patch fail, because a leaf must match its checksum.
type aheadDonor struct {
	peer donor
	// run counts the queries that each began where the one before had ended. The last ended at end.
	run int
	end []byte
	// misses counts the queries that kept could not answer. After one that it could, the next miss
	// counts as number minDamagedRun.
	misses uint
	// kept is the peer's answer for the keys from some earlier query on.
	kept []fragment
}

// serve implements donor.
func (d *aheadDonor) serve(q fragmentQuery) []fragment {
	if q.RawBytes == 0 || bytes.Compare(q.From, d.end) < 0 {
		*d = aheadDonor{peer: d.peer}
	}
	if !bytes.Equal(q.From, d.end) {
		d.run = 0
	}
	d.run++
	d.end = bytes.Clone(q.To)
	if q.RawBytes == 0 || q.RawBytes >= rawAheadBytes {
		return d.peer(q)
	}

	if d.covers(q.To) {
		// If the peer had nothing there, ask again. It may have caught up since.
		if within := d.keptWithin(q.From, q.To); slices.ContainsFunc(within, hasEntries) {
			d.misses = minDamagedRun - 1
			return within
		}
	}
	d.misses++
	if !d.expectsMore() {
		return d.peer(q)
	}

	wide := q
	wide.To = []byte{0xff}
	wide.RawBytes = rawAheadBytes
	d.kept = d.peer(wide)
	if len(d.kept) == 0 {
		// The large answer may have timed out on a thin path, which a small one can still pass.
		return d.peer(q)
	}
	return d.keptWithin(q.From, q.To)
}

// expectsMore reports whether the following leaves are worth fetching. Keys do not show how far
// apart scattered leaves are. So that is tried at miss 4, 8, 16 and so on, which wastes little if
// they are far apart.
func (d *aheadDonor) expectsMore() bool {
	isTrial := d.misses >= minDamagedRun && bits.OnesCount(d.misses) == 1
	return isTrial || d.run >= minDamagedRun
}

func hasEntries(f fragment) bool { return len(f.Entries) > 0 }

// covers reports whether no kept fragment was cut off before the key to.
func (d *aheadDonor) covers(to []byte) bool {
	for _, f := range d.kept {
		size := 0
		for _, e := range f.Entries {
			size += len(e.Key) + len(e.Value)
		}
		if size < rawAheadBytes {
			continue // the file has no further entries
		}
		if !endsBeyond(f.Entries, to) {
			return false
		}
	}
	return len(d.kept) > 0
}

// endsBeyond reports whether the entries reach the key to. It goes by the last two, because the
// key of one may be damaged.
func endsBeyond(entries []fragmentEntry, to []byte) bool {
	n := len(entries)
	if n < 2 {
		return false
	}
	reached := minKey(entries[n-2].Key, entries[n-1].Key)
	return bytes.Compare(reached, to) >= 0
}

// keptWithin returns the kept fragments, cut down to the entries with from <= key < to.
func (d *aheadDonor) keptWithin(from, to []byte) []fragment {
	within := make([]fragment, len(d.kept))
	for i, f := range d.kept {
		for _, e := range f.Entries {
			if bytes.Compare(e.Key, from) >= 0 && bytes.Compare(e.Key, to) < 0 {
				within[i].Entries = append(within[i].Entries, e)
			}
		}
	}
	return within
}
