package ops

import (
	"context"
	"errors"
	"sync/atomic"
)

// A refusal promises that nothing has changed. A node can promise that only for one request, and
// many commands send several. So a command tracks the changes of all its requests, and does not
// pass a later refusal on as its own outcome.

// Changes records whether a command has changed something, or may have. It is safe for concurrent
// use.
type Changes struct{ made atomic.Bool }

// Made reports whether a change was noted.
func (c *Changes) Made() bool { return c.made.Load() }

type changesKey struct{}

// TrackChanges returns a context, and the record of the changes that are made under it.
func TrackChanges(ctx context.Context) (context.Context, *Changes) {
	changes := new(Changes)
	return context.WithValue(ctx, changesKey{}, changes), changes
}

// NoteChange records a change, if ctx tracks them. The client calls it for each administrative
// request, so a command calls it only for a change of another kind.
func NoteChange(ctx context.Context) {
	if changes, tracked := ctx.Value(changesKey{}).(*Changes); tracked {
		changes.made.Store(true)
	}
}

// NoteOutcome calls NoteChange if o is a change, and has succeeded or may have. err is its result.
func (o *Op) NoteOutcome(ctx context.Context, err error) {
	if o.Retry == Read || o.Has(Bookkeeping) {
		return
	}
	var failure interface{ Ambiguous() bool }
	if err == nil || (errors.As(err, &failure) && failure.Ambiguous()) {
		NoteChange(ctx)
	}
}
