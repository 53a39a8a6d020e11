package contents

import (
	"fmt"
	"math"
	"slices"
	"time"

	"flotilla/internal/format/mvccwire"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// This file finds the points in time to which a backup cannot be restored with certainty, because a
// clock was wrong.
//
// The log gives the true order of the commands, and their times come from the clocks of its
// leaders. A fall is a place where the times go backwards:
//
//	index   1      2      3      4      5
//	time    10:00  10:01  11:02  10:03  10:04
//
// Either a clock was ahead before the fall, or one was behind after it, and nothing says which. The
// two cases give different states for a time such as 10:03, so that time is in doubt.
//
// A TimeOrder condenses the times into stretches, and begins a new one at each fall or pause of
// more than a few seconds. fallBetween then works out which times each fall puts in doubt.

const (
	// OrdinarySkew is how far the times may go backwards, in milliseconds, before a clock counts
	// as wrong.
	OrdinarySkew = 5_000
	// futureSkew is how far a time may be ahead of this machine's clock, in milliseconds. It is
	// larger than OrdinarySkew, because this machine may be a workstation with a less exact clock.
	futureSkew = 60_000
	// NoticedWithin limits how long a clock is assumed to have stayed wrong, as a multiple of its
	// error. For example, a clock that is off by an hour is assumed to be corrected within
	// 24 hours.
	NoticedWithin = 24
)

// IsFuture reports whether a time is clearly later than now. Both are in Unix milliseconds.
func IsFuture(at, now int64) bool { return at > now+futureSkew }

// stretch is a run of a log whose times neither fall nor pause for more than OrdinarySkew.
type stretch struct {
	// afterIndex is the index before the stretch's first command. first and last are the times at
	// which the stretch begins and ends.
	afterIndex  wire.Index
	first, last int64
	// unread says that the stretch includes commands that were not read, so it may have pauses.
	unread bool
}

// TimeOrder collects the times of one group in log order. It takes exact times from the commands
// that a replay reads. For the pieces before and after those commands, it uses the first and last
// times in their extents.
type TimeOrder struct {
	stretches []stretch
	// pending are the pieces that ConsumePieces has yet to take. reached is the index up to which
	// the times are recorded. revision is the highest revision of the consumed pieces.
	pending  []Piece
	reached  wire.Index
	revision int64
	// PrecedesRecovery says that a replay, reading ahead, found a recovery among the next commands.
	PrecedesRecovery bool
}

// NewTimeOrder returns a TimeOrder in which all pieces of a group are pending.
func NewTimeOrder(history *History) *TimeOrder {
	t := &TimeOrder{pending: append(history.history(), history.OfKind(records.KindSnapshot)...)}
	// Begin with the time of the first base, because the pause between it and the first command may
	// hide a jump of the clock.
	if bases := history.OfKind(records.KindBase); len(bases) > 0 {
		first := bases[0].Last
		if changes := history.OfKind(records.KindChanges); len(changes) > 0 {
			first = min(first, changes[0].First)
		}
		t.stretches = []stretch{{first: first, last: first}}
	}
	return t
}

// Checkpoint returns a function that puts t back into its present state. Recording changes only the
// last stretch and appends others, so the earlier ones need no copy.
func (t *TimeOrder) Checkpoint() (rollBack func()) {
	saved := *t
	settled := max(len(t.stretches)-1, 0)
	last := slices.Clone(t.stretches[settled:])
	return func() {
		*t = saved
		copy(t.stretches[settled:], last)
	}
}

// add records the time of what follows the index t.reached.
func (t *TimeOrder) add(at int64) {
	n := len(t.stretches)
	// Extend the last stretch if at is within OrdinarySkew of its end, in either direction.
	if n > 0 && max(at-t.stretches[n-1].last, t.stretches[n-1].last-at) <= OrdinarySkew {
		t.stretches[n-1].last = max(at, t.stretches[n-1].last)
	} else {
		t.stretches = append(t.stretches, stretch{afterIndex: t.reached, first: at, last: at})
	}
}

// addBound records a time that is only an upper bound on the time of a command. An example is the
// time of a base, which may come from a replica that was cut off and had an old state. A bound that
// is later than the recorded times proves nothing, and is ignored. An earlier bound shows a fall,
// and is recorded.
func (t *TimeOrder) addBound(at int64) {
	if n := len(t.stretches); n > 0 && at < t.stretches[n-1].last-OrdinarySkew {
		t.add(at)
	}
}

// AddCommand records the next command. Most commands carry the time of the leader that proposed
// them. Any other has only the time at which a replica applied it, which is an upper bound, since
// that replica may have lagged.
func (t *TimeOrder) AddCommand(c records.Change) {
	// Consume the pieces before c, whose commands are recorded already.
	t.ConsumePieces(c.Index-1, CommandsSeen)
	if _, found := mvccwire.ReadTime(c.Data); found {
		t.add(c.LeaderTime())
	} else {
		t.addBound(c.Time)
	}
	t.reached = c.Index
}

// These constants name the values of the parameter commandsRecorded of ConsumePieces.
const (
	CommandsSeen   = true
	CommandsUnread = false
)

// ConsumePieces removes the pending pieces that end at or before index, and records the times of
// their extents. If commandsRecorded is set, AddCommand recorded their commands already, and the
// extents of changes are skipped.
func (t *TimeOrder) ConsumePieces(index wire.Index, commandsRecorded bool) {
	for ; len(t.pending) > 0 && t.pending[0].To <= index; t.pending = t.pending[1:] {
		switch p := t.pending[0]; {
		case p.Kind == records.KindSnapshot:
			t.add(p.Last)
		case p.Kind == records.KindBase:
			if !commandsRecorded {
				t.addStartBefore(p.To)
			}
			t.reached = max(t.reached, p.To)
			t.addBound(p.Last)
		case commandsRecorded || p.To <= t.reached:
			// The times of these changes are recorded already.
		case p.Revision == t.revision:
			// The revision did not move, so the piece may have no command. Its time is then the
			// time of its upload, which is only an upper bound.
			t.addBound(p.Last)
		default:
			t.addChanges(p.Extent)
		}
		t.reached = max(t.reached, t.pending[0].To)
		t.revision = max(t.revision, t.pending[0].Revision)
	}
}

// addStartBefore records a fall at the start of the next pending piece of changes, if that piece
// begins before a base at index. Pieces are ordered by their ends, so the base comes first, and
// addChanges then leaves the piece's first time out. That time must be recorded before the base's,
// because after it, it would look like a fall.
func (t *TimeOrder) addStartBefore(index wire.Index) {
	i := slices.IndexFunc(t.pending, func(p Piece) bool { return p.Kind == records.KindChanges })
	if i >= 0 && t.reached <= t.pending[i].From && t.pending[i].From < index {
		t.addBound(t.pending[i].First)
	}
}

// addChanges records the first and last time of a piece of changes whose commands are not read.
func (t *TimeOrder) addChanges(e records.Extent) {
	// If the piece begins before t.reached, its first time belongs to an index that is recorded
	// already. Adding that time would look like a fall, so it is left out.
	if e.From >= t.reached || len(t.stretches) == 0 {
		t.add(e.First)
	}
	// If the times rise, extend the stretch over the piece. Otherwise they may fall somewhere
	// within the piece, and the fall is placed before its last command.
	if s := &t.stretches[len(t.stretches)-1]; e.Last > s.last {
		s.last, s.unread = e.Last, true
	} else {
		t.reached = max(t.reached, e.To-1)
		t.add(e.Last)
	}
}

// FallsWith records the next piece, whose commands are not read, and reports whether the times go
// backwards at its beginning or within it. No other piece may be pending.
func (t *TimeOrder) FallsWith(e records.Extent) bool {
	known := len(t.stretches)
	t.pending = []Piece{{Extent: e}}
	t.ConsumePieces(e.To, CommandsUnread)
	for i := max(known, 1); i < len(t.stretches); i++ {
		if t.stretches[i].first < t.stretches[i-1].last {
			return true
		}
	}
	return false
}

// Fall is a place in the log where the times go back. All its times are in Unix milliseconds.
type Fall struct {
	// AfterIndex is the last index before the fall. DoubtAfterIndex is an earlier or equal index,
	// which comes before all commands whose times are in doubt.
	AfterIndex, DoubtAfterIndex wire.Index
	// High is the last time before the fall, and low is the first time after it.
	High, Low int64
	// The times in doubt are those in [DoubtFrom, DoubtUntil).
	DoubtFrom, DoubtUntil int64
	// ToNow says that the log ends with a time in the future. Low is then the present time on this
	// machine.
	ToNow bool
}

// Falls consumes the remaining pieces, and returns all falls. If the last command is dated in the
// future, the step from its time back to the present counts as a fall too.
func (t *TimeOrder) Falls() (falls []Fall) {
	t.ConsumePieces(wire.MaxNumber, CommandsUnread)
	for i := 1; i < len(t.stretches); i++ {
		if t.stretches[i].first < t.stretches[i-1].last {
			falls = append(falls, fallBetween(t.stretches[:i], t.stretches[i:]))
		}
	}
	if n, now := len(t.stretches), time.Now().UnixMilli(); n > 0 && IsFuture(t.stretches[n-1].last, now) {
		f := fallBetween(t.stretches, []stretch{{afterIndex: t.reached, first: now, last: now}})
		f.ToNow, f.DoubtUntil = true, now+1
		falls = append(falls, f)
	}
	return falls
}

// fallBetween returns the fall between two lists of stretches, with the times that it puts in
// doubt. These include the times from low to high, which occur on both sides of the fall.
//
// The times in doubt also reach back to where a clock may have jumped ahead, and forward to where a
// clock may have caught up. Such a jump looks like a pause that is at least as long as the fall.
// For example, take the times 10:00, 10:01, 11:02, 10:03. They fall by 59 minutes, from high 11:02
// to low 10:03. The pause of 61 minutes after 10:01 is long enough to hide a jump ahead, so the
// times from 10:01 on are in doubt.
func fallBetween(before, after []stretch) Fall {
	high, low := before[len(before)-1].last, after[0].first
	f := Fall{AfterIndex: after[0].afterIndex, High: high, Low: low, DoubtFrom: low, DoubtUntil: high}
	f.extendDoubtBack(before)
	f.extendDoubtForward(after)
	firstInDoubt := slices.IndexFunc(before, func(s stretch) bool { return s.last >= f.DoubtFrom })
	f.DoubtAfterIndex = before[max(0, firstInDoubt)].afterIndex
	return f
}

// mayHideJump reports whether s contains unread commands, and is long enough for a jump of that
// size.
func (s stretch) mayHideJump(size int64) bool { return s.unread && s.last-s.first >= size }

// extendDoubtBack lowers f.DoubtFrom to the place where a clock may have jumped ahead. That is a
// pause between two stretches that is as long as the fall, or a stretch that may hide such a pause.
func (f *Fall) extendDoubtBack(before []stretch) {
	size := f.High - f.Low
	horizon := NoticedWithin * size // how far from the fall the search goes
	for i, s := range slices.Backward(before) {
		if s.mayHideJump(size) && f.High-s.last <= horizon {
			f.DoubtFrom = min(f.DoubtFrom, max(s.first, f.Low-horizon))
		}
		if i == 0 || f.High-s.first > horizon {
			return
		}
		pauseStart := before[i-1].last
		if s.first-pauseStart >= size {
			f.DoubtFrom = min(f.DoubtFrom, pauseStart)
			return
		}
	}
}

// extendDoubtForward raises f.DoubtUntil to the place where a clock may have caught up. It mirrors
// extendDoubtBack.
func (f *Fall) extendDoubtForward(after []stretch) {
	size := f.High - f.Low
	horizon := NoticedWithin * size
	for i, s := range after {
		if s.mayHideJump(size) && s.first-f.Low <= horizon {
			f.DoubtUntil = max(f.DoubtUntil, min(s.last, f.High+horizon))
		}
		if s.last-f.Low > horizon {
			return
		}
		if i == len(after)-1 {
			if s.last < f.High { // The log ends while the clock may still be behind.
				f.DoubtUntil = max(f.DoubtUntil, f.High+horizon)
			}
			return
		}
		pauseEnd := after[i+1].first
		if pauseEnd-s.last >= size {
			f.DoubtUntil = max(f.DoubtUntil, pauseEnd)
			return
		}
	}
}

// FallAt returns the first fall that puts a time in doubt.
func (t *TimeOrder) FallAt(at time.Time) (Fall, bool) {
	for _, f := range t.Falls() {
		if f.DoubtFrom <= at.UnixMilli() && at.UnixMilli() < f.DoubtUntil {
			return f, true
		}
	}
	return Fall{}, false
}

// String says what shows that a clock was wrong.
func (f Fall) String() string {
	if f.ToNow {
		return fmt.Sprintf("a change is dated %s, which is in the future by the clock of this machine",
			FormatTime(f.High))
	}
	return fmt.Sprintf("its times are out of order, because a node's clock was wrong: %s is followed by %s",
		FormatTime(f.High), FormatTime(f.Low))
}

// Describe says in a sentence which moments are in doubt because of the falls between the log
// indexes first and last. It returns "" if there is no such fall.
func (t *TimeOrder) Describe(first, last wire.Index) string {
	falls := slices.DeleteFunc(t.Falls(), func(f Fall) bool {
		return f.AfterIndex < first || f.AfterIndex > last
	})
	if len(falls) == 0 {
		return ""
	}
	from, until := int64(math.MaxInt64), int64(0)
	for _, f := range falls {
		from, until = min(from, f.DoubtFrom), max(until, f.DoubtUntil)
	}
	return fmt.Sprintf("%v; between %s and %s, --at may be refused, and --revision is exact",
		falls[0], FormatTime(from), FormatTime(until))
}

// LookAhead is how far a restore at least reads commands past its point in time, in milliseconds,
// to see whether their times go backwards. For later pieces it relies on their first and last
// times, which are known without reading them. A sorting keeps falls visible there (splitRun).
// The exception is a fall between two sortings, if the first section of the later one overlaps the
// earlier one. The first time of that object belongs to an index before the fall.
const LookAhead = 10 * 60 * 1000
