package backup

import (
	"fmt"
	"math"
	"slices"
	"time"

	"flotilla/mvcc/mvccwire"
	"flotilla/raft/wire"
)

// The log has the true order of the commands, and their times come from the clocks of its leaders.
// Where the times fall, a clock was ahead before or behind afterwards, and nothing says which. The
// times can then not place the moments that either case would touch.

const (
	// ordinarySkew is how far the times may fall, in milliseconds, without a clock counting
	// as wrong.
	ordinarySkew = 5_000
	// futureSkew is the same for a time that is ahead of this machine's clock, which may be a
	// workstation's.
	futureSkew = 60_000
	// noticedWithin says for how long a clock is assumed to have been wrong at most, as a multiple
	// of its error: a day for an hour.
	noticedWithin = 24
)

// isFuture reports whether a time is clearly later than now. Both are in Unix milliseconds.
func isFuture(at, now int64) bool { return at > now+futureSkew }

// stretch is a run of a log whose times neither fall nor pause for more than ordinarySkew.
type stretch struct {
	// after is the index before its first command.
	after       wire.Index
	first, last int64
	// unread says that only the ends are known, so it may have pauses.
	unread bool
}

// timeline has the times of one group in the order of its log. It takes them from the commands that
// it is given, and from the extents of the pieces before and after those.
type timeline struct {
	stretches []stretch
	// pending are the pieces that it has not passed yet, and reached is the index up to which it
	// has the times.
	pending  []piece
	reached  wire.Index
	revision int64
}

func newTimeline(l *keyspaceHistory) *timeline {
	t := &timeline{pending: append(l.history(), l.ofKind(kindSnapshot)...)}
	// the pause after the first base may hide a step
	if bases := l.ofKind(kindBase); len(bases) > 0 {
		first := bases[0].Last
		if changes := l.ofKind(kindChanges); len(changes) > 0 {
			first = min(first, changes[0].First)
		}
		t.stretches = []stretch{{first: first, last: first}}
	}
	return t
}

// add records the time of what follows the index t.reached.
func (t *timeline) add(at int64) {
	n := len(t.stretches)
	if n > 0 && max(at-t.stretches[n-1].last, t.stretches[n-1].last-at) <= ordinarySkew {
		t.stretches[n-1].last = max(at, t.stretches[n-1].last)
	} else {
		t.stretches = append(t.stretches, stretch{after: t.reached, first: at, last: at})
	}
}

// addBound records a time that may be much later than the commands around it, such as that of a
// base from a replica that was cut off. It counts only if it is too early.
func (t *timeline) addBound(at int64) {
	if n := len(t.stretches); n > 0 && at < t.stretches[n-1].last-ordinarySkew {
		t.add(at)
	}
}

// addCommand records the next command. One without its leader's time has that of a replica, which
// may have been behind.
func (t *timeline) addCommand(c change) {
	t.pass(c.Index-1, true)
	if _, found := mvccwire.ReadTime(c.Data); found {
		t.add(c.leaderTime())
	} else {
		t.addBound(c.time)
	}
	t.reached = c.Index
}

// pass takes the pieces that end by an index. read says that addCommand has got the commands of
// theirs that it still needs.
func (t *timeline) pass(index wire.Index, read bool) {
	for ; len(t.pending) > 0 && t.pending[0].To <= index; t.pending = t.pending[1:] {
		switch p := t.pending[0]; {
		case p.Kind == kindSnapshot:
			t.add(p.Last)
		case p.Kind == kindBase:
			t.reached = max(t.reached, p.To)
			t.addBound(p.Last)
		case read || p.To <= t.reached:
		case p.Revision == t.revision:
			// it may have no command, and then has the time at which it was shipped
			t.addBound(p.Last)
		default:
			t.addChanges(p.extent)
		}
		t.reached = max(t.reached, t.pending[0].To)
		t.revision = max(t.revision, t.pending[0].Revision)
	}
}

func (t *timeline) addChanges(e extent) {
	if e.From >= t.reached || len(t.stretches) == 0 {
		t.add(e.First)
	}
	if s := &t.stretches[len(t.stretches)-1]; e.Last > s.last {
		s.last, s.unread = e.Last, true
	} else {
		t.reached = max(t.reached, e.To-1)
		t.add(e.Last)
	}
}

// fall is a place at which the times go back. All its times are in Unix milliseconds.
type fall struct {
	// after is the last index before it, and since one before all commands whose times are
	// in doubt.
	after, since wire.Index
	high, low    int64
	// The moments in doubt are those from the time from, and before the time until.
	from, until int64
	// toNow says that low is the clock of this machine.
	toNow bool
}

// falls passes the remaining pieces, and returns all falls. The present follows the last command,
// so a time in the future is one too.
func (t *timeline) falls() (falls []fall) {
	t.pass(wire.MaxNumber, false)
	for i := 1; i < len(t.stretches); i++ {
		if t.stretches[i].first < t.stretches[i-1].last {
			falls = append(falls, fallBetween(t.stretches[:i], t.stretches[i:]))
		}
	}
	if n, now := len(t.stretches), time.Now().UnixMilli(); n > 0 && isFuture(t.stretches[n-1].last, now) {
		f := fallBetween(t.stretches, []stretch{{after: t.reached, first: now, last: now}})
		f.toNow, f.until = true, now+1
		falls = append(falls, f)
	}
	return falls
}

// fallBetween finds the moments that a fall puts in doubt. Besides those that the times have passed
// twice, these are the ones back to where a clock may have jumped ahead, and on to where one may
// have caught up. Such a jump looks like a pause as long as the fall.
func fallBetween(before, after []stretch) fall {
	high, low := before[len(before)-1].last, after[0].first
	size := high - low
	f := fall{after: after[0].after, high: high, low: low, from: low, until: high}
	for i, s := range slices.Backward(before) {
		if s.unread && s.last-s.first >= size && high-s.last <= noticedWithin*size {
			f.from = min(f.from, max(s.first, low-noticedWithin*size))
		}
		if i == 0 || high-s.first > noticedWithin*size {
			break
		}
		if s.first-before[i-1].last >= size {
			f.from = min(f.from, before[i-1].last)
			break
		}
	}

	for i, s := range after {
		if s.unread && s.last-s.first >= size && s.first-low <= noticedWithin*size {
			f.until = max(f.until, min(s.last, high+noticedWithin*size))
		}
		if s.last-low > noticedWithin*size {
			break
		}
		if i+1 < len(after) && after[i+1].first-s.last >= size {
			f.until = max(f.until, after[i+1].first)
			break
		}
		if i+1 == len(after) && s.last < high { // the clock may be behind still
			f.until = max(f.until, high+noticedWithin*size)
		}
	}

	f.since = before[max(0, slices.IndexFunc(before, func(s stretch) bool {
		return s.last >= f.from
	}))].after
	return f
}

// fallAt returns the first fall that puts a time in doubt.
func (t *timeline) fallAt(at time.Time) (fall, bool) {
	for _, f := range t.falls() {
		if f.from <= at.UnixMilli() && at.UnixMilli() < f.until {
			return f, true
		}
	}
	return fall{}, false
}

// String says what shows that a clock was wrong.
func (f fall) String() string {
	if f.toNow {
		return fmt.Sprintf("a change is dated %s, which is in the future by the clock of this machine",
			formatTime(f.high))
	}
	return fmt.Sprintf("its times are out of order, because a node's clock was wrong: %s is followed by %s",
		formatTime(f.high), formatTime(f.low))
}

// describe says in a sentence which moments the times cannot place. It is empty if they are
// in order.
func (t *timeline) describe(first, last wire.Index) string {
	falls := slices.DeleteFunc(t.falls(), func(f fall) bool {
		return f.after < first || f.after > last
	})
	if len(falls) == 0 {
		return ""
	}
	from, until := int64(math.MaxInt64), int64(0)
	for _, f := range falls {
		from, until = min(from, f.from), max(until, f.until)
	}
	return fmt.Sprintf("%v; between %s and %s, --at may be refused, and --revision is exact",
		falls[0], formatTime(from), formatTime(until))
}
