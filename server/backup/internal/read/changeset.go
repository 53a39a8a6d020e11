package read

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/sys/templist"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// This file reads what a range of revisions changed. It replays the chain from the last base before
// the range up to the range's end. The temporary store keeps every version since that base, so its
// index then gives both pairs of each key, in the order of the keys, and nothing needs to be
// sorted. laterwrites.go continues from there.

// ChangeQuery asks what the revisions from First through Last changed. It is exported for
// flotilla's own packages.
type ChangeQuery struct {
	Name string
	// Groups and TakenOver are as in a KeyQuery.
	Groups, TakenOver []wire.GroupID
	// Keys may overlap. No range at all stands for every key.
	Keys        []mvccwire.KeyRange
	First, Last int64
}

// KeyChange is what the revisions of a ChangeQuery did to one key. It is exported for flotilla's
// own packages.
type KeyChange struct {
	Key []byte
	// Before and After are the pairs before the first revision and after the last. They have no
	// Key, and are zero if the key did not exist.
	Before, After mvccwire.KeyValue
	// WrittenLater says that the backup shows a later write. FindLaterWrites sets it, and only for
	// a deletion, because for any other change the live key shows it.
	WrittenLater bool
	// EndsLease says that the query is for one revision, and that this ended the key's lease. In a
	// range of revisions, unrelated leases expire all the time.
	EndsLease bool
}

// IsDeletion reports whether the key existed before the revisions, and not after them. It is
// exported for flotilla's own packages.
func (c KeyChange) IsDeletion() bool { return c.Before.ModRevision != 0 && c.After.ModRevision == 0 }

// ChangeSet is the answer to a ChangeQuery. All of it passed the backup's checksums. It lies in
// temporary files, and must be closed. It is exported for flotilla's own packages.
type ChangeSet struct {
	// Group is the keyspace that created the revisions.
	Group wire.GroupID
	// Keys is the number of changes, and Deletions the number of those that are deletions.
	Keys, Deletions int
	// Avoided is as in a State.
	Avoided []string

	// EndGroup and EndRevision say how far FindLaterWrites read.
	EndGroup    wire.GroupID
	EndRevision int64
	// Doubt, unless it is nil, says why a deleted key may have been written later although its
	// WrittenLater is not set.
	Doubt error

	query   ChangeQuery
	changes *templist.List[KeyChange]
	// state is where the replay stopped. It is nil if no later write is left to look for.
	state *State
}

// All yields the changes in the order of their keys. It is exported for flotilla's own packages.
func (c *ChangeSet) All() iter.Seq2[KeyChange, error] { return c.changes.All() }

// Close frees the temporary files. It is exported for flotilla's own packages.
func (c *ChangeSet) Close() error { return errors.Join(c.closeState(), c.changes.Close()) }

func (c *ChangeSet) closeState() error {
	s := c.state
	if s == nil {
		return nil
	}
	c.state = nil
	return s.Close()
}

// ReadChangeSet reads what q asks for. As in a Moment, a revision belongs to the last keyspace of
// the name that reached it. It fails unless one chain of one of q.Groups leads through all the
// revisions. Errors are ErrOtherTenant, and the errors of Restore.
func ReadChangeSet(ctx context.Context, r *Replayer, q ChangeQuery) (set *ChangeSet, err error) {
	if err := catalog.CheckKeyspaceName(q.Name); err != nil {
		return nil, err
	}
	if q.First < 1 || q.Last < q.First {
		return nil, fmt.Errorf("%w: there are no revisions from %d to %d", contents.ErrNoMoment, q.First, q.Last)
	}
	asked := contents.Question{
		Names:  []string{q.Name},
		Moment: contents.Moment{Revision: q.Last},
		Need:   contents.WholeHistory,
		Waits:  true,
	}
	err = r.reader.Consult(ctx, asked, func(a *contents.Account) (err error) {
		set, err = readChangeSetIn(ctx, a, r, q)
		return err
	})
	return set, err
}

// readChangeSetIn makes one attempt at q. It returns either a set or an error.
func readChangeSetIn(ctx context.Context, a *contents.Account, r *Replayer, q ChangeQuery) (*ChangeSet, error) {
	source, err := planKeyspace(ctx, a, a.Histories, contents.Moment{Revision: q.Last})
	if err != nil {
		return nil, err
	}
	if group := source.chain.Base.Group; !slices.Contains(q.Groups, group) {
		return nil, fmt.Errorf("%w: at revision %d, %s was group %d", ErrOtherTenant, q.Last, q.Name, group)
	}
	c, err := chainThrough(source.History, q.First, q.Last)
	if err != nil {
		return nil, err
	}
	s, err := r.replayThrough(ctx, source.History, c, q)
	if err != nil {
		return nil, err
	}
	changes, err := templist.New[KeyChange](r.Scratch.Dir)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%w: %w", contents.ErrScratch, err), s.Close())
	}

	set := &ChangeSet{Group: s.Group, Avoided: s.Avoided, query: q, changes: changes, state: s}
	err = set.list(ctx)
	if err == nil && set.Deletions == 0 {
		err = set.closeState()
	}
	if err != nil {
		return nil, errors.Join(wrapScratchError(err), set.Close())
	}
	return set, nil
}

// chainThrough returns the chain from the last base before the revision first. It fails unless that
// chain reaches the revision last.
func chainThrough(history *contents.History, first, last int64) (contents.Chain, error) {
	bases := history.OfKind(records.KindBase)
	for _, base := range slices.Backward(bases) {
		if base.Revision >= first {
			continue
		}
		c := history.ChainFrom(base)
		if c.End.Revision < last && c.AfterGap != nil {
			return contents.Chain{}, c.GapError()
		}
		return c, nil
	}
	return contents.Chain{}, fmt.Errorf("%w: the state before revision %d is missing, "+
		"because the backup contains the changes of this keyspace "+
		"only after revision %d at %s, where a restore replaced the keyspace or its backup begins",
		contents.ErrNoMoment, first, bases[0].Revision, contents.FormatTime(bases[0].Last))
}

// replayThrough replays the chain target until the state includes the revisions of q. Where a piece
// is unusable, it tries other pieces of the history, as replayWithFallback does.
func (r *Replayer) replayThrough(
	ctx context.Context,
	history *contents.History,
	target contents.Chain,
	q ChangeQuery,
) (*State, error) {
	if _, err := r.checkSpace(ctx, []contents.Chain{target}, contents.Moment{Revision: q.Last}); err != nil {
		return nil, err
	}
	search := fallback{target: target, moment: contents.Moment{Revision: q.First - 1}, usable: *history}
	for c, found := target, true; found; c, found = search.next() {
		s, err := r.replayWholeEntries(ctx, c, q.Last)
		if f, ok := errors.AsType[*contents.PieceError](err); ok {
			search.avoid(f)
			continue
		} else if err != nil {
			return nil, err
		}
		if s.Revision < q.Last && len(search.faults) > 0 {
			return nil, errors.Join(errors.Join(search.faults...), s.Close())
		}
		s.Avoided = search.avoided()
		return s, nil
	}
	return nil, errors.Join(search.faults...)
}

// replayWholeEntries replays c up to the end of the log entry that reaches a revision. Unlike
// replay it never stops within an entry, so the state can be advanced further.
func (r *Replayer) replayWholeEntries(ctx context.Context, c contents.Chain, revision int64) (*State, error) {
	s, err := r.loadBase(ctx, c.Base)
	if err != nil {
		return nil, err
	}
	err = r.advance(ctx, s, c.Changes, func(next records.Change) (bool, error) {
		if !s.mayReach(revision) {
			return true, nil
		}
		err := s.flush()
		return s.Revision < revision || next.Index == s.Index, err
	})
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// list fills c.changes from c.state.
func (c *ChangeSet) list(ctx context.Context) error {
	q, machine := c.query, c.state.Machine
	skipped, err := machine.FirstUnwritten(q.First, q.Last)
	if err != nil {
		return err
	}
	if skipped != 0 {
		return fmt.Errorf("%w: %s has skipped revision %d at a recovery or a promotion, which may have lost writes; "+
			"choose revisions on one side of it", contents.ErrNoMoment, q.Name, skipped)
	}

	for _, keys := range disjoint(q.Keys) {
		for w, err := range machine.WrittenIn(keys, q.First, q.Last) {
			change := KeyChange{Key: w.Key, Before: w.Before, After: w.After}
			if err == nil && q.First == q.Last && change.IsDeletion() && w.Before.Lease != 0 {
				change.EndsLease, err = c.state.isMissingLease(w.Before.Lease)
			}
			if err := cmp.Or(err, ctx.Err(), c.changes.Add(change)); err != nil {
				return err
			}
			c.Keys++
			if change.IsDeletion() {
				c.Deletions++
			}
		}
	}
	return c.changes.Flush()
}

func (s *State) isMissingLease(id int64) (bool, error) {
	next, err := s.Machine.LeasesFrom(id, 1)
	return len(next) == 0 || next[0].ID != id, err
}

// disjoint returns sorted ranges that do not overlap, and that cover the same keys as the given
// ones. For no range it returns all keys.
func disjoint(ranges []mvccwire.KeyRange) (merged []mvccwire.KeyRange) {
	if len(ranges) == 0 {
		return []mvccwire.KeyRange{mvccwire.PrefixRange(nil)}
	}
	byKey := func(a, b mvccwire.KeyRange) int { return bytes.Compare(a.Key, b.Key) }
	for _, r := range slices.SortedFunc(slices.Values(ranges), byKey) {
		if len(r.End) == 0 {
			r.End = append(bytes.Clone(r.Key), 0)
		}
		last := len(merged) - 1
		switch {
		case last < 0 || !merged[last].Contains(r.Key):
			merged = append(merged, r)
		case string(r.End) == "\x00" || !merged[last].Contains(r.End):
			merged[last].End = r.End
		}
	}
	return merged
}
