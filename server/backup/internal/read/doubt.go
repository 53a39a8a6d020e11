package read

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"flotilla/internal/format/linkwire"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// recoveryLead bounds the time from the first command after an outage to the recovery's own, in
// milliseconds. Commands that only a survivor had come first, and may be dated that late.
const recoveryLead = 60 * 1000

// ErrClock says that a node's clock was wrong, so that the times in the backup do not show which
// state a keyspace had at the requested time. A restore refuses such a time, and offers revisions
// to choose from.
//
// A restore to a time loads a base, and replays the commands after it until one is dated later than
// that time. This is right only if the times rise along the log. A fall is a place where they go
// backwards. Suppose that the commands 7, 8 and 9 are dated 10:00, 11:05 and 10:10. Either 8 is
// dated too late or 9 too early, so the state at 10:30 may be the one after 7, or the one after 9.
//
// A contents.TimeOrder collects the times and finds the falls. In a fall f, the time drops from
// f.High to f.Low just after f.AfterIndex. The commands whose times are in doubt begin after
// f.DoubtAfterIndex. In the example, f.High is 11:05, f.Low is 10:10 and f.AfterIndex is 8.
var ErrClock = fmt.Errorf("%w with certainty", contents.ErrNoMoment)

// checkTimes returns ErrClock if a wrong clock leaves it in doubt whether s is the state at the
// requested time (at). s is the result of replaying the chain c up to that time, and times contains
// the commands of that replay.
func (r *Replayer) checkTimes(
	ctx context.Context,
	history *contents.History,
	c contents.Chain,
	s *State,
	times *contents.TimeOrder,
	at time.Time,
) error {
	if err := r.readAhead(ctx, c, s.Index, times); err != nil {
		return err
	}
	s.timesFall, s.precedesRecovery = len(times.Falls()) > 0, times.PrecedesRecovery
	f, found := times.FallAt(at)
	if !found {
		return nil
	}

	choices, complete := r.choicesAt(ctx, history, f, at)
	choices[s.Index] = s.Revision
	if complete && len(choices) == 1 {
		return nil // The state is the same whichever clock was wrong.
	}

	var options []string
	for _, revision := range slices.Compact(slices.Sorted(maps.Values(choices))) {
		options = append(options, fmt.Sprint("--revision ", revision))
	}
	return fmt.Errorf("%w: keyspace %s has no known state at %s: %v; "+
		"restore it with %s, or a revision near that, and check the result",
		ErrClock, c.Base.Name, contents.FormatTime(at.UnixMilli()), f, strings.Join(options, " or "))
}

// readAhead adds the commands of c that follow index to times. It stops after the piece with a
// command that is dated more than LookAhead after the first of them. It reads that piece to its
// end, because releases up to 0.6 sort falls into the middle of an object. That costs at most the
// changes of one sorting. The restore itself does not need those commands, so an unusable piece is
// no error.
func (r *Replayer) readAhead(ctx context.Context, c contents.Chain, index wire.Index, times *contents.TimeOrder) error {
	// Tell times that the replay reached index.
	times.ConsumePieces(index, contents.CommandsSeen)
	rest := contents.PiecesAfter(c.Changes, index)
	if len(rest) == 0 {
		return nil
	}

	// firstTime is the time of the first command after index.
	var firstTime int64
	farEnough := false
	// lastRead is the section that was read last, and rollBack takes its times out again.
	var lastRead records.Extent
	rollBack := func() {}
	err := r.reader.ReadPieces(ctx, rest, func(e records.Extent, content io.Reader) error {
		lastRead, rollBack = e, times.Checkpoint()
		err := records.ReadChanges(content, func(c records.Change) error {
			if c.Index <= index {
				return nil
			}
			if firstTime == 0 {
				firstTime = c.Time
			}
			times.AddCommand(c)
			if c.Time <= firstTime+recoveryLead && linkwire.MayBump(c.Data) {
				times.PrecedesRecovery = true
			}
			farEnough = farEnough || c.Time > firstTime+contents.LookAhead
			return nil
		})
		if err != nil {
			return err
		}
		index = max(index, e.To)
		times.ConsumePieces(index, contents.CommandsSeen)
		if farEnough && slices.ContainsFunc(rest, func(p contents.Piece) bool { return p.To == e.To }) {
			return contents.ErrStopReading
		}
		return nil
	})
	// A section's checksum is verified only after its times are recorded, and a damaged time may
	// look like a fall. If the damage is in a later section, the times of lastRead are sound.
	failure, failed := errors.AsType[*contents.PieceError](err)
	if failed && slices.ContainsFunc(failure.Bad, func(p contents.Piece) bool { return p.Extent == lastRead }) {
		rollBack()
	}
	// Ignore damaged or missing data. Return any other error, and any that a retry might avoid.
	if contents.IsPieceError(err) || (contents.IsUnsound(err) && !contents.IsTransient(err)) {
		return nil
	}
	return err
}

// choicesAt returns the revisions that a keyspace may have had at the requested time (at), which
// the fall f puts in doubt. The map's keys are log indexes. There are up to three choices:
//   - the revision just before the first command that is dated after the requested time;
//   - the revision just before the fall;
//   - the revision just before the first command that is both past the fall and dated after the
//     requested time.
//
// For example, if the commands 7 to 10 are dated 10:00, 11:05, 10:10 and 10:40, then the choices
// for 10:30 are the revisions after the commands 7, 8 and 9.
//
// It finds them by replaying the commands. complete says that the replay reached all of them.
func (r *Replayer) choicesAt(
	ctx context.Context,
	history *contents.History,
	f contents.Fall,
	at time.Time,
) (choices map[wire.Index]int64, complete bool) {
	choices = map[wire.Index]int64{}
	// Start from the newest base before the doubtful commands. If the chain from there ends at a
	// gap before the fall, start from a base between that gap and the fall.
	bases := history.OfKind(records.KindBase)
	c := history.ChainFrom(bases[0])
	for _, base := range bases {
		if base.To <= f.DoubtAfterIndex || (base.To > c.End.To && base.To <= f.AfterIndex) {
			c = history.ChainFrom(base)
		}
	}

	s, err := r.loadBase(ctx, c.Base)
	if err != nil {
		return choices, false
	}
	defer s.Close()

	// Replay until a command is both dated after the requested time and past the fall. Record the
	// state just before the first command with that late a date, just before the first command past
	// the fall, and at the end.
	var passedTime, passedFall bool
	err = r.advance(ctx, s, c.Changes, func(next records.Change) (bool, error) {
		afterTime := next.LeaderTime() > at.UnixMilli()
		afterFall := next.Index > f.AfterIndex
		if (afterTime && !passedTime) || (afterFall && !passedFall) {
			if err := s.flush(); err != nil {
				return false, err
			}
			choices[s.Index] = s.Revision
		}
		passedTime, passedFall = passedTime || afterTime, afterFall
		return !afterTime || !afterFall, nil
	})
	if err != nil {
		return choices, false
	}

	choices[s.Index] = s.Revision
	// The choices are complete if the replay began before the doubtful commands or at the oldest
	// base, reached the fall, and was not cut short by a gap in the backup.
	beganEarlyEnough := c.Base.To <= max(f.DoubtAfterIndex, bases[0].To)
	sawEnough := (passedTime && passedFall) || c.AfterGap == nil
	return choices, s.Index >= f.AfterIndex && beganEarlyEnough && sawEnough
}

// checkSuccessors returns ErrClock if, at the time at, the name may already have belonged to a
// successor of the keyspace that c restores. A successor is a later keyspace of the same name, and
// so follows it in histories. If a wrong clock dated the successor's first base too late, the
// restore may have wrongly chosen the old keyspace.
func checkSuccessors(histories []*contents.History, c contents.Chain, at time.Time) error {
	restored := slices.Index(histories, historyOf(histories, c))
	for _, history := range histories[restored+1:] {
		bases := history.OfKind(records.KindBase)
		changes := history.OfKind(records.KindChanges)
		if at.IsZero() || len(bases) == 0 {
			continue
		}

		// The successor's first base is dated too late if one of its later changes has an earlier
		// time, or if its time is still in the future. Describe that as a fall. High is the time of
		// the base, and Low is the earliest of those other times. ToNow says that Low is the
		// present.
		began, now := bases[0], time.Now().UnixMilli()
		f := contents.Fall{High: began.First, Low: now, ToNow: true}
		for _, p := range changes {
			if p.To > began.To && p.First < f.Low {
				f.Low, f.ToNow = p.First, false
			}
		}
		// Estimate how early the successor may really have begun. The clock's error is
		// f.High-f.Low, and a wrong clock is assumed to be noticed within NoticedWithin times its
		// error. So a clock that is an hour off may have been wrong for a day before f.Low. But the
		// successor cannot have begun before the old keyspace's last change.
		doubtBegins := max(c.End.Last, f.Low-contents.NoticedWithin*(f.High-f.Low))
		inDoubt := doubtBegins <= at.UnixMilli() && at.UnixMilli() <= now
		// IsFuture is false for a fall that is small enough to be normal skew between clocks.
		if contents.IsFuture(f.High, f.Low) && inDoubt {
			return fmt.Errorf("%w: keyspace %s was replaced at an unknown time: %v; "+
				"--revision %d gives the end of the old one, and --revision %d the beginning of the new one",
				ErrClock, began.Name, f, c.End.Revision, began.Revision)
		}
	}
	return nil
}

// explainTimes is given err, the failure to find a chain for the moment m. If m is a time, and the
// times in one of the histories go backwards, it adds a description of that to err.
func explainTimes(histories []*contents.History, m contents.Moment, err error) error {
	for _, history := range slices.Backward(histories) {
		text := contents.NewTimeOrder(history).Describe(0, wire.MaxNumber)
		if text != "" && !m.Time.IsZero() && errors.Is(err, contents.ErrNoMoment) {
			return fmt.Errorf("%w; %s", err, text)
		}
	}
	return err
}

// checkSnapshotTimes checks the groups that are backed up only as snapshots: group 0, and each
// other group for which the plan picked one. If the times of a group's snapshots do not show which
// was current at the requested time, it adds a fault to the plan.
func (p *Plan) checkSnapshotTimes() {
	for _, id := range slices.Sorted(maps.Keys(p.Account.Groups)) {
		_, used := p.Snapshots[id]
		if p.moment.Time.IsZero() || (!used && id != wire.MetadataGroup) {
			continue
		}
		times := contents.NewTimeOrder(&contents.History{Pieces: p.Account.StoredSnapshots(id)})
		if f, found := times.FallAt(p.moment.Time); found {
			what := fmt.Sprint("group ", id)
			if id == wire.MetadataGroup {
				what = "the list of keyspaces"
			}
			p.addFault(id, fmt.Errorf("%w: %s may belong to another point in time: %v", ErrClock, what, f))
		}
	}
}
