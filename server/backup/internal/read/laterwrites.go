package read

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/internal/sys/templist"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// A key that a change deleted may have been created and deleted again since. The live keyspace
// keeps no trace of that after a compaction, so this file looks for such writes in the backup.

// FindLaterWrites sets WrittenLater in the deletions of set. It continues the replay of set to the
// end of the backup, which it lists anew, so the caller can wait for uploads first. If some of that
// stretch is missing, it sets set.Doubt. It may be called once.
func FindLaterWrites(ctx context.Context, r *Replayer, set *ChangeSet) error {
	if set.Deletions == 0 {
		return nil
	}
	asked := contents.Question{Names: []string{set.query.Name}, Need: contents.WholeHistory, Waits: true}
	err := r.reader.Consult(ctx, asked, func(a *contents.Account) error {
		// A try that fails may have applied damaged commands, so the next one loads a base.
		search := laterWriteSearch{account: a, replayer: r, set: set}
		return errors.Join(search.run(ctx), set.closeState())
	})
	if contents.IsUnsound(err) && !errors.Is(err, contents.ErrKey) && !errors.Is(err, contents.ErrScratch) {
		set.Doubt = fmt.Errorf("the backup cannot show all writes after revision %d: %w", set.query.Last, err)
		return ctx.Err()
	}
	return wrapScratchError(err)
}

// laterWriteSearch is one attempt of FindLaterWrites, from one account of the backup.
type laterWriteSearch struct {
	account  *contents.Account
	replayer *Replayer
	set      *ChangeSet
}

// run replays the legs of the name from the set's last revision on, and fails at the first place
// where writes may be missing.
func (s *laterWriteSearch) run(ctx context.Context) error {
	a, set := s.account, s.set
	q := set.query
	histories, err := a.Reader.UnmixedUpTo(ctx, a.Histories, contents.Moment{})
	if err != nil {
		return err
	}
	legs, err := legsOf(ctx, a, histories)
	if err != nil {
		return err
	}
	first := slices.IndexFunc(legs, func(l leg) bool {
		return l.Base.Group == set.Group && l.Base.Revision <= q.Last && q.Last <= l.End.Revision
	})
	if first < 0 {
		return fmt.Errorf("%w: revision %d has expired meanwhile", contents.ErrNoMoment, q.Last)
	}

	for i, l := range legs[first:] {
		if !slices.Contains(q.Groups, l.Base.Group) {
			return fmt.Errorf("%w: group %d of another tenant took the name later", contents.ErrNoMoment, l.Base.Group)
		}
		if i > 0 {
			if err := s.enterRestored(ctx, l); err != nil {
				return err
			}
		}
		if err := s.searchLeg(ctx, l); err != nil {
			return err
		}
		set.EndGroup, set.EndRevision = l.Base.Group, set.state.Revision

		complete, lost := a.CompleteUntil(l.Chain)
		switch {
		case l.AfterGap != nil:
			return l.GapError()
		case set.state.TakesNoWrites() || slices.Contains(q.TakenOver, l.Base.Group):
			return fmt.Errorf("%w: another site has taken the writes of %s since", contents.ErrNoMoment, q.Name)
		case lost != nil:
			return fmt.Errorf("%w: the objects after %s were uploaded, but are missing",
				contents.ErrNoMoment, contents.FormatTime(l.End.Last))
		case first+i == len(legs)-1:
			return a.Reader.UnreadableSince(complete.UnixMilli())
		}
		last := set.state.Machine.Summary()
		if err := checkReachesDeletion(ctx, a, l.history.ID(), last); errors.Is(err, contents.ErrNoMoment) {
			return fmt.Errorf("%w: the last uploads of the replaced %s are missing", contents.ErrNoMoment, q.Name)
		} else if err != nil {
			return err
		}
		absence, err := absenceAtEnd(ctx, a, l.Base.Group)
		if err != nil {
			return err
		}
		if absence != nil {
			return fmt.Errorf("%w: %s was replaced while the backup was stopped or at another location",
				contents.ErrNoMoment, q.Name)
		}
	}
	return nil
}

// enterRestored moves set.state to the first base of l, a keyspace that a restore made. The writes
// between the restore and that base are only in the base's history. The restore compacted at a
// revision that wrote nothing, so a compaction at any other removed some.
func (s *laterWriteSearch) enterRestored(ctx context.Context, l leg) (err error) {
	set := s.set
	if err := set.closeState(); err != nil {
		return err
	}
	set.state, err = s.replayer.loadBase(ctx, l.Base)
	if err != nil {
		return err
	}
	compacted := set.state.Machine.Summary().Compacted
	if compacted == 0 {
		return nil
	}
	unwritten, err := set.state.Machine.FirstUnwritten(compacted, compacted)
	if err == nil && unwritten == 0 {
		err = fmt.Errorf("%w: %s was restored, and compacted before its backup continued at %s",
			contents.ErrNoMoment, l.Base.Name, contents.FormatTime(l.Base.Last))
	}
	return err
}

// searchLeg replays l from set.state, or from a base if that is nil, and marks the deleted keys
// that are written.
func (s *laterWriteSearch) searchLeg(ctx context.Context, l leg) error {
	set := s.set
	stages := slices.DeleteFunc(l.history.Stages(), func(c contents.Chain) bool { return !l.covers(c.Base) })
	for len(stages) > 1 && stages[1].Base.Revision <= set.query.Last {
		stages = stages[1:]
	}

	// replayed is the stored size of the changes that set.state took here.
	var replayed int64
	for _, stage := range stages {
		// The temporary store grows with each change, and loading a base takes time. Doing so only
		// when the changes outweigh the base keeps both within about twice their minimum. A state
		// can be before the base and yet have its revision. The stage does not contain the commands
		// in between, so such a state must be replaced too.
		if set.state == nil || set.state.Index < stage.Base.To || replayed > stage.Base.Size() {
			if err := s.restartFrom(ctx, stage.Base); err != nil {
				return err
			}
			replayed = 0
		}
		rest := contents.PiecesAfter(stage.Changes, set.state.Index)
		wantsAll := func(records.Change) (bool, error) { return true, nil }
		if err := s.replayer.advance(ctx, set.state, rest, wantsAll); err != nil {
			return err
		}
		replayed += contents.StoredBytes(rest)
	}
	return s.markLaterWrites(ctx)
}

// restartFrom replaces set.state by a base, after it noted the writes that the state shows.
func (s *laterWriteSearch) restartFrom(ctx context.Context, base contents.Piece) (err error) {
	set := s.set
	if set.state != nil {
		err = errors.Join(s.markLaterWrites(ctx), set.closeState())
	}
	if err == nil {
		set.state, err = s.replayer.loadBase(ctx, base)
	}
	return err
}

// markLaterWrites replaces the list of set by one in which the later writes that set.state shows
// are marked too.
func (s *laterWriteSearch) markLaterWrites(ctx context.Context) error {
	set := s.set
	marked, err := templist.New[KeyChange](s.replayer.Scratch.Dir)
	if err != nil {
		return fmt.Errorf("%w: %w", contents.ErrScratch, err)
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
