// Package revisions chooses the revision at which a restored keyspace continues. It must be above
// every revision that clients have seen under the keyspace's name, even those that were lost, so it
// is derived from the clock. A "bump" is that jump in the revision.
//
// A revision is "short" if it has at most 14 digits, and "long" otherwise. Version 0.3 restored to
// long revisions, which some clients cannot handle. ADR 0035 has the reasons.
package revisions

import (
	"slices"
	"time"
)

// Warning is for an operator whose keyspace has got a long revision.
const Warning = "revisions have more than 14 digits, so clients in Lua, such as APISIX, round them and miss changes: " +
	"`flotilla keyspace restore --renumber` shortens them, see docs/reference/recovery.md#revisions-after-a-restore"

const (
	// tick is the time that one revision stands for. Counted from origin, revisions stay short
	// until 2056.
	tick = 10 * time.Microsecond
	// safetyMargin allows for the writes that a keyspace has taken since its revision was read, if
	// that is ahead of the clock.
	safetyMargin = 1_000_000_000
)

var origin = time.Date(2025, time.January, 1, 0, 0, 0, 0, time.UTC)

// Long reports whether a revision has more than the 14 digits with which Lua prints a number.
func Long(revision int64) bool { return revision >= 1e14 }

// Fresh returns a revision above all that a keyspace's name has had. known is the highest that the
// caller knows of.
//
// Nothing remembers the revisions of deleted keyspaces or lost clusters, so the clock stands in for
// them. That is right unless a keyspace has made more than one revision a tick, on average since
// its last restore.
func Fresh(known int64, now time.Time) int64 {
	// The Unix milliseconds keep the result rising if the clock is set to before origin.
	clock := max(int64(now.Sub(origin)/tick), now.UnixMilli())
	if Long(known) {
		clock = now.UnixMicro() // Version 0.3 restored to this clock.
	}
	if known >= clock {
		return known + safetyMargin
	}
	return clock
}

// FromClock reports whether a revision is short, and yet too high for writes alone to have led
// to it.
func FromClock(revision int64) bool { return revision >= 1e11 && !Long(revision) }

// Bumped reports whether a keyspace can have gone from one revision to another by a bump in place.
// A bump leads either to the clock, or adds safetyMargin to a revision that is ahead of the clock.
// So for a long revision, the distance must be a multiple of safetyMargin, apart from a few writes.
// A restore by version 0.3 is not recognized, because it leads to a long revision at any distance.
func Bumped(from, to int64) bool {
	const writesBetween = safetyMargin / 100
	return FromClock(to) || Long(from) && (to-from)%safetyMargin < writesBetween
}

// Skipped reports whether a keyspace that had the revision from, and is compacted at to, looks as
// if a bump lay between. A distance below shortest is more likely to come from ordinary writes.
func Skipped(from, to int64) bool {
	const shortest = 500_000
	return to-from >= shortest && Bumped(from, to)
}

// Floor returns the lowest revision for the successor of a keyspace that was last seen with a
// revision at a time. It is 0 if the keyspace was behind the clock, because Fresh is then above
// it anyway.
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

// BumpAbove returns by how much a state with the revision saved must be raised, so that it goes on
// above all that its name has had. history is what a backup knows of the name, oldest first.
func BumpAbove(history []Seen, saved int64) (bump int64) {
	for _, s := range slices.Backward(history) {
		bump = max(bump, Floor(s.Revision, s.At)-saved)
		// This revision is short and from the clock, so any long revisions before it were given up
		// when the keyspace was renumbered.
		if FromClock(s.Revision) {
			break
		}
	}
	return bump
}

// Above returns the revision at which a state with the revision saved goes on: above the clock, and
// above all that its name has had, even if this machine's clock is behind. history is as for
// BumpAbove.
func Above(history []Seen, saved int64, now time.Time) int64 {
	highest := saved
	for _, s := range slices.Backward(history) {
		highest = max(highest, s.Revision)
		if FromClock(s.Revision) {
			break
		}
	}
	return max(Fresh(highest, now), saved+BumpAbove(history, saved))
}
