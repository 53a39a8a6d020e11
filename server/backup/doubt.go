package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"flotilla/raft/wire"
)

// lookAhead is how far a restore reads past its moment for times that fall, in milliseconds. Beyond
// that it goes by the extents.
const lookAhead = 10 * 60 * 1000

// errClock says that a wrong clock keeps the times of the backup from showing which state a
// moment had.
var errClock = fmt.Errorf("%w with certainty", ErrNoMoment)

// checkTimes returns errClock if s, to which the chain c of l has led at the time at, may not be
// the state of that time. times has the commands of that replay.
func (r *Reader) checkTimes(
	ctx context.Context,
	l *keyspaceHistory,
	c chain,
	s *State,
	times *timeline,
	at time.Time,
) error {
	if err := r.readAhead(ctx, c, s.index, times); err != nil {
		return err
	}
	f, found := times.fallAt(at)
	if !found {
		return nil
	}

	choices, complete := r.choicesAt(ctx, l, f, at)
	choices[s.index] = s.Revision
	if complete && len(choices) == 1 {
		return nil // whichever clock was wrong
	}

	var options []string
	for _, revision := range slices.Compact(slices.Sorted(maps.Values(choices))) {
		options = append(options, fmt.Sprint("--revision ", revision))
	}
	return fmt.Errorf("%w: keyspace %s has no known state at %s: %v; restore it with %s, or a revision near that, and check the result",
		errClock, c.base.Name, formatTime(at.UnixMilli()), f, strings.Join(options, " or "))
}

// readAhead gives times the commands of c that follow an index. The restore does not need those
// pieces, so it does without one that cannot be used.
func (r *Reader) readAhead(ctx context.Context, c chain, index wire.Index, times *timeline) error {
	times.pass(index, true)
	rest := slices.DeleteFunc(slices.Clone(c.changes), func(p piece) bool { return p.To <= index })
	if len(rest) == 0 {
		return nil
	}

	rest[0].after = index
	var first int64
	err := r.readPieces(ctx, rest, func(e extent, content io.Reader) error {
		err := readChanges(content, func(c change) error {
			if c.Index <= index {
				return nil
			}
			if first == 0 {
				first = c.time
			}
			times.addCommand(c)
			if c.time > first+lookAhead {
				return errStopReading
			}
			return nil
		})
		if err == nil {
			index = max(index, e.To)
			times.pass(index, true)
		}
		return err
	})
	if isPieceError(err) || IsUnsound(err) && !isTransient(err) {
		return nil
	}
	return err
}

// choicesAt returns the revisions, by their index, that a keyspace may have had at a time that f
// puts in doubt: the last before the fall, and on each side of the fall the last that is dated no
// later. complete says that it could reach them all.
func (r *Reader) choicesAt(
	ctx context.Context,
	l *keyspaceHistory,
	f fall,
	at time.Time,
) (choices map[wire.Index]int64, complete bool) {
	choices = map[wire.Index]int64{}
	bases := l.ofKind(kindBase)
	c := l.chainFrom(bases[0])
	for _, base := range bases {
		if base.To <= f.since || base.To > c.end.To && base.To <= f.after {
			c = l.chainFrom(base)
		}
	}

	s, err := r.loadBase(ctx, c.base)
	if err != nil {
		return choices, false
	}
	defer s.Close()

	var passedTime, passedFall bool
	err = r.advance(ctx, s, c.changes, func(next change) (bool, error) {
		later := next.leaderTime() > at.UnixMilli()
		beyond := next.Index > f.after
		if later && !passedTime || beyond && !passedFall {
			if err := s.flush(); err != nil {
				return false, err
			}
			choices[s.index] = s.Revision
		}
		passedTime, passedFall = passedTime || later, beyond
		return !later || !beyond, nil
	})
	if err != nil {
		return choices, false
	}

	choices[s.index] = s.Revision
	return choices, s.index >= f.after &&
		c.base.To <= max(f.since, bases[0].To) &&
		(passedTime && passedFall || c.afterGap == nil)
}

// checkSuccessors returns errClock if a later keyspace of the name than the one that c restores may
// have had that name at the time at, because its beginning is dated too late.
func checkSuccessors(histories []*keyspaceHistory, c chain, at time.Time) error {
	for _, l := range histories {
		bases := l.ofKind(kindBase)
		changes := l.ofKind(kindChanges)
		if at.IsZero() || len(bases) == 0 || bases[0].Group <= c.base.Group {
			continue
		}

		began, now := bases[0], time.Now().UnixMilli()
		f := fall{high: began.First, low: now, toNow: true}
		for _, p := range changes {
			if p.To > began.To && p.First < f.low {
				f.low, f.toNow = p.First, false
			}
		}
		if isFuture(f.high, f.low) &&
			at.UnixMilli() <= now &&
			at.UnixMilli() >= max(c.end.Last, f.low-noticedWithin*(f.high-f.low)) {
			return fmt.Errorf("%w: keyspace %s was replaced at an unknown time: %v; --revision %d gives the end of the old one, and --revision %d the beginning of the new one",
				errClock, began.Name, f, c.end.Revision, began.Revision)
		}
	}
	return nil
}

// explainTimes adds to the error with which no chain was found for a time, if a wrong clock may be
// the cause.
func explainTimes(histories []*keyspaceHistory, m Moment, err error) error {
	for _, l := range slices.Backward(histories) {
		text := newTimeline(l).describe(0, wire.MaxNumber)
		if text != "" && !m.Time.IsZero() && errors.Is(err, ErrNoMoment) {
			return fmt.Errorf("%w; %s", err, text)
		}
	}
	return err
}

// checkSnapshotTimes adds a fault for each group that is no keyspace, if the times of its snapshots
// do not show which one the moment had.
func (p *plan) checkSnapshotTimes(snapshots map[wire.GroupID][]piece) {
	for _, id := range slices.Sorted(maps.Keys(snapshots)) {
		_, used := p.snapshots[id]
		if p.moment.Time.IsZero() || !used && id != wire.MetadataGroup {
			continue
		}
		if f, found := newTimeline(&keyspaceHistory{snapshots[id]}).fallAt(p.moment.Time); found {
			what := fmt.Sprint("group ", id)
			if id == wire.MetadataGroup {
				what = "the list of keyspaces"
			}
			p.addFault(id, fmt.Errorf("%w: %s may be that of another point in time: %v", errClock, what, f))
		}
	}
}
