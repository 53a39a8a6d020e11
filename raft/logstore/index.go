package logstore

import (
	"cmp"
	"slices"
	"sort"

	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// span says where on the disk some consecutive entries of a group are: count entries, beginning
// with the index first.
//
// All groups share one log, which is a series of files, the segments. Each write to the log appends
// one blob to a segment, and the blobs are numbered in sequence. A blob has one record for each
// update of a group, such as new entries or a compaction. The entries of a span all lie in one
// record, in the blob with the number seq.
//
// This file has the in-memory index that maps each group's entries to spans (type group).
type span struct {
	first   wire.Index
	seq     uint64
	segment uint32
	count   uint32
	// off is the record's offset in the blob. bytes is the sum of Entry.Size over the span's
	// entries. After trim it is only an estimate.
	off   uint32
	bytes uint32
}

func (s *span) end() wire.Index { return s.first + wire.Index(s.count) }

// trim narrows s to the indexes [lo, hi), which must lie within s and must not be empty. It scales
// s.bytes down in proportion.
func (s *span) trim(lo, hi wire.Index) {
	assert.That(s.first <= lo && lo < hi && hi <= s.end(), "span [%d,%d) trimmed to [%d,%d)", s.first, s.end(), lo, hi)
	if n := uint32(hi - lo); n != s.count {
		s.bytes = uint32(uint64(s.bytes) * uint64(n) / uint64(s.count))
		s.first, s.count = lo, n
	}
}

// span returns the span of all entries of rec, which lies in blob seq of segment seg.
func (rec *record) span(seg uint32, seq uint64) span {
	entries := rec.update.Entries
	return span{
		first:   entries[0].Index,
		count:   uint32(len(entries)),
		bytes:   sizeOf(entries),
		segment: seg,
		seq:     seq,
		off:     rec.off,
	}
}

// spanCounts says how many spans point into each segment. A segment without any holds no live entry
// and can be removed.
type spanCounts map[uint32]int

// group is the in-memory index of one group's log. It holds no entry data: runs give the term of
// each entry, and spans its place on the disk. For example:
//
//	                 first                    last
//	index  4         5     6     7     8     9
//	runs   prevTerm  [term 2    ][term 3          ]
//	spans            [blob 17         ][blob 21   ]
//
// Invariants, by the names that assertions use:
//
//   - I1: first >= 1 and last+1 >= first.
//   - I2: runs cover [first, last].
//   - I3: spans cover [first, last] without gap or overlap. During a replay they may have holes,
//     which later records fill.
type group struct {
	id         wire.GroupID
	hard       wire.HardState
	membership wire.Membership
	first      wire.Index
	last       wire.Index
	prevTerm   wire.Term
	runs       []termRun
	spans      []span
	// openErr is set if the group was found damaged when the log was opened. The other fields are
	// then meaningless.
	openErr error
	// quarantinedFrom is the first replayed segment whose state record has the group as
	// quarantined, or 0 if there is none.
	quarantinedFrom uint32
	// scrubErr is set if Scrub, which verifies the segments while the log is open, has found that
	// entries are lost. The group then refuses reads, but still accepts updates. As an exception to
	// I3, it has no spans for the entries that it held when the damage was found.
	scrubErr error
}

func newGroup(id wire.GroupID, m wire.Membership) *group {
	return &group{id: id, membership: m, first: 1}
}

func (g *group) state() wire.GroupState {
	return wire.GroupState{
		Group: g.id, HardState: g.hard, Membership: g.membership,
		First: g.first, Last: g.last, PrevTerm: g.prevTerm, Err: g.quarantineErr(),
	}
}

// quarantineErr returns why g is quarantined (out of service because of damage), or nil if it
// is not.
func (g *group) quarantineErr() error { return cmp.Or(g.openErr, g.scrubErr) }

// term returns the term of the entry at i, which must be in [first-1, last].
func (g *group) term(i wire.Index) wire.Term {
	if i < g.first {
		return g.prevTerm
	}
	k := sort.Search(len(g.runs), func(k int) bool { return g.runs[k].first > i })
	assert.That(k > 0, "I2: group %d has no term at %d", g.id, i)
	return g.runs[k-1].term
}

// apply makes the update in rec part of the index. rec lies in blob seq of segment seg.
func (g *group) apply(rec *record, seg uint32, seq uint64, counts spanCounts) {
	u := &rec.update
	if u.SetHardState {
		g.setHardState(u.HardState)
	}
	if u.ResetTo != 0 {
		g.reset(u.ResetTo, u.ResetTerm, counts)
	}
	if len(u.Entries) != 0 {
		g.append(u.Entries, rec.span(seg, seq), counts)
	}
	if u.SetMembership {
		g.membership = u.Membership
	}
	if u.CompactTo >= g.first {
		g.compact(u.CompactTo, counts)
	}
}

// setHardState stores h, the group's term, vote and commit index. It never lowers the commit index,
// because h may have been built from an older state.
func (g *group) setHardState(h wire.HardState) {
	h.Commit = max(h.Commit, g.hard.Commit)
	g.hard = h
}

// append adds entries, whose place on the disk is the span at. Any entries that the log holds at or
// after at.first are removed first.
func (g *group) append(entries []wire.Entry, at span, counts spanCounts) {
	assert.That(at.first >= g.first && at.first <= g.last+1, "group %d holds [%d,%d], append at %d",
		g.id, g.first, g.last, at.first)
	g.truncate(at.first, counts)
	for i := range entries {
		// Begin a new run at each change of term.
		if len(g.runs) == 0 || g.runs[len(g.runs)-1].term != entries[i].Term {
			g.runs = append(g.runs, termRun{first: entries[i].Index, term: entries[i].Term})
		}
	}
	g.spans = append(g.spans, at)
	counts[at.segment]++
	g.last = at.end() - 1
}

func sizeOf(entries []wire.Entry) uint32 {
	n := 0
	for i := range entries {
		n += entries[i].Size()
	}
	return uint32(n)
}

// truncate removes the entries from index i on. i must be at least g.first.
func (g *group) truncate(i wire.Index, counts spanCounts) {
	if i > g.last {
		return
	}
	g.cutSpans(i, g.last+1, counts)
	k := sort.Search(len(g.runs), func(k int) bool { return g.runs[k].first >= i })
	g.runs = g.runs[:k]
	g.last = i - 1
	if g.last < g.first {
		g.runs = nil
	}
}

// compact removes the entries up to and including index i, which must be in [g.first, g.last].
func (g *group) compact(i wire.Index, counts spanCounts) {
	assert.That(i <= g.last, "group %d compacted to %d beyond its last index %d", g.id, i, g.last)
	g.prevTerm = g.term(i)
	g.cutSpans(g.first, i+1, counts)
	g.first = i + 1
	g.clipRuns()
}

// reset empties the log and makes it begin after index i, whose entry had term t.
func (g *group) reset(i wire.Index, t wire.Term, counts spanCounts) {
	assert.That(i >= g.first, "group %d reset to %d, before its first index %d", g.id, i, g.first)
	g.drop(counts)
	g.first, g.last = i+1, i
	g.prevTerm = t
}

// clipRuns drops the runs that end before first.
func (g *group) clipRuns() {
	if g.last < g.first { // an empty log keeps no run
		g.runs = slices.Delete(g.runs, 0, len(g.runs))
		return
	}
	nextRun := sort.Search(len(g.runs), func(k int) bool { return g.runs[k].first > g.first })
	runOfFirst := nextRun - 1
	if runOfFirst > 0 {
		g.runs = slices.Delete(g.runs, 0, runOfFirst)
	}
}

// relocate records that entries were copied out of an old segment, so that it can be removed. The
// span at is their new place. relocate ignores entries that the log does not hold any more.
func (g *group) relocate(at span, counts spanCounts) {
	lo, hi := max(at.first, g.first), min(at.end(), g.last+1)
	if lo >= hi {
		return
	}
	at.trim(lo, hi)
	k := g.cutSpans(lo, hi, counts)
	g.spans = slices.Insert(g.spans, k, at)
	counts[at.segment]++
}

// cutSpans removes the indexes [lo, hi) from the spans. It returns the position in g.spans at which
// a span for that range would be inserted.
//
// For example, cutting [7, 12) out of the spans [5, 8), [8, 10) and [10, 15) leaves [5, 7) and
// [12, 15), and returns 1.
func (g *group) cutSpans(lo, hi wire.Index, counts spanCounts) int {
	from := sort.Search(len(g.spans), func(k int) bool { return g.spans[k].end() > lo })
	to := from + sort.Search(len(g.spans)-from, func(k int) bool { return g.spans[from+k].first >= hi })
	if from == to {
		return from
	}

	// The spans [from, to) overlap the range. Keep the parts of the first and the last that lie
	// outside it.
	var keep [2]span
	kept := keep[:0]
	at := from
	if s := g.spans[from]; s.first < lo {
		s.trim(s.first, lo)
		kept = append(kept, s)
		at = from + 1
		counts[s.segment]++
	}

	if s := g.spans[to-1]; s.end() > hi {
		s.trim(hi, s.end())
		kept = append(kept, s)
		counts[s.segment]++
	}

	// The kept parts were counted as new spans above, so release all the old ones.
	for _, s := range g.spans[from:to] {
		release(counts, s.segment)
	}
	switch {
	case len(kept) == 0 && from == 0:
		g.spans = g.spans[to:] // compaction: reslice instead of copying
	case len(kept) == 0 && to == len(g.spans):
		g.spans = g.spans[:from]
	default:
		g.spans = slices.Replace(g.spans, from, to, kept...)
	}
	return at
}

// release subtracts one span from the count of segment seg.
func release(counts spanCounts, seg uint32) {
	counts[seg]--
	assert.That(counts[seg] >= 0, "segment %d has fewer than no spans", seg)
	if counts[seg] == 0 {
		delete(counts, seg)
	}
}

// drop releases all spans.
func (g *group) drop(counts spanCounts) {
	for i := range g.spans {
		release(counts, g.spans[i].segment)
	}
	g.spans, g.runs = nil, nil
}

// hole returns the first index of [first, last] that no span covers, and whether there is one.
func (g *group) hole() (wire.Index, bool) {
	next := g.first
	for i := range g.spans {
		if g.spans[i].first != next {
			return next, true
		}
		next = g.spans[i].end()
	}
	return next, next != g.last+1
}

// spansIn appends the spans that intersect [lo, hi) to dst. It stops early once their entries are
// certain to have maxBytes together. For that it assumes the minimum size for each entry, because
// span.bytes may be only an estimate.
func (g *group) spansIn(dst []span, lo, hi wire.Index, maxBytes int) []span {
	k := sort.Search(len(g.spans), func(k int) bool { return g.spans[k].end() > lo })
	// minBytes is a lower bound on the size of the entries so far. The first span is taken in
	// any case.
	minBytes := 0
	for _, s := range g.spans[k:] {
		hasEnough := len(dst) > 0 && minBytes >= maxBytes
		if s.first >= hi || hasEnough {
			break
		}
		// A span that begins before lo is not counted, because only some of its entries are wanted.
		if s.first >= lo {
			minBytes += entryOverhead * int(s.count)
		}
		dst = append(dst, s)
	}
	return dst
}

// entryOverhead is the minimum that an entry counts in Entry.Size.
var entryOverhead = (&wire.Entry{}).Size()
