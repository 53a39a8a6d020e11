package backup

import (
	"bytes"
	"slices"
	"unicode/utf8"

	"github.com/aymanbagabas/go-udiff/lcs"
)

// This file finds the parts in which two values differ.
//
// Package lcs is quick because it gives up after about a hundred edits, and then calls all that is
// left one change. So the values are compared by lines first, then by fields, and then by bytes,
// and a part that is still long is compared again.

const (
	// contextBytes is how much is shown on each side of a change. Changes whose contexts would
	// touch are one part.
	contextBytes = 24
	// compareBudget bounds the bytes that all passes over two values read, and passBytes is the least
	// that a pass counts for. Once the budget is used up, the remaining parts stay coarse.
	compareBudget, passBytes = 32 << 20, 64 << 10
)

// separators has the bytes after which a value is split, for each level. Single bytes come last.
var separators = []string{"\n", "\n,; \x00"}

// changedParts returns the parts in which a and b differ, in order. All bytes between them are equal.
func changedParts(a, b []byte) []lcs.Diff {
	c := comparison{a: a, b: b, budget: compareBudget}
	c.refine(lcs.Diff{End: len(a), ReplEnd: len(b)}, 0)
	return c.parts
}

type comparison struct {
	a, b   []byte
	budget int
	parts  []lcs.Diff
}

// refine adds the changes within p to c.parts.
func (c *comparison) refine(p lcs.Diff, level int) {
	p = c.trim(p)
	sizeA, sizeB := p.End-p.Start, p.ReplEnd-p.ReplStart
	if sizeA+sizeB == 0 {
		return
	}
	if min(sizeA, sizeB) < 2*contextBytes || level > len(separators) || c.budget <= 0 {
		c.parts = append(c.parts, p)
		return
	}

	c.budget -= max(sizeA+sizeB, passBytes)
	parts := joinNear(diffAtLevel(c.a[p.Start:p.End], c.b[p.ReplStart:p.ReplEnd], level))
	if len(parts) == 1 {
		level++
	}
	for _, d := range parts {
		c.refine(lcs.Diff{
			Start: p.Start + d.Start, End: p.Start + d.End,
			ReplStart: p.ReplStart + d.ReplStart, ReplEnd: p.ReplStart + d.ReplEnd,
		}, level)
	}
}

// trim takes the equal bytes off both ends of p.
func (c *comparison) trim(p lcs.Diff) lcs.Diff {
	for p.Start < p.End && p.ReplStart < p.ReplEnd && c.a[p.Start] == c.b[p.ReplStart] {
		p.Start, p.ReplStart = p.Start+1, p.ReplStart+1
	}
	for p.Start < p.End && p.ReplStart < p.ReplEnd && c.a[p.End-1] == c.b[p.ReplEnd-1] {
		p.End, p.ReplEnd = p.End-1, p.ReplEnd-1
	}
	return p
}

// diffAtLevel compares a and b by the tokens of a level. The offsets of the result are in bytes.
func diffAtLevel(a, b []byte, level int) []lcs.Diff {
	if level == len(separators) {
		return lcs.DiffBytes(a, b)
	}
	tokensA, offsetsA := splitAfter(a, separators[level])
	tokensB, offsetsB := splitAfter(b, separators[level])
	diffs := lcs.DiffLines(tokensA, tokensB)
	for i, d := range diffs {
		diffs[i] = lcs.Diff{
			Start: offsetsA[d.Start], End: offsetsA[d.End],
			ReplStart: offsetsB[d.ReplStart], ReplEnd: offsetsB[d.ReplEnd],
		}
	}
	return diffs
}

// splitAfter splits value after each of the given bytes. offsets has the beginning of each token,
// and then the length of value.
func splitAfter(value []byte, separators string) (tokens []string, offsets []int) {
	var isSeparator [256]bool
	for _, b := range []byte(separators) {
		isSeparator[b] = true
	}
	text, start := string(value), 0
	for i, b := range value {
		if isSeparator[b] || i == len(value)-1 {
			tokens, offsets = append(tokens, text[start:i+1]), append(offsets, start)
			start = i + 1
		}
	}
	return tokens, append(offsets, len(value))
}

// joinNear joins the changes between which too little is equal to tell them apart.
func joinNear(diffs []lcs.Diff) (joined []lcs.Diff) {
	for _, d := range diffs {
		if last := len(joined) - 1; last >= 0 && d.Start-joined[last].End < 2*contextBytes {
			joined[last].End, joined[last].ReplEnd = d.End, d.ReplEnd
		} else {
			joined = append(joined, d)
		}
	}
	return joined
}

// withContext widens a part by some of the equal bytes around it. In a text it stays within the
// lines of the change, and splits no character.
func withContext(a, b []byte, p lcs.Diff, isText bool) lcs.Diff {
	start, end := max(p.Start-contextBytes, 0), min(p.End+contextBytes, len(a))
	if isText {
		start += bytes.LastIndexByte(a[start:p.Start], '\n') + 1
		if beginsLine(a, p.End) && beginsLine(b, p.ReplEnd) {
			end = p.End
		} else if i := slices.Index(a[p.End:end], '\n'); i >= 0 {
			end = p.End + i + 1
		}
		for start < p.Start && !utf8.RuneStart(a[start]) {
			start++
		}
		for end > p.End && end < len(a) && !utf8.RuneStart(a[end]) {
			end--
		}
	}
	return lcs.Diff{
		Start: start, End: end,
		ReplStart: max(p.ReplStart-(p.Start-start), 0), ReplEnd: min(p.ReplEnd+(end-p.End), len(b)),
	}
}

func beginsLine(text []byte, at int) bool { return at == 0 || text[at-1] == '\n' }
