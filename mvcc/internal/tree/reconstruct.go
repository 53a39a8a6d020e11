package tree

import (
	"bytes"
	"maps"
	"math/bits"
	"slices"
)

// This file puts a damaged leaf together again. A leaf is a sorted list of entries, each a key and
// a value. It is encoded as a head, a table with a 4-byte offset for each entry and one more for
// the end, and the entries.
//
// The leaf's parent holds its size and checksum, so a guess at its content can be tested. The
// material comes from the leaf's own readable entries and from donors, which are other files with
// much the same entries. Any donor may be damaged too, or hold an earlier or later state.
//
//   1. Each key gets a slot with its candidate values, the likeliest first.
//   2. A search tries combinations of candidates until one has the right size and checksum.
//   3. If none has, the leaf may differ from its original in only one or two bits. node.corrections
//      computes such bits from the checksum. A correction can match the checksum by chance, so it
//      is accepted only if it is plausible.
//
// A value may have two parts. Its payload is those bytes at its end that are equal in all files
// that have the key (Donors.Payload gives their number). The bytes before the payload may differ
// from file to file.

const (
	// maxUncertainKeys is the largest number of keys for which one combination uses another
	// candidate than the likeliest.
	maxUncertainKeys = 10
	// maxTrials bounds how many checksums one search computes. Each has a chance of 1 in 2^32 of
	// accepting a wrong leaf.
	maxTrials = 256
	// maxSteps bounds the combinations of candidates that one search tries. Most give a leaf of the
	// wrong size, and cost no checksum.
	maxSteps = 1 << 16
)

// reconstructLeaf returns the original bytes of a leaf, or nil if it cannot find them. at has the
// leaf's size and checksum, and the range of its keys. damaged is what the file has in the leaf's
// place, or nil if that cannot be read. It fetches the entries of one donor after the other, and
// searches again after each. As a last resort it looks for flipped bits by the checksum.
func reconstructLeaf(at nodeRange, damaged node, donors Donors) node {
	// By key, own has the value in the damaged leaf, and donated the values of the donors so far.
	own := map[string][]byte{}
	donated := map[string][][]byte{}
	for _, e := range damaged.guessEntries() {
		if e.within(at.first, at.end) {
			own[string(e.Key)] = e.Value
		}
	}

	for entries := range donors.Fetch(at.first, at.end, int(at.size)) {
		for _, e := range entries {
			if e.within(at.first, at.end) {
				donated[string(e.Key)] = append(donated[string(e.Key)], append([]byte{}, e.Value...))
			}
		}
		for _, prefer := range []preference{preferMajority, preferOwn, preferDonors} {
			if leaf := newSearch(at.ref, own, donated, donors.Payload, prefer).run(); leaf != nil {
				return leaf
			}
		}
	}

	for leaf, bits := range damaged.corrections(at.sum) {
		if leaf.level() == 0 && leaf.plausible(bits, donated, donors.Payload) {
			return leaf
		}
	}
	return nil
}

// plausible reports whether there is evidence for a correction. n is the leaf after the correction,
// and bits has the positions of the one or two bits that were flipped.
//
// A flip in the leaf's table of offsets needs no evidence beyond n being well formed, which the
// caller has checked. A flip in an entry should be confirmed by a donor that has the corrected
// value. But bytes outside the payload may exist in this file alone, so one unconfirmed flip is
// allowed there.
func (n node) plausible(bits []int, donated map[string][][]byte, payload func(Entry) int) bool {
	guesses := 0
	for _, bit := range bits {
		i, inEntry := n.entryAt(bit / 8)
		if !inEntry {
			continue
		}
		key, value := n.entry(i)
		payloadBytes := payload(Entry{key, value})
		inPayload := bit/8 >= n.offset(i+1)-payloadBytes
		if inPayload {
			value = value[len(value)-payloadBytes:]
		}
		if anyEndsWith(donated[string(key)], value) {
			continue
		}

		// No donor has the corrected value, so the flip is a guess.
		if inPayload {
			return false
		}
		// In an entry without a payload, a guess must be the only flip.
		if payloadBytes == 0 && len(bits) > 1 {
			return false
		}
		guesses++
	}
	return guesses <= 1
}

// entryAt returns the position of the entry that has the byte at offset. n must be well formed.
func (n node) entryAt(offset int) (position int, found bool) {
	for i := range n.count() {
		if n.offset(i) <= offset && offset < n.offset(i+1) {
			return i, true
		}
	}
	return 0, false
}

func anyEndsWith(values [][]byte, suffix []byte) bool {
	return slices.ContainsFunc(values, func(v []byte) bool { return bytes.HasSuffix(v, suffix) })
}

// preference says which candidate of each key a search begins with.
type preference int

const (
	// preferMajority begins with the value that most files have, or with the leaf's own if there is
	// no majority. It suits a leaf that has lost entries.
	preferMajority preference = iota
	preferOwn                 // begins with the leaf's own value; suits donors with another state
	preferDonors              // begins with the last donor's; suits a leaf that is mostly garbage
)

// slot is a key with its candidate values, the likeliest first. A nil candidate stands for the
// guess that the original leaf did not have the key. chosen is the index of the candidate that the
// search is trying.
type slot struct {
	key        []byte
	candidates [][]byte
	chosen     int
}

// size returns the bytes that the chosen candidate takes in a leaf: 4 for its offset, the key's
// length as a varint with 7 bits in each byte, the key and the value.
func (s *slot) size() int {
	value := s.candidates[s.chosen]
	if value == nil {
		return 0
	}
	return 4 + (bits.Len(uint(len(s.key)))+6)/7 + len(s.key) + len(value)
}

// sameCandidate reports whether a and b are equal. Unlike bytes.Equal, it tells nil from an
// empty value.
func sameCandidate(a, b []byte) bool { return (a == nil) == (b == nil) && bytes.Equal(a, b) }

// newSlot lists the candidates for a key. own is its value in the damaged leaf, or nil, and donated
// has the donors' values.
func newSlot(key, own []byte, donated [][]byte, payload func(Entry) int, prefer preference) *slot {
	var votes [][]byte
	for _, v := range donated {
		// The bytes before the payload may differ between files, so combine the donor's payload
		// with the leaf's own beginning.
		if size := payload(Entry{key, v}); size > 0 && size < len(own) {
			v = slices.Concat(own[:len(own)-size], v[len(v)-size:])
		}
		votes = append(votes, v)
	}

	// All other known values follow the likeliest. Repetitions are dropped below.
	first := prefer.likeliest(own, donated, votes)
	candidates := slices.Concat([][]byte{first}, votes, [][]byte{own})
	if len(donated) == 0 {
		candidates = append(candidates, nil) // the key itself may be damaged
	}

	// With a single donor there are only two copies, which have no majority. Both may be damaged in
	// different bytes, so try mixtures of them. That is done only for a value with a payload.
	if len(votes) == 1 && payload(Entry{key, own}) > 0 {
		candidates = append(candidates, blends(own, votes[0])...)
	}

	s := &slot{key: key}
	for _, v := range append(candidates, donated...) {
		if !slices.ContainsFunc(s.candidates, func(other []byte) bool { return sameCandidate(v, other) }) {
			s.candidates = append(s.candidates, v)
		}
	}
	return s
}

// likeliest returns the candidate with which a search begins, or nil to leave the key out. votes
// has the donors' values, as newSlot has adapted them to the damaged leaf.
func (p preference) likeliest(own []byte, donated, votes [][]byte) []byte {
	switch p {
	case preferOwn:
		return own
	case preferDonors:
		if len(donated) == 0 {
			return nil
		}
		return donated[len(donated)-1]
	}
	if own == nil {
		// The leaf lacks the key, so only the donors vote.
		return majority(votes[0], votes[1:])
	}
	return majority(own, votes)
}

// majority returns a value in which each bit is set as in at least two of these three: a, the first
// of others, and the last of others. If there are not three such values of one length, it
// returns a.
func majority(a []byte, others [][]byte) []byte {
	if len(others) < 2 || len(others[0]) != len(a) || len(others[len(others)-1]) != len(a) {
		return a
	}
	b := others[0]
	c := others[len(others)-1]
	voted := make([]byte, len(a))
	for i := range voted {
		voted[i] = a[i]&b[i] | a[i]&c[i] | b[i]&c[i]
	}
	return voted
}

// blends returns all values that take each byte from either a or b. It returns none unless the two
// have the same length, of at most maxFlipSearchBytes, and differ in at most three bytes.
func blends(a, b []byte) (all [][]byte) {
	if len(a) != len(b) || len(a) > maxFlipSearchBytes {
		return nil
	}
	// Each differing byte doubles the list, so three of them give 8 values.
	all = [][]byte{a}
	for i := range a {
		if a[i] == b[i] {
			continue
		} else if len(all) == 8 {
			return nil
		}
		for _, v := range all {
			v = bytes.Clone(v)
			v[i] = b[i]
			all = append(all, v)
		}
	}
	return all
}

// search looks for the combination of candidates that gives a leaf the size and checksum in want.
// It tries first the combinations that depart from the likeliest candidate in the fewest slots. The
// fields entries and leaf are buffers in which it builds each leaf that it tries.
type search struct {
	want  ref
	slots []*slot
	size  int // the size of the leaf with the chosen candidates
	// steps counts the calls of vary, and trials the checksums.
	steps, trials int
	entries       entryList
	leaf          node
}

// newSearch returns a search with one slot for each key of the damaged leaf (own) or of a donor
// (donated), in the order of the keys. Each slot begins with its likeliest candidate.
func newSearch(
	want ref,
	own map[string][]byte,
	donated map[string][][]byte,
	payload func(Entry) int,
	prefer preference,
) *search {
	// An empty leaf has its head and one offset.
	s := &search{want: want, size: nodeHead + 4}
	keys := slices.AppendSeq(slices.Collect(maps.Keys(own)), maps.Keys(donated))
	slices.Sort(keys)
	for _, key := range slices.Compact(keys) {
		next := newSlot([]byte(key), own[key], donated[key], payload, prefer)
		s.slots, s.size = append(s.slots, next), s.size+next.size()
	}
	return s
}

// run returns the leaf that matches, or nil. It first takes the likeliest candidate in all slots,
// then departs from that in one slot, then in two, and so on.
func (s *search) run() node {
	uncertain := slices.DeleteFunc(slices.Clone(s.slots), func(s *slot) bool {
		return len(s.candidates) == 1
	})
	for departures := range maxUncertainKeys + 1 {
		if s.vary(uncertain, departures) {
			return s.leaf
		}
	}
	return nil
}

// vary tries other candidates than the likeliest in exactly n of slots, and reports whether a
// combination has matched.
func (s *search) vary(slots []*slot, n int) bool {
	s.steps++
	if n == 0 {
		return s.size == int(s.want.size) && s.matches()
	}
	for i := 0; i+n <= len(slots) && s.steps < maxSteps && s.trials < maxTrials; i++ {
		for candidate := 1; candidate < len(slots[i].candidates); candidate++ {
			s.choose(slots[i], candidate)
			if s.vary(slots[i+1:], n-1) {
				return true
			}
		}
		s.choose(slots[i], 0)
	}
	return false
}

// choose switches a slot to the candidate with the given index, and updates s.size.
func (s *search) choose(in *slot, candidate int) {
	s.size -= in.size()
	in.chosen = candidate
	s.size += in.size()
}

// matches builds the leaf of the chosen candidates in s.leaf, and reports whether it has the wanted
// checksum.
func (s *search) matches() bool {
	s.trials++
	for _, in := range s.slots {
		if value := in.candidates[in.chosen]; value != nil {
			s.entries.add(Entry{in.key, value})
		}
	}
	s.leaf = s.entries.moveToNode(s.leaf[:0], 0, s.entries.count())
	return checksum(s.leaf) == s.want.sum
}
