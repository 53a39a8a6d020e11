package saved

import (
	"context"
	"time"
)

// These context keys carry the callbacks for the progress and the reason of a listing of a
// backup's bucket. They are not parameters, because the listing happens deep inside the backup's
// readers, whose signatures are public.
type (
	progressKey struct{}
	reasonKey   struct{}
)

// WithProgress returns a context that makes a listing of a backup call report as it goes, with the
// number of objects found since the last call. The calls may be concurrent.
func WithProgress(ctx context.Context, report func(objects uint64)) context.Context {
	return context.WithValue(ctx, progressKey{}, report)
}

// Progress returns the function of WithProgress, or one that does nothing.
func Progress(ctx context.Context) func(objects uint64) {
	if report, found := ctx.Value(progressKey{}).(func(uint64)); found {
		return report
	}
	return func(uint64) {}
}

// WhileListing repeats a request for as long as the node answers that it is still listing the
// backup. request returns how many objects the node has listed so far, or 0 once it is done.
// WhileListing gives up if that count has not risen within timeout. It also reports the count to
// the progress display in ctx.
func WhileListing(ctx context.Context, timeout time.Duration, request func() (listed uint64, _ error)) error {
	var most uint64
	for progressed := time.Now(); ; {
		listed, err := request()
		if listed > most {
			Progress(ctx)(listed - most)
			most, progressed = listed, time.Now()
		}
		if err != nil || listed == 0 || time.Since(progressed) >= timeout {
			return err
		}
	}
}

// WithListingReason returns a context that makes a reader call explain when it has to list a backup
// because it cannot use the inventory. why is a clause for the operator.
func WithListingReason(ctx context.Context, explain func(why string)) context.Context {
	return context.WithValue(ctx, reasonKey{}, explain)
}

// ExplainListing calls the function of WithListingReason, if ctx has one.
func ExplainListing(ctx context.Context, why string) {
	if explain, found := ctx.Value(reasonKey{}).(func(string)); found {
		explain(why)
	}
}
