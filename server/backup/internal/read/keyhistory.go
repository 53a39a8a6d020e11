package read

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/sys/templist"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// This file chooses the parts of the backup from which the changes of some keys are listed, and
// keyreplay.go replays them.

// KeyQuery asks for the changes of some keys between two times, both included. It is exported for
// flotilla's own packages.
type KeyQuery struct {
	Name string
	// Groups are those keyspaces of the name that may be read. Only, unless it is 0, is one of
	// them, and makes the query ignore all others.
	Groups []wire.GroupID
	Only   wire.GroupID
	// TakenOver is the result of the function of that name.
	TakenOver []wire.GroupID
	Keys      mvccwire.KeyRange
	// Until is zero for the end of the backup.
	Since, Until time.Time
	// WithPrevious asks for Entry.Previous.
	WithPrevious bool
}

// EntryKind says what an Entry stands for.
type EntryKind string

// These are the kinds of entries. The last five are markers, at which keys may have changed without
// an event. Each marker is followed by an EntryState for every selected key.
const (
	EntryPut    EntryKind = "put"
	EntryDelete EntryKind = "delete"
	// EntryState is a key as it stands at the marker before it.
	EntryState EntryKind = "state"

	// EntryBegin says that the backup contains nothing earlier.
	EntryBegin EntryKind = "begin"
	// EntryRestore says that a restore replaced the keyspace.
	EntryRestore EntryKind = "restore"
	// EntryTakeover says that the keyspace was replaced after another site had taken the writes.
	// Those are not listed.
	EntryTakeover EntryKind = "takeover"
	// EntryGap says that the changes since Entry.After are missing.
	EntryGap EntryKind = "gap"
	// EntryRecovery says that a recovery or a promotion made the revision jump. Writes that were
	// acknowledged before it may have been lost.
	EntryRecovery EntryKind = "recovery"
)

// Entry is one item of a KeyHistory. It is exported for flotilla's own packages.
type Entry struct {
	Kind EntryKind
	// Time and Revision belong to the change, or to the marker. Time is in Unix milliseconds.
	Time, Revision int64
	// Pair contains only the key for a deletion, and is zero for a marker.
	Pair mvccwire.KeyValue
	// Previous is the pair that a change replaced. It is zero if the key did not exist.
	Previous mvccwire.KeyValue
	// After is the time of the last known state before an EntryRestore or an EntryGap.
	After int64
	// Copied says that a change was made at another site, and that Time is when it was copied.
	Copied bool
}

// KeyHistory is the answer to a KeyQuery. All of it passed the backup's checksums. It lies in a
// temporary file, and must be closed. It is exported for flotilla's own packages.
type KeyHistory struct {
	// Group and Revision belong to the last state that was read.
	Group    wire.GroupID
	Revision int64
	// Complete is the time up to which no change is missing, besides those that a marker stands
	// for. Latest says that the backup of Group ends there.
	Complete time.Time
	Latest   bool
	// MayMissWrites says that the tenant may have made further changes by the time Complete: at
	// another site, or before a recovery that lost them.
	MayMissWrites bool
	// Missing, unless it is nil, describes the first stretch of the period whose changes are not
	// listed, or may not be. What precedes an EntryBegin or an EntryRestore does not count, nor
	// does the time after the backup's end.
	Missing error

	// Changes is the number of puts and deletions.
	Changes int
	// Existed says that a selected key existed at the end of the period, or before a marker.
	Existed bool
	// HasRestore says that an EntryRestore is listed. A key may have come and gone just before it.
	HasRestore bool
	// Longer is set if one key is selected. It is another key of the period that begins with it.
	Longer []byte
	// AtSince is the number of changes in the millisecond of the query's Since.
	AtSince int

	// isChangedAtUntil says that a change is listed in the millisecond of Until. beforeUntil is the
	// revision before that millisecond.
	isChangedAtUntil bool
	beforeUntil      int64

	entries *templist.List[Entry]
}

// All yields the entries, oldest first. It is exported for flotilla's own packages.
func (h *KeyHistory) All() iter.Seq2[Entry, error] { return h.entries.All() }

// Close frees the temporary file. It is exported for flotilla's own packages.
func (h *KeyHistory) Close() error { return h.entries.Close() }

// ErrOtherTenant says that a moment is one at which a name belonged to another tenant.
var ErrOtherTenant = errors.New("the name belonged to another tenant then")

// ReadKeyHistory lists the changes that q asks for. It fails if q.Since or q.Until is in doubt
// because of a wrong clock, and if the name belonged to a keyspace outside q.Groups in between.
// q.Since includes its whole millisecond, even with Source.ExactTimes. Errors are ErrOtherTenant,
// and the errors of Restore.
func ReadKeyHistory(ctx context.Context, r *Replayer, q KeyQuery) (h *KeyHistory, err error) {
	if err := catalog.CheckKeyspaceName(q.Name); err != nil {
		return nil, err
	}
	asked := contents.Question{Names: []string{q.Name}, Group: q.Only, Need: contents.WholeHistory, Waits: true}
	err = r.reader.Consult(ctx, asked, func(a *contents.Account) error {
		// A try that fails may have listed damaged data, so each has a list of its own.
		entries, err := templist.New[Entry](r.Scratch.Dir)
		if err != nil {
			return fmt.Errorf("%w: %w", contents.ErrScratch, err)
		}
		h = &KeyHistory{entries: entries}
		search := keySearch{account: a, replayer: r, query: q, out: h}
		if err := cmp.Or(search.run(ctx), entries.Flush()); err != nil {
			return errors.Join(wrapScratchError(err), entries.Close())
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	if h.isChangedAtUntil && r.mustBeExact(q.Until) {
		inexact := &MillisecondError{Name: q.Name, At: q.Until, Before: h.beforeUntil, After: h.Revision}
		return nil, errors.Join(inexact, h.Close())
	}
	return h, nil
}

// leg is one chain of one of the keyspaces that owned a name.
type leg struct {
	history *contents.History
	contents.Chain
}

// keySearch is one attempt to answer a KeyQuery, from one account of the backup.
type keySearch struct {
	account  *contents.Account
	replayer *Replayer
	query    KeyQuery
	out      *KeyHistory
}

// run fills in s.out.
func (s *keySearch) run(ctx context.Context) error {
	a, q, h := s.account, s.query, s.out
	histories, err := a.Reader.UnmixedUpTo(ctx, a.Histories, contents.Moment{Time: q.Until})
	if err != nil {
		return err
	}
	legs, err := s.chooseLegs(ctx, histories)
	if err != nil {
		return err
	}

	wasElsewhere := false
	for i, l := range legs {
		x := keyReplay{replayer: s.replayer, query: q, out: h, isListing: i > 0}
		marker := Entry{Kind: EntryBegin}
		switch {
		case i == 0:
		case legs[i-1].history == l.history:
			marker = Entry{Kind: EntryGap, After: legs[i-1].End.Last}
		case wasElsewhere:
			marker = Entry{Kind: EntryTakeover}
			h.noteMissing("another site took the writes of %s before %s", q.Name, contents.FormatTime(l.Base.Last))
		default:
			marker = Entry{Kind: EntryRestore, After: legs[i-1].End.Last}
		}
		stopped, err := x.run(ctx, l, marker)
		if err != nil {
			return err
		}

		wasElsewhere = x.takesNoWrites || slices.Contains(q.TakenOver, l.Base.Group)
		h.MayMissWrites = wasElsewhere || x.precedesRecovery
		h.Group, h.Revision = l.Base.Group, x.revision
		h.Complete, h.Latest = q.Until, !stopped && l.AfterGap == nil
		if stopped {
			continue
		}
		if err := s.judgeEnd(ctx, l, x.last); err != nil {
			return err
		}
	}
	return nil
}

// judgeEnd is called when l is listed to its end, the state last. It sets h.Complete, and notes the
// changes that are known to be missing between that end and until.
func (s *keySearch) judgeEnd(ctx context.Context, l leg, last mvccwire.Summary) error {
	a, until, h := s.account, s.query.Until, s.out
	complete, lost := contents.TimeAt(l.End.Last), error(nil)
	if l.AfterGap == nil {
		complete, lost = a.CompleteUntil(l.Chain)
	}
	if !until.IsZero() && until.UnixMilli() <= complete.UnixMilli() {
		return nil
	}
	h.Complete = complete

	name, end := l.Base.Name, contents.FormatTime(l.End.Last)
	switch {
	case l.AfterGap != nil:
		h.noteMissing("the backup of %s has a gap from revision %d at %s to %s",
			name, l.End.Revision, end, contents.FormatTime(l.AfterGap.First))
		return nil
	case lost != nil:
		h.Latest = false
		h.noteMissing("the changes of %s after revision %d at %s were uploaded, but are missing",
			name, l.End.Revision, end)
		return nil
	}
	if err := a.Reader.UnreadableSince(complete.UnixMilli()); err != nil {
		return fmt.Errorf("%w; --until %s lists the changes before that", err, end)
	}
	if err := checkReachesDeletion(ctx, a, l.history.ID(), last); errors.Is(err, contents.ErrNoMoment) {
		h.noteMissing("the backup of %s ends at revision %d at %s, and uploads from before its deletion are missing",
			name, last.Revision, end)
	} else if err != nil {
		return err
	}
	absence, err := absenceAtEnd(ctx, a, l.Base.Group)
	if absence != nil {
		h.noteMissing("%s was deleted or replaced after %s, while the backup was stopped or at another location",
			name, end)
	}
	return err
}

// noteMissing sets h.Missing, unless an earlier stretch is missing too.
func (h *KeyHistory) noteMissing(format string, args ...any) {
	if h.Missing == nil {
		h.Missing = fmt.Errorf(format, args...)
	}
}

// legsOf returns the chains of the histories of one name, in the order in which they had the name.
func legsOf(ctx context.Context, a *contents.Account, histories []*contents.History) (legs []leg, _ error) {
	for i, history := range histories {
		for _, c := range history.Chains() {
			l := leg{history, c}
			if i+1 < len(histories) {
				if isLeftOver, err := isLeftOver(ctx, a, l); err != nil {
					return nil, err
				} else if isLeftOver {
					continue
				}
			}
			legs = append(legs, l)
		}
	}
	return legs, nil
}

// isLeftOver reports whether l is only a base that was taken after its keyspace had lost the name,
// as when the backup moves. The backup contains nothing of the name from that base until the next
// chain.
func isLeftOver(ctx context.Context, a *contents.Account, l leg) (bool, error) {
	if len(l.Changes) > 0 || !a.HasTenures() {
		return false, nil
	}
	row, err := a.LastRow(ctx, l.history.ID())
	if contents.IsPieceError(err) {
		return false, nil // A single keyspace can be read without a catalog.
	}
	return row.Last.Ended != 0 && l.Base.Last >= row.Last.Ended, err
}

// chooseLegs returns the chains that cover the times of q. There is at least one.
func (s *keySearch) chooseLegs(ctx context.Context, histories []*contents.History) ([]leg, error) {
	a, q := s.account, s.query
	all, err := legsOf(ctx, a, histories)
	if err != nil {
		return nil, err
	}
	isOwn := func(l leg) bool { return slices.Contains(q.Groups, l.Base.Group) }
	beginsAfter := func(at time.Time) func(leg) bool {
		return func(l leg) bool { return !at.IsZero() && l.Base.Last > at.UnixMilli() }
	}

	// The legs from first up to end are the one that owned the name at q.Since, and the ones that
	// begin by q.Until.
	first := max(indexOrEnd(all, beginsAfter(q.Since))-1, 0)
	end := indexOrEnd(all, beginsAfter(q.Until))
	legs := all[min(first, end):end]
	if len(legs) > 1 && !isOwn(legs[0]) && legs[0].End.Last < q.Since.UnixMilli() && legs[0].AfterGap == nil {
		legs = legs[1:] // The earlier tenant had gone by then.
	}
	if len(legs) == 0 {
		return nil, fmt.Errorf("%w: it contains %s", contents.ErrNoMoment, contents.DescribeSpans(histories))
	}

	for i, l := range slices.Backward(legs) {
		if isOwn(l) {
			continue
		}
		err := fmt.Errorf("%w: group %d was called %s from %s to %s", ErrOtherTenant,
			l.Base.Group, q.Name, contents.FormatTime(l.Base.Last), contents.FormatTime(l.End.Last))
		if i+1 < len(legs) {
			err = fmt.Errorf("%w; --since %s begins after that", err, contents.FormatTime(legs[i+1].Base.Last))
		}
		return nil, err
	}

	// A wrong clock may hide that a later keyspace had the name at one of the two times.
	err = cmp.Or(
		checkSuccessors(histories, legs[0].Chain, q.Since),
		checkSuccessors(histories, legs[len(legs)-1].Chain, q.Until),
	)
	if err != nil {
		return nil, err
	}
	if q.Only == 0 && beginsAfter(q.Since)(legs[0]) {
		return legs, checkNoneRemoved(ctx, a, q, legs[0])
	}
	return legs, nil
}

// indexOrEnd is like slices.IndexFunc, but returns len(legs) if none matches.
func indexOrEnd(legs []leg, matches func(leg) bool) int {
	if i := slices.IndexFunc(legs, matches); i >= 0 {
		return i
	}
	return len(legs)
}

// checkNoneRemoved is called if the backup contains no state as early as q.Since. It fails if a
// saved catalog shows that another keyspace than first's owned the name then, and was purged.
func checkNoneRemoved(ctx context.Context, a *contents.Account, q KeyQuery, first leg) error {
	earlier := a.Catalogs[:contents.CountSavedBy(a.Catalogs, q.Since)]
	if len(earlier) == 0 {
		return nil
	}
	c, _, err := a.Reader.LastCatalog(ctx, earlier)
	if contents.IsPieceError(err) {
		return nil // A single keyspace can be read without a catalog.
	} else if err != nil {
		return err
	}
	id, found := c.Keyspace(q.Name)
	if !found || a.ByID()[records.HistoryID{Name: q.Name, Group: id}] != nil {
		return nil
	}
	return fmt.Errorf("%w: at that time %s was group %d, which is purged or has expired; --since %s begins after that",
		contents.ErrNoMoment, q.Name, id, contents.FormatTime(first.Base.Last))
}
