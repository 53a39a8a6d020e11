package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
)

// piece is one stored part of a group's history: an object in the group's folder, or a section of
// a pack.
type piece struct {
	extent
	object bucket.Object
	// packed is set for a section of a pack.
	packed *locatedSection
	// after is set for changes in a chain. The sections that end there or earlier are not needed,
	// and may be for another key.
	after wire.Index
}

// keyspaceHistory is all that the bucket has of one group under one name. A name has several
// histories if it was restored, or deleted and made again.
type keyspaceHistory struct{ pieces []piece }

// eachHistory calls visit for the objects of each group below a folder.
func eachHistory(
	ctx context.Context,
	b bucket.Bucket,
	c wire.ClusterID,
	folder string,
	visit func(*keyspaceHistory) error,
) error {
	var l keyspaceHistory
	for o, err := range b.List(ctx, folder) {
		if err != nil {
			return fmt.Errorf("list %s: %w", folder, err)
		}
		e, ours := parseKey(c, o.Key)
		if !ours {
			continue
		}
		if len(l.pieces) > 0 && (e.Group != l.pieces[0].Group || e.Name != l.pieces[0].Name) {
			if err := visit(&keyspaceHistory{l.pieces}); err != nil {
				return err
			}
			l = keyspaceHistory{}
		}
		l.pieces = append(l.pieces, piece{extent: e, object: o})
	}

	if len(l.pieces) == 0 {
		return nil
	}
	return visit(&l)
}

// ofKind returns the pieces of one kind in their order.
func (l *keyspaceHistory) ofKind(k kind) []piece {
	pieces := slices.DeleteFunc(slices.Clone(l.pieces), func(p piece) bool { return p.Kind != k })
	slices.SortStableFunc(pieces, func(a, b piece) int {
		return compareExtents(a.extent, b.extent)
	})
	return pieces
}

// chain is a base with the changes that follow it without a hole. end says where they lead.
type chain struct {
	base    piece
	changes []piece
	end     extent
	// afterGap is the first piece after a hole that follows the end, if there is one.
	afterGap *piece
}

func (l *keyspaceHistory) chainFrom(base piece) chain {
	c := chain{base: base, end: base.extent}
	for _, p := range l.ofKind(kindChanges) {
		if p.To <= c.end.To {
			continue
		}
		if p.From > c.end.To {
			c.afterGap = &p
			break
		}
		p.after = c.end.To
		// a time that was ahead must not hide what follows
		if n := len(c.changes); n > 0 && p.Last < c.changes[n-1].Last-ordinarySkew {
			c.end.Last = p.Last
		}
		c.changes = append(c.changes, p)
		c.end.To = p.To
		c.end.Revision = max(c.end.Revision, p.Revision)
		c.end.Last = max(c.end.Last, p.Last)
	}

	lastBase := c.end.Last
	for _, p := range l.ofKind(kindBase) {
		if p.To <= c.end.To {
			lastBase = max(lastBase, p.Last)
		} else if c.afterGap == nil || p.First < c.afterGap.First || p.To == c.afterGap.From {
			// changes may be older than the base they follow
			c.afterGap = &p
		}
	}

	// before a gap, a base does not prove that the state still held: its replica may have been
	// cut off
	if c.afterGap == nil {
		c.end.Last = lastBase
	}
	return c
}

// chains returns the longest chains of l, oldest first. Between two of them is a gap.
func (l *keyspaceHistory) chains() (chains []chain) {
	for _, base := range l.ofKind(kindBase) {
		if n := len(chains); n == 0 || base.To > chains[n-1].end.To {
			chains = append(chains, l.chainFrom(base))
		}
	}
	return chains
}

// Moment says to when a keyspace is restored. The zero value stands for the latest state that the
// backup has.
type Moment struct {
	// Time leads to the state after the last command that was applied until then, by the clock of
	// the node that led the keyspace.
	Time time.Time
	// Revision leads to the state right after the command that has made it. It counts only if Time
	// is zero.
	Revision int64
}

// ErrNoMoment says that the backup does not have a keyspace, or not at the moment that was
// asked for.
var ErrNoMoment = errors.New("not found in the backup")

func timeAt(ms int64) time.Time { return time.UnixMilli(ms).UTC() }

// formatTime keeps the milliseconds, so that a time in a message leads to the same state when it is
// given as a Moment.
func formatTime(ms int64) string { return timeAt(ms).Format("2006-01-02T15:04:05.000Z07:00") }

// gapError says that what was asked for lies after the end of c, and before something later.
func (c *chain) gapError() error {
	return fmt.Errorf(
		"%w: nothing leads from revision %d at %s to the object %s of %s; objects are missing, or the backup was restarted, "+
			"or the bucket was unreachable for too long",
		ErrNoMoment,
		c.end.Revision,
		formatTime(c.end.Last),
		c.afterGap.object.Key,
		formatTime(c.afterGap.First),
	)
}

// chooseChain returns the chain that leads to m most quickly. histories are those of one name,
// oldest first.
func chooseChain(histories []*keyspaceHistory, m Moment) (chain, error) {
	for at, l := range slices.Backward(histories) {
		bases := l.ofKind(kindBase)
		if len(bases) == 0 && m == (Moment{}) && len(l.ofKind(kindChanges)) > 0 {
			return chain{}, fmt.Errorf("%w: the base snapshot that %s follows is missing",
				ErrNoMoment, l.ofKind(kindChanges)[0].object.Key)
		}

		for i, base := range slices.Backward(bases) {
			if m.precedes(base) {
				continue
			}
			c := l.chainFrom(base)
			switch {
			case !m.Time.IsZero() || m.Revision == 0:
				if c.afterGap != nil && (m.Time.IsZero() || m.Time.UnixMilli() > c.end.Last) {
					return c, c.gapError()
				}
				return c, nil
			case base.Revision == m.Revision && i > 0 && l.chainFrom(bases[i-1]).end.To >= base.To:
				continue // this base may have later commands that made no revision
			case c.end.Revision >= m.Revision:
				return c, nil
			case c.afterGap != nil:
				return c, c.gapError()
			}
			break // an earlier history may have had the revision
		}

		if l.lacksBaseFor(m) && !slices.ContainsFunc(histories[:at], m.isListedFor) {
			return chain{}, fmt.Errorf("%w: the base snapshot for that time has expired, is missing, "+
				"or was not taken yet; it has %s", ErrNoMoment, describeSpans([]*keyspaceHistory{l}))
		}
	}
	return chain{}, fmt.Errorf("%w: it has %s", ErrNoMoment, describeSpans(histories))
}

// precedes reports whether m is before the first time, or the revision, of p.
func (m Moment) precedes(p piece) bool {
	if !m.Time.IsZero() && p.Kind == kindBase {
		return m.Time.UnixMilli() < p.Last
	} else if !m.Time.IsZero() {
		return m.Time.UnixMilli() < p.First
	}
	return m.Revision > 0 && m.Revision < p.Revision
}

// isListedFor reports whether m is, to the millisecond, the beginning or the end of a span of l.
// Such a time was copied from the list and names that state, even if a successor had the name by
// then: a replaced keyspace applies its last command just after the swap.
func (m Moment) isListedFor(l *keyspaceHistory) bool {
	return slices.ContainsFunc(l.spans(), func(s Span) bool {
		return m.Time.Equal(s.From) || m.Time.Equal(s.To)
	})
}

// lacksBaseFor reports whether l had begun by m, but has no base that early. An earlier history
// must not be used in its place then.
func (l *keyspaceHistory) lacksBaseFor(m Moment) bool {
	has := func(k kind) bool {
		return slices.ContainsFunc(l.pieces, func(p piece) bool {
			return p.Kind == k && !m.precedes(p)
		})
	}
	awaited := func(p piece) bool {
		return p.Kind == kindBase && !m.Time.IsZero() && p.First <= m.Time.UnixMilli()
	}
	return !has(kindBase) && (has(kindBegan) || has(kindChanges) || slices.ContainsFunc(l.pieces, awaited))
}

// Span is a time through which a keyspace can be restored to any moment.
type Span struct {
	Name  string       `json:"name"`
	Group wire.GroupID `json:"group"`
	// To is the time of the last change that the span has. Unless another span follows, the state
	// after it holds until today.
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
	// The revisions at From and at To.
	FromRevision int64 `json:"from_revision"`
	ToRevision   int64 `json:"to_revision"`
	// Gap says that the same group has later changes, to which nothing leads.
	Gap bool `json:"gap,omitzero"`
	// Lost says that later changes of the group were shipped, and that none of them is left. Only
	// List sets it.
	Lost bool `json:"lost,omitzero"`
	// Deleted says that the group is gone, so the span ends with the retention.
	Deleted bool `json:"deleted,omitzero"`
	// Bytes is the stored size of the span's objects.
	Bytes int64 `json:"bytes"`
}

func (l *keyspaceHistory) spans() (spans []Span) {
	for _, c := range l.chains() {
		s := Span{
			Name:         c.base.Name,
			Group:        c.base.Group,
			From:         timeAt(c.base.Last),
			To:           timeAt(c.end.Last),
			FromRevision: c.base.Revision,
			ToRevision:   c.end.Revision,
			Gap:          c.afterGap != nil,
			Deleted:      len(l.ofKind(kindEnded)) > 0,
		}
		for _, p := range l.pieces {
			if c.base.To <= p.To && p.To <= c.end.To && p.Kind != kindEnded {
				s.Bytes += p.size()
			}
		}
		spans = append(spans, s)
	}
	return spans
}

func (p *piece) size() int64 {
	if p.packed != nil {
		return p.packed.Length
	}
	return p.object.Size
}

// describeSpans says in a few words what can be restored.
func describeSpans(histories []*keyspaceHistory) string {
	var spans []Span
	for _, l := range histories {
		spans = append(spans, l.spans()...)
	}
	if len(spans) == 0 {
		return "nothing from which a keyspace of this name can be restored"
	}
	first, last := spans[0], spans[len(spans)-1]
	whole := fmt.Sprintf("this keyspace from revision %d at %s to revision %d at %s",
		first.FromRevision, formatTime(first.From.UnixMilli()), last.ToRevision, formatTime(last.To.UnixMilli()))
	if len(spans) > 1 {
		whole += fmt.Sprintf(", in %d spans with gaps between them", len(spans))
	}
	return whole
}

// compareHistories orders by name and then by age, because the ids of groups rise.
func compareHistories(a, b *keyspaceHistory) int {
	return cmp.Or(cmp.Compare(a.pieces[0].Name, b.pieces[0].Name), cmp.Compare(a.pieces[0].Group, b.pieces[0].Group))
}
