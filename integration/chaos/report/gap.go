package report

import (
	"cmp"
	"slices"
	"time"
)

// This file finds the outages of a chaos run, called gaps, in the record of the clients' writes.
// All times are durations since the start of the run.
//
// That a group acknowledged no write does not prove an outage, since perhaps nobody was writing.
// Say that it acknowledged none from second 10 to second 20 (a silence), and that writes were
// failing or slow from second 15 on (their waits). The gap is then from 15 to 20. It is the part of
// the silence that is covered by waits, and by the short pauses between a client's tries.

// MinGap is the shortest outage that is reported as a gap. A shorter one shows only as latency.
const MinGap = 200 * time.Millisecond

const (
	// maxRetryBackoff is the longest pause between a client's failure and its next try. A longer
	// pause is taken to mean that the clients have stopped writing.
	maxRetryBackoff = 2 * time.Second
	// faultGrace is how long after its end a fault can still cause a gap. For example, a node that
	// has just come back may take over the leadership of a group.
	faultGrace = 2 * time.Second
)

// A Gap is a stretch in which a group was under load and acknowledged no write. It starts at the
// last acknowledgement, or, if no write was waiting then, with the first write that had to wait.
type Gap struct {
	Group      string
	Start, End time.Duration
	// Open is set if the load stopped before a write was acknowledged, so the group may have been
	// unavailable for longer.
	Open bool

	// Causes lists the faults that may have caused the gap, as indexes into Run.Faults. They are
	// the faults that overlap the gap. If none does, they are the faults that ended within the two
	// seconds before it. Causes may be empty.
	Causes []int
}

// Length returns how long the gap lasted.
func (g Gap) Length() time.Duration { return g.End - g.Start }

// Gaps returns the gaps of all groups with their causes, sorted by their start.
func (r Run) Gaps() []Gap {
	gaps := r.Samples.gaps()
	slices.SortFunc(gaps, func(a, b Gap) int {
		return cmp.Or(cmp.Compare(a.Start, b.Start), cmp.Compare(a.Group, b.Group))
	})
	for i, g := range gaps {
		gaps[i].Causes = r.faultsDuring(span{g.Start, g.End})
		if gaps[i].Causes == nil {
			gaps[i].Causes = r.faultsDuring(span{g.Start - faultGrace, g.Start})
		}
	}
	return gaps
}

func (r Run) faultsDuring(s span) (indexes []int) {
	for i, f := range r.Faults {
		if f.Start < s.to && f.end() >= s.from {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

func (f Fault) end() time.Duration { return max(f.Start, f.End) }

// gaps returns the gaps of all groups, without their causes.
func (s *Samples) gaps() (gaps []Gap) {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()

	for group, w := range s.groups {
		gaps = append(gaps, w.gaps(group)...)
	}
	return gaps
}

// gaps returns the gaps in the writes of one group, which has the given name.
func (w *groupWrites) gaps(group string) (gaps []Gap) {
	// underLoad needs the waits sorted by their start.
	slices.SortFunc(w.waits, func(a, b span) int { return cmp.Compare(a.from, b.from) })
	waits := w.waits
	for _, silence := range w.silences() {
		// The silences come in order, so a wait that has ended before this silence is no
		// longer needed.
		for len(waits) > 0 && waits[0].to <= silence.from {
			waits = waits[1:]
		}
		for _, s := range underLoad(silence, waits) {
			if s.to-s.from >= MinGap {
				gaps = append(gaps, Gap{
					Group: group,
					Start: s.from,
					End:   s.to,
					Open:  s.to != silence.to,
				})
			}
		}
	}
	return gaps
}

// silences returns the stretches of at least MinGap without an acknowledgement. The last one runs
// from the last acknowledgement to infinity.
func (w *groupWrites) silences() (silences []span) {
	const never = 1 << 62
	var last time.Duration
	// w.acks divides the run into short slots of time. Each slot holds the times of its first and
	// last acknowledgement, or zeros if it has none.
	for _, slot := range w.acks {
		if slot == (span{}) {
			continue
		}
		if slot.from-last >= MinGap {
			silences = append(silences, span{last, slot.from})
		}
		last = slot.to
	}
	return append(silences, span{last, never})
}

// underLoad returns the parts of a silence in which a client waited, or paused before its next try.
// waits are sorted by start.
func underLoad(silence span, waits []span) (parts []span) {
	for _, w := range waits {
		if w.from >= silence.to {
			break
		}
		if w.to <= silence.from {
			continue
		}
		// Clip the wait to the silence. Join it to the previous part if only a client's pause lies
		// between them.
		w = span{max(w.from, silence.from), min(w.to, silence.to)}
		if n := len(parts); n > 0 && w.from <= parts[n-1].to+maxRetryBackoff {
			parts[n-1].to = max(parts[n-1].to, w.to)
		} else {
			parts = append(parts, w)
		}
	}

	// The silence ends with an acknowledgement. If only a client's pause lies between the last part
	// and that acknowledgement, extend the part to it.
	if n := len(parts); n > 0 && silence.to <= parts[n-1].to+maxRetryBackoff {
		parts[n-1].to = silence.to
	}
	return parts
}
