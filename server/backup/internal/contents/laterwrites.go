package contents

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/internal/sys/templist"
	"flotilla/server/backup/internal/records"
)

// A key that a change has deleted may have been created and deleted again since. The live keyspace
// keeps no trace of that after a compaction, so this file looks for such writes in the backup.

// FindLaterWrites sets WrittenLater in the deletions of set. It goes on with the replay of set to
// the end of the backup, which it lists anew, so the caller can wait for uploads first. If the
// backup lacks some of that stretch, it sets set.Doubt. It may be called once. It is exported for
// flotilla's own packages.
func (r *Reader) FindLaterWrites(ctx context.Context, set *ChangeSet) error {
	if set.Deletions == 0 {
		return nil
	}
	asked := Question{Names: []string{set.query.Name}, Need: WholeHistory, waits: true}
	err := r.Consult(ctx, asked, func(a *Account) error {
		// A try that fails may have applied damaged commands, so the next one loads a base.
		return errors.Join(a.findLaterWrites(ctx, set), set.closeState())
	})
	if IsUnsound(err) && !errors.Is(err, ErrKey) && !errors.Is(err, ErrScratch) {
		set.Doubt = fmt.Errorf("the backup cannot show all writes after revision %d: %w", set.query.Last, err)
		return ctx.Err()
	}
	return wrapScratchError(err)
}

func (a *Account) findLaterWrites(ctx context.Context, set *ChangeSet) error {
	q := set.query
	histories, err := a.unmixedUpTo(ctx, a.Histories, Moment{})
	if err != nil {
		return err
	}
	legs, err := a.legsOf(ctx, histories)
	if err != nil {
		return err
	}
	first := slices.IndexFunc(legs, func(l leg) bool {
		return l.base.Group == set.Group && l.base.Revision <= q.Last && q.Last <= l.End.Revision
	})
	if first < 0 {
		return fmt.Errorf("%w: revision %d has expired meanwhile", ErrNoMoment, q.Last)
	}

	for i, l := range legs[first:] {
		if !slices.Contains(q.Groups, l.base.Group) {
			return fmt.Errorf("%w: group %d of another tenant has had the name since", ErrNoMoment, l.base.Group)
		}
		if i > 0 {
			if err := a.enterRestored(ctx, set, l); err != nil {
				return err
			}
		}
		if err := a.searchLeg(ctx, set, l); err != nil {
			return err
		}
		set.EndGroup, set.EndRevision = l.base.Group, set.state.Revision

		complete, lost := a.completeUntil(l.chain)
		switch {
		case l.afterGap != nil:
			return l.gapError()
		case set.state.TakesNoWrites() || slices.Contains(q.TakenOver, l.base.Group):
			return fmt.Errorf("%w: another site has taken the writes of %s since", ErrNoMoment, q.Name)
		case lost != nil:
			return fmt.Errorf("%w: the objects after %s were uploaded, but are missing", ErrNoMoment, FormatTime(l.End.Last))
		case first+i == len(legs)-1:
			return a.UnreadableSince(complete.UnixMilli())
		}
		if err := a.checkReachesDeletion(ctx, l.history.ID(), set.state.Machine.Summary()); errors.Is(err, ErrNoMoment) {
			return fmt.Errorf("%w: the last uploads of the replaced %s are missing", ErrNoMoment, q.Name)
		} else if err != nil {
			return err
		}
		absence, err := a.absenceAtEnd(ctx, l.base.Group)
		if err != nil {
			return err
		}
		if absence != nil {
			return fmt.Errorf("%w: %s was replaced while the backup was stopped or at another location", ErrNoMoment, q.Name)
		}
	}
	return nil
}

// enterRestored moves set.state to the first base of l, a keyspace that a restore has made. The
// writes between the restore and that base are only in the base's history. The restore has
// compacted at a revision that wrote nothing, so a compaction at any other has removed some.
func (r *Reader) enterRestored(ctx context.Context, set *ChangeSet, l leg) (err error) {
	if err := set.closeState(); err != nil {
		return err
	}
	set.state, err = r.loadBase(ctx, l.base)
	if err != nil {
		return err
	}
	compacted := set.state.Machine.Summary().Compacted
	if compacted == 0 {
		return nil
	}
	unwritten, err := set.state.Machine.FirstUnwritten(compacted, compacted)
	if err == nil && unwritten == 0 {
		err = fmt.Errorf("%w: %s was restored, and compacted before its backup went on at %s",
			ErrNoMoment, l.base.Name, FormatTime(l.base.Last))
	}
	return err
}

// searchLeg replays l from set.state, or from a base if that is nil, and marks the deleted keys
// that are written.
func (r *Reader) searchLeg(ctx context.Context, set *ChangeSet, l leg) error {
	stages := slices.DeleteFunc(l.history.stages(), func(c chain) bool { return !l.covers(c.base) })
	for len(stages) > 1 && stages[1].base.Revision <= set.query.Last {
		stages = stages[1:]
	}

	// replayed is the stored size of the changes that set.state has taken here.
	var replayed int64
	for _, stage := range stages {
		// The temporary store grows with each change, and loading a base takes time. Doing so only
		// when the changes outweigh the base keeps both within about twice their minimum.
		// A state before the base, with the same revision, lacks commands that the stage lacks too.
		if set.state == nil || set.state.Index < stage.base.To || replayed > stage.base.Size() {
			if err := r.restartFrom(ctx, set, stage.base); err != nil {
				return err
			}
			replayed = 0
		}
		rest := piecesAfter(stage.changes, set.state.Index)
		if err := r.advance(ctx, set.state, rest, func(records.Change) (bool, error) { return true, nil }); err != nil {
			return err
		}
		replayed += storedBytes(rest)
	}
	return r.markLaterWrites(ctx, set)
}

// restartFrom replaces set.state by a base, after it has noted the writes that the state shows.
func (r *Reader) restartFrom(ctx context.Context, set *ChangeSet, base Piece) (err error) {
	if set.state != nil {
		err = errors.Join(r.markLaterWrites(ctx, set), set.closeState())
	}
	if err == nil {
		set.state, err = r.loadBase(ctx, base)
	}
	return err
}

// markLaterWrites replaces the list of set by one in which the later writes that set.state shows
// are marked too.
func (r *Reader) markLaterWrites(ctx context.Context, set *ChangeSet) error {
	marked, err := templist.New[KeyChange](r.TempDir)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrScratch, err)
	}
	for change, err := range set.All() {
		if err == nil && change.IsDeletion() && !change.WrittenLater {
			var revision int64
			revision, err = set.state.Machine.LastWrite(change.Key)
			change.WrittenLater = revision > set.query.Last
		}
		if err := cmp.Or(err, ctx.Err(), marked.Add(change)); err != nil {
			return errors.Join(wrapScratchError(err), marked.Close())
		}
	}
	former := set.changes
	set.changes = marked
	return errors.Join(wrapScratchError(marked.Flush()), former.Close())
}
