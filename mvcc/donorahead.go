package mvcc

import "bytes"

const (
	// minDamagedRun is how many damaged leaves in a row suggest that more will follow. One bad page
	// touches fewer.
	minDamagedRun = 4
	// rawAheadBytes is how much is then fetched at once: about 64 leaves, in one chunk of a reply.
	rawAheadBytes = 192 << 10
)

// aheadDonor wraps the donor of a peer, so that a run of damaged leaves does not take a round trip
// for each. It asks for the entries of the following leaves too, and keeps that one answer. An
// outdated or incomplete answer can only make a patch fail, because a leaf must match its checksum.
type aheadDonor struct {
	peer donor
	// run counts the queries that each began where the one before had ended. The last ended at end.
	run int
	end []byte
	// kept is the peer's answer for the keys from some query of this run on.
	kept []fragment
}

// serve implements donor.
func (d *aheadDonor) serve(q fragmentQuery) []fragment {
	if q.RawBytes == 0 || !bytes.Equal(q.From, d.end) {
		d.run = 0
		d.kept = nil
	}
	d.run++
	d.end = bytes.Clone(q.To)
	if d.run < minDamagedRun || q.RawBytes >= rawAheadBytes {
		return d.peer(q)
	}

	if !d.covers(q.To) {
		wide := q
		wide.To = []byte{0xff}
		wide.RawBytes = rawAheadBytes
		d.kept = d.peer(wide)
	}
	return d.keptWithin(q.From, q.To)
}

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
