// Package revisions chooses the revision at which a restored keyspace continues.
//
// Clients rely on revisions that only rise. So the new revision must be above every revision that
// they have seen under the keyspace's name, even those of writes that were lost. Nothing records
// those, so the revision is derived from the clock: it is the number of ticks of 10 µs since the
// start of 2025. One year is about 3e12 ticks. This jump in the revision is called a "bump". A
// keyspace whose revision is already above the clock's is "ahead of the clock", and its bump adds
// safetyMargin instead.
//
// A revision is "short" if it has at most 14 digits, and "long" otherwise. Version 0.3 took the
// Unix time in microseconds, and so restored to long revisions, which some clients cannot handle.
// An operator can "renumber" such a keyspace, which gives it short revisions.
// mvcc/DESIGN.md#short-revisions has the reasons.
//
// Four functions choose the new revision, and build on each other:
//   - Fresh gives a revision from the present clock, above one known revision.
//   - Floor gives the minimum that one past observation demands, whatever the present time.
//   - BumpAbove takes the highest Floor of a backup's history, as a distance from a saved state.
//   - Above gives a revision that satisfies both Fresh and BumpAbove.
//
// Bumped and Skipped work the other way round: they recognize a bump afterwards.
package revisions

import (
	"slices"
	"time"
)

// Warning is the text that is shown to an operator whose keyspace has got a long revision.
const Warning = "revisions have more than 14 digits, so clients in Lua, such as APISIX, round them and miss changes: " +
	"`flotilla keyspace restore --renumber` shortens them, see docs/reference/recovery.md#revisions-after-a-restore"

const (
	// tick is the time that one revision stands for. Counted from origin, revisions stay short
	// until 2056.
	tick = 10 * time.Microsecond
	// safetyMargin is added to a known revision that is ahead of the clock. It allows for the
	// writes that the keyspace may have taken since that revision was read.
	safetyMargin = 1_000_000_000
)

var origin = time.Date(2025, time.January, 1, 0, 0, 0, 0, time.UTC)

// Long reports whether a revision has more than the 14 digits with which Lua prints a number.
func Long(revision int64) bool { return revision >= 1e14 }

// Fresh returns a revision that is higher than any that a keyspace has had under its name. known is
// the highest such revision that the caller knows of.
//
// Nothing remembers the revisions of deleted keyspaces or lost clusters, so the clock serves as
// their upper bound. That bound holds unless a keyspace has made more than 100,000 revisions per
// second, on average since its last restore.
func Fresh(known int64, now time.Time) int64 {
	// The Unix milliseconds keep the result rising if the clock is set to before origin.
	clock := max(int64(now.Sub(origin)/tick), now.UnixMilli())
	if Long(known) {
		clock = now.UnixMicro() // A long revision comes from this faster clock of version 0.3.
	}
	if known >= clock {
		return known + safetyMargin
	}
	return clock
}

// FromClock reports whether a revision looks as if a bump to the clock had led to it: it is short,
// and yet too high for writes alone to have reached.
func FromClock(revision int64) bool { return revision >= 1e11 && !Long(revision) }

// Bumped reports whether a bump can explain that a keyspace has gone from the revision from to the
// revision to. That is so in two cases:
//   - to is a short revision from the clock.
//   - from is long, and the distance is a multiple of safetyMargin, plus fewer than writesBetween
//     ordinary writes. For example, a distance of 2,000,000,500 is two bumps and 500 writes.
//
// Bumped does not tell whether the revision has jumped at all: a distance of 500 passes too, as
// zero bumps. The caller must have found a jump first. Package backup then uses Bumped to tell a
// bump from the mixed histories of two clusters.
//
// A restore by version 0.3 is not recognized, because it leads to a long revision at any distance.
func Bumped(from, to int64) bool {
	const writesBetween = safetyMargin / 100
	return FromClock(to) || (Long(from) && (to-from)%safetyMargin < writesBetween)
}

// Skipped reports whether a keyspace seems to have been bumped after it had the revision from. to
// is the revision of its last compaction, because a bump compacts the history at the new revision.
// Skipped is like Bumped, but takes a distance below 500,000 to come from ordinary writes.
//
// Unlike Bumped, it allows for lost writes. A recovery adds safetyMargin to a long revision of the
// survivors, so one that has lost 3 writes ends at from + safetyMargin - 3. Any distance of half
// the margin therefore counts, if it leads to a long revision.
//
// Packages link and keyspaces use it to notice that the source of a copy was recovered or restored.
// The threshold of 500,000 is a heuristic, and equals minBump of package link. A bump to the clock
// reaches it once the keyspace is 5 seconds behind the clock. Ordinary writes can reach it too.
func Skipped(from, to int64) bool {
	const shortest = 500_000
	if Long(to) && to-from >= safetyMargin/2 {
		return true
	}
	return to-from >= shortest && Bumped(from, to)
}

// Floor returns the lowest revision at which a keyspace may continue, if it had the given revision
// at the time seen. That is the revision plus safetyMargin, if the keyspace was ahead of the clock
// then. Otherwise Floor returns 0, because the clock's revision (Fresh) is high enough anyway.
func Floor(revision int64, seen time.Time) int64 {
	if revision < Fresh(0, seen) {
		return 0
	}
	return revision + safetyMargin
}

// Seen is the last revision that a keyspace is known to have had, and when it had it.
type Seen struct {
	Revision int64
	At       time.Time
}

// BumpAbove returns how much must be added to saved, the revision of a saved state, to bring it up
// to the highest Floor of the revisions in history. history has the revisions that a backup has
// recorded for the keyspace's name, oldest first. For example, if the keyspace was ahead of the
// clock and got 500 revisions beyond saved, the result is 500 + safetyMargin. If it was always
// behind the clock, the result is 0.
func BumpAbove(history []Seen, saved int64) (bump int64) {
	for _, s := range slices.Backward(history) {
		bump = max(bump, Floor(s.Revision, s.At)-saved)
		// This revision is short and from the clock, so the earlier ones do not matter. If any of
		// them is long, the keyspace has been renumbered since, and must not go back to long
		// revisions.
		if FromClock(s.Revision) {
			break
		}
	}
	return bump
}

// Above returns the revision at which a keyspace continues if it is restored from a state with the
// revision saved. The result is at least the clock's revision. It is also above the revisions in
// history, even if this machine's clock is behind. history is as for BumpAbove.
func Above(history []Seen, saved int64, now time.Time) int64 {
	// Find the highest known revision. As in BumpAbove, ignore those before the last one that is
	// from the clock.
	highest := saved
	for _, s := range slices.Backward(history) {
		highest = max(highest, s.Revision)
		if FromClock(s.Revision) {
			break
		}
	}
	// Neither term is enough alone. The second ignores the present time, and is just saved if the
	// keyspace was always behind the clock. The first adds no safetyMargin once the clock has
	// passed highest, although a keyspace that was ahead of the clock may have gone further.
	return max(Fresh(highest, now), saved+BumpAbove(history, saved))
}
