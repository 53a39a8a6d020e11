package contents

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// Piece is one stored part of a group's history. It is either a whole object in the group's folder,
// or one section of a pack. Its extent says what it covers: the log indexes after From up to To,
// the Revision at To, and the times from First to Last in Unix milliseconds. For a base, Last is
// the time of that state.
type Piece struct {
	records.Extent
	Object bucket.Object
	// Packed is set for a section of a pack.
	Packed *records.LocatedSection
	// after is set when the piece is one of the changes of a chain. It is the index that the chain
	// reached before this piece. An object in a folder may consist of several sections, and a
	// replay skips those that end at or before this index. They are not needed, and may be
	// encrypted to another key.
	after wire.Index
	// Unusable, if set, is the result of every attempt to read the piece (see withLost).
	Unusable error
	// Spare, unless it is zero, is a second object with the same catalog (see WithSparesFolded).
	Spare bucket.Object
}

// History is everything that the bucket holds of one group under one name. Restores, audits
// and the retention all work on it. It is built from listings and pack indexes, so it needs no
// private key. A name has several histories if its keyspace was restored, or deleted and
// created again.
//
// Two kinds of pieces carry a keyspace's data. A base is the whole state at one log index. Changes
// are the commands after the index From, up to To. A base and the changes that follow it without a
// hole form a chain, and a restore replays one chain:
//
//	index    10         25        40            60         75
//	bases    B                    B             B
//	changes  (----------]                       (----------]
//	                 (------------]
//	         |----- chain 1 ------|     gap     |- chain 2-|
//
// Every state from 10 to 40 and from 60 to 75 can be restored, and none in between. The base at 40
// only shortens a replay.
//
// Invariants:
//   - All pieces have the same Group and Name. A history from a listing contains at least one
//     piece.
//   - The pieces are in no particular order. OfKind sorts them.
//   - Pieces may overlap or repeat, because a new leader may upload commands again. Overlapping
//     pieces agree, unless the folder mixes two histories (see ErrMixed).
type History struct{ Pieces []Piece }

// EachHistory lists a folder, and calls visit with the history of each group in it. timeline is the
// id under which the cluster's objects are stored, and objects with other keys are ignored.
// EachHistory does not look into packs.
func EachHistory(
	ctx context.Context,
	b bucket.Bucket,
	timeline wire.ClusterID,
	folder string,
	visit func(*History) error,
) error {
	var history History
	for o, err := range b.List(ctx, folder) {
		if err != nil {
			return fmt.Errorf("list %s: %w", folder, err)
		}
		e, ours := records.ParseKey(timeline, o.Key)
		if !ours {
			continue
		}
		// The listing is sorted by key, so another group or name means that the history so far is
		// complete.
		if len(history.Pieces) > 0 && (e.Group != history.Pieces[0].Group || e.Name != history.Pieces[0].Name) {
			if err := visit(&History{history.Pieces}); err != nil {
				return err
			}
			history = History{}
		}
		history.Pieces = append(history.Pieces, Piece{Extent: e, Object: o})
	}

	if len(history.Pieces) == 0 {
		return nil
	}
	return visit(&history)
}

// OfKind returns the pieces of one kind, in log order.
func (history *History) OfKind(k records.Kind) []Piece {
	pieces := slices.DeleteFunc(slices.Clone(history.Pieces), func(p Piece) bool { return p.Kind != k })
	slices.SortStableFunc(pieces, func(a, b Piece) int {
		return CompareExtents(a.Extent, b.Extent)
	})
	return pieces
}

// Moment is the point to which a keyspace is restored. The zero value stands for the latest state
// in the backup.
type Moment struct {
	// Time selects the state after the last command that is dated at or before it. A command is
	// normally dated when the leader proposed it, by the leader's clock. If the shipping replica
	// applied it earlier by its own clock, or the leader gave it no time, that time counts instead.
	Time time.Time
	// Revision selects the state right after the command that created this revision. It is used
	// only if Time is zero.
	Revision int64
}

// ErrNoMoment says that the backup does not contain a keyspace, or not at the moment that was asked
// for.
var ErrNoMoment = errors.New("not found in the backup")

// TimeAt converts Unix milliseconds to a time in UTC.
func TimeAt(ms int64) time.Time { return time.UnixMilli(ms).UTC() }

// FormatTime formats a time for a message. It keeps the milliseconds, so that a user who gives that
// time as a Moment gets the same state.
func FormatTime(ms int64) string { return TimeAt(ms).Format("2006-01-02T15:04:05.000Z07:00") }

// ChooseChain returns the chain that reaches m with the shortest replay. histories belong to one
// name, oldest first. It tries the newest history first, and in each history the newest base that
// is not later than m.
func ChooseChain(histories []*History, m Moment) (Chain, error) {
	for historyIndex, history := range slices.Backward(histories) {
		c, found, err := history.ChainTo(m)
		if found || err != nil {
			return c, err
		}

		// If this history's keyspace had the name at the moment m, an earlier history would be the
		// wrong keyspace, so fail. The exception is a time that the user copied from the list of an
		// earlier history's spans.
		if history.isMissingBaseFor(m) && !slices.ContainsFunc(histories[:historyIndex], m.isListedFor) {
			return Chain{}, fmt.Errorf("%w: the base snapshot for that time has expired, is missing, "+
				"or was not taken yet; it contains %s%s",
				ErrNoMoment, DescribeSpans([]*History{history}), offerEarlier(histories[:historyIndex], m))
		}
	}
	if m.precedesAll(histories) {
		return Chain{}, fmt.Errorf("%w: %s is too early, so choose a later time: it contains %s",
			ErrNoMoment, FormatTime(m.Time.UnixMilli()), DescribeSpans(histories))
	}
	return Chain{}, fmt.Errorf("%w: it contains %s", ErrNoMoment, DescribeSpans(histories))
}

// offerEarlier returns the end of a refusal, which says how to get m from the last of the earlier
// histories of a name, or "" if that cannot give it. The backup knows only roughly when a name
// passed on, so the user may know better.
func offerEarlier(earlier []*History, m Moment) string {
	if len(earlier) == 0 {
		return ""
	}
	c, found, _ := earlier[len(earlier)-1].ChainTo(m)
	if !found {
		return ""
	}
	return fmt.Sprintf("; if an earlier keyspace still had the name then, "+
		"`keyspace restore` gives it with --group %d --as NEW",
		c.Base.Group)
}

// precedesAll reports whether m is a time, and histories can restore only later ones.
func (m Moment) precedesAll(histories []*History) bool {
	var spans []Span
	for _, history := range histories {
		spans = append(spans, history.Spans()...)
	}
	reachesBack := func(s Span) bool { return !s.From.After(m.Time) }
	return !m.Time.IsZero() && len(spans) > 0 && !slices.ContainsFunc(spans, reachesBack)
}

// ChainTo returns the chain that reaches m from the newest possible base. If found is false and
// there is no error, this history does not reach m, but an earlier one may. If m lies in a gap, the
// error comes with the chain before that gap.
func (history *History) ChainTo(m Moment) (_ Chain, found bool, _ error) {
	bases := history.OfKind(records.KindBase)
	if len(bases) == 0 && m == (Moment{}) && len(history.OfKind(records.KindChanges)) > 0 {
		return Chain{}, false, fmt.Errorf("%w: the base snapshot that %s follows is missing",
			ErrNoMoment, history.OfKind(records.KindChanges)[0].Object.Key)
	}

	byRevision := m.Time.IsZero() && m.Revision != 0
	for i, base := range slices.Backward(bases) {
		if base.IsAfter(m) {
			continue
		}
		c := history.ChainFrom(base)
		if !byRevision {
			// m is a time, or the latest state. If a gap follows the chain, the chain reaches
			// neither the latest state nor a time after its end.
			if c.AfterGap != nil && (m.Time.IsZero() || m.Time.UnixMilli() > c.End.Last) {
				return c, false, c.GapError()
			}
			return c, true, nil
		}

		// m means the state right after the command that created the revision. A base with that
		// revision may also include later commands that created none. So prefer the chain from the
		// base before it, if that reaches this far.
		if base.Revision == m.Revision && i > 0 && history.ChainFrom(bases[i-1]).End.To >= base.To {
			continue
		}
		if c.End.Revision >= m.Revision {
			return c, true, nil
		}
		if c.AfterGap != nil {
			return c, false, c.GapError()
		}
		break // This history ends before the revision.
	}
	return Chain{}, false, nil
}

// IsAfter reports whether p comes after m (see Moment.precedes).
func (p Piece) IsAfter(m Moment) bool { return m.precedes(p) }

// precedes reports whether m comes before p. If m is a time, it is compared with the time of the
// state for a base, and with the time of the first command for changes. If m is a revision, it is
// compared with the revision at the end of p. The zero Moment precedes nothing.
func (m Moment) precedes(p Piece) bool {
	if !m.Time.IsZero() && p.Kind == records.KindBase {
		return m.Time.UnixMilli() < p.Last
	} else if !m.Time.IsZero() {
		return m.Time.UnixMilli() < p.First
	}
	return m.Revision > 0 && m.Revision < p.Revision
}

// isListedFor reports whether m is, to the millisecond, the beginning or the end of one of the
// history's spans. The user copied such a time from the list of spans, and means that state even if
// another keyspace had the name by then. That happens because a keyspace that is replaced applies
// its last command just after it lost its name.
func (m Moment) isListedFor(history *History) bool {
	return slices.ContainsFunc(history.Spans(), func(s Span) bool {
		return m.Time.Equal(s.From) || m.Time.Equal(s.To)
	})
}

// isMissingBaseFor reports whether the keyspace existed at m, although the history contains no base
// that early. A restore must not fall back to an earlier history of the name then. Any of three
// things shows that the keyspace existed:
//   - There are changes from that time.
//   - The retention removed the first base, and left a marker in its place (records.KindBegan).
//   - m lies between the keyspace's creation and its first base (see awaited).
func (history *History) isMissingBaseFor(m Moment) bool {
	has := func(k records.Kind) bool {
		return slices.ContainsFunc(history.Pieces, func(p Piece) bool {
			return p.Kind == k && !p.IsAfter(m)
		})
	}
	// In a keyspace's first base, First is the earliest time at which the keyspace can have
	// received its name. The base itself is taken a little later.
	awaited := func(p Piece) bool {
		return p.Kind == records.KindBase && !m.Time.IsZero() && p.First <= m.Time.UnixMilli()
	}
	return !has(records.KindBase) &&
		(has(records.KindBegan) || has(records.KindChanges) || slices.ContainsFunc(history.Pieces, awaited))
}

// Span is a period within which a keyspace can be restored to any moment.
type Span struct {
	Name  string       `json:"name"`
	Group wire.GroupID `json:"group"`
	// From is the time of the span's first state, and To is the time of its last change. Unless
	// another span follows, the state after that change is still the current one.
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
	// The revisions at From and at To.
	FromRevision int64 `json:"from_revision"`
	ToRevision   int64 `json:"to_revision"`
	// Gap says that the backup contains later changes, but that the commands in between are
	// missing.
	Gap bool `json:"gap,omitzero"`
	// Lost says that later changes of the group were once uploaded, and that none of them is left.
	// Only Reader.List sets it.
	Lost bool `json:"lost,omitzero"`
	// Deleted says that the group is gone, so the span disappears after the retention period.
	Deleted bool `json:"deleted,omitzero"`
	// Bytes is the stored size of the span's objects.
	Bytes int64 `json:"bytes"`
}

// Spans returns one Span for each chain.
func (history *History) Spans() (spans []Span) {
	for _, c := range history.Chains() {
		s := Span{
			Name:         c.Base.Name,
			Group:        c.Base.Group,
			From:         TimeAt(c.Base.Last),
			To:           TimeAt(c.End.Last),
			FromRevision: c.Base.Revision,
			ToRevision:   c.End.Revision,
			Gap:          c.AfterGap != nil,
			// A piece of records.KindEnded is a marker that the group was deleted.
			Deleted: len(history.OfKind(records.KindEnded)) > 0,
		}
		for _, p := range history.Pieces {
			if c.Base.To <= p.To && p.To <= c.End.To && p.Kind != records.KindEnded {
				s.Bytes += p.Size()
			}
		}
		spans = append(spans, s)
	}
	return spans
}

// Size returns the number of bytes that p takes in the bucket.
func (p *Piece) Size() int64 {
	if p.Packed != nil {
		return p.Packed.Length
	}
	return p.Object.Size
}

// DescribeSpans says in a few words what can be restored.
func DescribeSpans(histories []*History) string {
	var spans []Span
	for _, history := range histories {
		spans = append(spans, history.Spans()...)
	}
	if len(spans) == 0 {
		return "nothing from which a keyspace of this name can be restored"
	}
	first, last := spans[0], spans[len(spans)-1]
	text := fmt.Sprintf("this keyspace from revision %d at %s to revision %d at %s",
		first.FromRevision, FormatTime(first.From.UnixMilli()), last.ToRevision, FormatTime(last.To.UnixMilli()))
	if len(spans) > 1 {
		text += fmt.Sprintf(", in %d spans with gaps between them", len(spans))
	}
	return text
}

// compareIDs orders histories by name and group id. That is the order in which the groups were
// made, which need not be the one in which they owned the name (see nameowners.go).
func compareIDs(a, b *History) int {
	return cmp.Or(cmp.Compare(a.ID().Name, b.ID().Name), cmp.Compare(a.ID().Group, b.ID().Group))
}

// HasData reports whether the history contains more than markers.
func (history *History) HasData() bool {
	return slices.ContainsFunc(history.Pieces, func(p Piece) bool {
		return p.Kind != records.KindEnded && p.Kind != records.KindBegan
	})
}
