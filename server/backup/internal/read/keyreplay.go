package read

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// keyReplay lists the changes of some keys in one chain.
//
// The backup stores commands, and only applying one shows which keys it changes. So keyReplay
// applies the commands that share a time, and then reads their events from the temporary store, as
// a watch would. That store never removes compacted history, so a compaction hides nothing.
type keyReplay struct {
	replayer *Replayer
	query    KeyQuery
	out      *KeyHistory

	state *State
	// isListing says that the replay reached query.Since. revision is the last whose events are
	// listed or skipped.
	isListing bool
	revision  int64
	// takesNoWrites and precedesRecovery describe the last state, as the methods of State do.
	takesNoWrites, precedesRecovery bool
	// last is the summary of that state.
	last mvccwire.Summary
}

// run replays l. If l begins after query.Since, it first lists the marker, and the keys of l's
// base. stopped reports that l continues after query.Until.
func (x *keyReplay) run(ctx context.Context, l leg, marker Entry) (stopped bool, err error) {
	c, laterBases := l.shortenedTo(x.query.Since, x.isListing)
	stages := l.stagesFrom(c.Base, x.query.Until)
	if _, err := x.replayer.checkSpace(ctx, stages, contents.Moment{Time: x.query.Until}); err != nil {
		return false, err
	}
	x.state, err = x.replayer.loadBase(ctx, c.Base)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, x.state.Close()) }()

	x.revision = c.Base.Revision
	if x.isListing || c.Base.Last > x.query.Since.UnixMilli() {
		x.isListing = true
		if err := x.listMarker(marker); err != nil {
			return false, err
		}
	}

	times := contents.NewTimeOrder(l.history)
	times.ConsumePieces(c.Base.To, contents.CommandsUnread)
	err = x.replayer.advance(ctx, x.state, c.Changes, func(next records.Change) (bool, error) {
		stopped = !x.query.Until.IsZero() && next.Time > x.query.Until.UnixMilli()
		if stopped {
			return false, nil
		}
		times.AddCommand(next)
		if err := x.prepareFor(next); err != nil {
			return false, err
		}
		if next.Time == x.query.Until.UnixMilli() && x.out.beforeUntil == 0 {
			x.out.beforeUntil = x.revision
		}
		// Continue from each base, so that the temporary store does not grow with the whole
		// history.
		if n := countBefore(laterBases, next); n > 0 {
			base := laterBases[n-1]
			laterBases = laterBases[n:]
			if err := x.listEvents(); err != nil {
				return false, err
			}
			return true, x.replayer.rebase(ctx, x.state, base)
		}
		return true, nil
	})
	if err == nil {
		err = x.listEvents()
	}
	if err == nil {
		err = errors.Join(x.lookAtKeys(), x.checkBounds(ctx, c, times))
	}
	x.takesNoWrites, x.precedesRecovery = x.state.TakesNoWrites(), times.PrecedesRecovery
	x.last = x.state.Machine.Summary()
	return stopped, err
}

// shortenedTo returns the chain from the last base of l before since, or all of l if whole is set.
// It also returns the later bases within that chain.
func (l leg) shortenedTo(since time.Time, whole bool) (_ contents.Chain, laterBases []contents.Piece) {
	bases := slices.DeleteFunc(l.history.OfKind(records.KindBase), func(p contents.Piece) bool {
		return p.To <= l.Base.To || p.To > l.End.To
	})
	c := l.Chain
	for ; !whole && len(bases) > 0 && bases[0].Last < since.UnixMilli(); bases = bases[1:] {
		c.Base = bases[0]
	}
	return l.history.ChainFrom(c.Base), bases
}

// covers reports whether a base of l's history lies within l.
func (l leg) covers(base contents.Piece) bool { return l.Base.To <= base.To && base.To <= l.End.To }

// stagesFrom returns the stages of l that a replay from base up to until passes through.
func (l leg) stagesFrom(base contents.Piece, until time.Time) []contents.Chain {
	return slices.DeleteFunc(l.history.Stages(), func(c contents.Chain) bool {
		return c.Base.To < base.To || !l.covers(c.Base) || c.Base.IsAfter(contents.Moment{Time: until})
	})
}

// countBefore returns how many of the bases, which are in log order, precede the command next.
func countBefore(bases []contents.Piece, next records.Change) (n int) {
	for n < len(bases) && bases[n].To < next.Index {
		n++
	}
	return n
}

// prepareFor lists the events of the commands so far, unless next can be applied in one batch with
// them. A command that may make the revision jump gets a batch of its own.
func (x *keyReplay) prepareFor(next records.Change) error {
	s := x.state
	if !x.isListing {
		if next.Time < x.query.Since.UnixMilli() {
			return nil
		}
		err := s.flush()
		x.isListing, x.revision = true, s.Revision
		return err
	}
	lastMayJump := len(s.batch) > 0 && linkwire.MayBump(s.batch[len(s.batch)-1].Data)
	// An empty batch was just applied, because it was full.
	if next.Time != s.Time.UnixMilli() || lastMayJump || len(s.batch) == 0 || linkwire.MayBump(next.Data) {
		return x.listEvents()
	}
	return nil
}

// listEvents applies the batch, and lists the events after x.revision, with the time of the last
// command.
func (x *keyReplay) listEvents() error {
	s := x.state
	if err := s.flush(); err != nil {
		return err
	}
	if !x.isListing {
		x.revision = s.Revision
		return nil
	}

	q := mvcc.SliceQuery{MaxBytes: maxBatchBytes, Wants: x.wants}
	for x.revision < s.Revision {
		q.From = x.revision + 1
		slice, err := s.Machine.Slice(q)
		if err != nil {
			return err
		}
		if slice.Compacted != 0 {
			x.revision = s.Revision
			x.out.noteMissing("%s was recovered or promoted at %s, which may have lost writes",
				x.query.Name, contents.FormatTime(s.Time.UnixMilli()))
			return x.listMarker(Entry{Kind: EntryRecovery})
		}
		for _, e := range slice.Events {
			if err := x.listEvent(e); err != nil {
				return err
			}
		}
		if slice.Need > 0 {
			q.MaxBytes = slice.Need
			continue
		}
		x.revision, q.Skip = slice.Through, slice.Rest
	}
	return nil
}

// wants selects the events of the query. It also notes a longer key that changed.
func (x *keyReplay) wants(key []byte, _ bool) (event, prev bool) {
	if keys := x.query.Keys; x.seeksLongerKey() && len(key) > len(keys.Key) && bytes.HasPrefix(key, keys.Key) {
		x.out.Longer = bytes.Clone(key)
	}
	return x.query.Keys.Contains(key), x.query.WithPrevious
}

func (x *keyReplay) seeksLongerKey() bool { return len(x.query.Keys.End) == 0 && x.out.Longer == nil }

// lookAtKeys notes whether the present state contains a selected key, and a longer one.
func (x *keyReplay) lookAtKeys() error {
	keys := x.query.Keys
	selected, err := x.state.firstKey(keys)
	x.out.Existed = x.out.Existed || selected != nil
	if err == nil && x.seeksLongerKey() {
		x.out.Longer, err = x.state.firstKey(mvccwire.PrefixRange(keys.Key).After(keys.Key))
	}
	return err
}

// firstKey returns the first key of s in a range, or nil.
func (s *State) firstKey(keys mvccwire.KeyRange) ([]byte, error) {
	for pair, err := range s.Pairs(keys) {
		return pair.Key, err
	}
	return nil, nil
}

func (x *keyReplay) listEvent(e mvcc.Event) error {
	pair, err := mvccwire.ReadKeyValue(e.KV)
	if err != nil {
		return err
	}
	entry := Entry{Kind: EntryPut, Time: x.state.Time.UnixMilli(), Revision: e.Revision, Pair: pair}
	link := x.state.Machine.Link()
	entry.Copied = link.Follows() || e.Revision <= link.Final
	if e.Deleted {
		entry.Kind = EntryDelete
	}
	if e.Prev != nil {
		entry.Previous, err = mvccwire.ReadKeyValue(e.Prev)
		if err != nil {
			return err
		}
	}

	x.out.Changes++
	if entry.Time == x.query.Since.UnixMilli() {
		x.out.AtSince++
	}
	if entry.Time == x.query.Until.UnixMilli() {
		x.out.isChangedAtUntil = true
	}
	return x.out.entries.Add(entry)
}

// listMarker lists a marker at the present state, and the selected keys as they stand.
func (x *keyReplay) listMarker(marker Entry) error {
	marker.Time, marker.Revision = x.state.Time.UnixMilli(), x.state.Revision
	x.out.HasRestore = x.out.HasRestore || marker.Kind == EntryRestore
	if err := x.out.entries.Add(marker); err != nil {
		return err
	}
	for pair, err := range x.state.Pairs(x.query.Keys) {
		if err == nil {
			err = x.out.entries.Add(Entry{Kind: EntryState, Time: marker.Time, Revision: pair.ModRevision, Pair: pair})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkBounds fails if a wrong clock leaves it in doubt which commands of c lie between the two
// times of the query. times recorded the replay.
func (x *keyReplay) checkBounds(ctx context.Context, c contents.Chain, times *contents.TimeOrder) error {
	if err := x.replayer.readAhead(ctx, c, x.state.Index, times); err != nil {
		return err
	}
	for _, at := range []time.Time{x.query.Since, x.query.Until} {
		if f, found := times.FallAt(at); found && !at.IsZero() {
			return fmt.Errorf("%w: keyspace %s has no known state at %s: %v; "+
				"give --since a time before %s, and --until none or one after %s",
				ErrClock, c.Base.Name, contents.FormatTime(at.UnixMilli()), f,
				contents.FormatTime(f.DoubtFrom), contents.FormatTime(f.DoubtUntil))
		}
	}
	return nil
}
