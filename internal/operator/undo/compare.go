package undo

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"sync"

	"flotilla/internal/format/mvccwire"
	"flotilla/server/backup"
)

// Request says what to compare. It has either Saved or Change.
type Request struct {
	Keys Selection
	// Saved yields the pairs of a range at the moment to go back to, in order.
	Saved func(mvccwire.KeyRange) iter.Seq2[mvccwire.KeyValue, error]
	// Change yields what the change to take back has done to the selected keys, in order.
	Change iter.Seq2[backup.KeyChange, error]

	// DeleteNewer deletes the keys that Saved lacks.
	DeleteNewer bool
	// MissingOnly writes no key that exists.
	MissingOnly bool

	// Limits are those of the live keyspace.
	Limits Limits
	// Leases returns the set of its leases. It is called at most once, and only if a key is
	// skipped.
	Leases func() (map[int64]bool, error)
	// Progress, if set, is called with the number of keys that are compared so far.
	Progress func(keys int)
}

// comparison is one run of Compare.
type comparison struct {
	Request
	live     Keyspace
	plan     *Plan
	matcher  matcher
	compared int
}

// Compare reads the live keys, and returns how they differ from the saved ones.
func Compare(ctx context.Context, live Keyspace, q Request) (*Plan, error) {
	q.Leases = sync.OnceValues(q.Leases)
	p, err := newPlan(q)
	if err != nil {
		return nil, err
	}
	c := comparison{Request: q, live: live, plan: p, matcher: matcher{Selection: q.Keys}}
	if err := c.run(ctx); err != nil {
		return nil, errors.Join(err, p.Close())
	}
	p.Unmatched = c.matcher.unmatched()
	return p, nil
}

func (c *comparison) run(ctx context.Context) (err error) {
	switch {
	case c.Change != nil:
		err = c.compareEach(ctx, c.Change)
	case c.Keys.isPrefixes:
		for _, keys := range c.Keys.Ranges() {
			if err := c.merge(ctx, keys); err != nil {
				return err
			}
		}
	default:
		err = c.compareEach(ctx, c.savedKeys)
	}
	if err != nil {
		return err
	}
	return c.plan.differences.Flush()
}

// merge walks through the saved and the live keys of a range.
func (c *comparison) merge(ctx context.Context, keys mvccwire.KeyRange) error {
	nextSaved, stopSaved := iter.Pull2(c.Saved(keys))
	defer stopSaved()
	nextLive, stopLive := iter.Pull2(livePairs(ctx, c.live, keys))
	defer stopLive()

	saved, savedErr, hasSaved := nextSaved()
	present, liveErr, hasLive := nextLive()
	for hasSaved || hasLive {
		if err := errors.Join(savedErr, liveErr, ctx.Err()); err != nil {
			return err
		}
		order := bytes.Compare(saved.Key, present.Key)
		takesSaved, takesLive := hasSaved && (!hasLive || order <= 0), hasLive && (!hasSaved || order >= 0)

		var past backup.KeyChange
		var now mvccwire.KeyValue
		if takesSaved {
			past.Key, past.Before = saved.Key, saved
			saved, savedErr, hasSaved = nextSaved()
		}
		if takesLive {
			past.Key, now = present.Key, present
			present, liveErr, hasLive = nextLive()
		}
		if err := c.add(past, now); err != nil {
			return err
		}
	}
	return nil
}

// savedKeys yields each key of a selection of single keys, with its saved pair as Before.
func (c *comparison) savedKeys(yield func(backup.KeyChange, error) bool) {
	for _, key := range c.Keys.Ranges() {
		saved, err := onlyPair(c.Saved(key))
		if !yield(backup.KeyChange{Key: key.Key, Before: saved}, err) || err != nil {
			return
		}
	}
}

// compareEach compares single keys. Its cost depends on their number, and not on the keyspace.
func (c *comparison) compareEach(ctx context.Context, keys iter.Seq2[backup.KeyChange, error]) error {
	for batch, err := range lookupBatches(keys) {
		if err := errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		present, err := lookUp(ctx, c.live, batch, c.Limits)
		if err != nil {
			return err
		}
		for i, past := range batch {
			if err := c.add(past, present[i]); err != nil {
				return err
			}
		}
	}
	return nil
}

// add compares one key. For an undo to a moment, past has only Key and Before.
func (c *comparison) add(past backup.KeyChange, now mvccwire.KeyValue) error {
	isChange := c.Change != nil
	if !isChange && !exists(past.Before) && !exists(now) {
		return nil
	}
	c.matcher.add(past.Key)
	c.compared++
	if c.Progress != nil {
		c.Progress(c.compared)
	}

	// The revision alone would not do: another timeline may have used it for another write.
	isAsLeft := now.ModRevision == past.After.ModRevision && sameValue(now, past.After) && !past.WrittenLater
	d := Difference{Key: past.Key, Then: past.Before, Now: now, EndsLease: past.EndsLease}
	return c.plan.add(d, isChange && !isAsLeft)
}
