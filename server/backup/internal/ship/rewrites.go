package ship

import (
	"context"
	"maps"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/timeline"
)

// RewriteRetryInterval is the time between two attempts at a failed rewrite.
const RewriteRetryInterval = time.Minute

// rewrites replaces the two small objects that are overwritten again and again: the sorted-up-to
// mark and the catalog's digest. A bucket that limits the versions of an object may come to refuse
// that. The backup works without them, so such a failure holds nothing up. But it is reported, and
// retried so that the report ends with its cause.
type rewrites struct {
	*local.Node
	forks *timeline.ForkDetector
	gate  *timeline.Gate

	mu sync.Mutex
	of map[string]failedRewrite
}

type failedRewrite struct {
	settings catalog.Backup
	put      func(context.Context, *local.Target) error
	triedAt  time.Time
}

// rewrite calls put, which replaces one such object, and records the result under the name work.
func (r *rewrites) rewrite(
	ctx context.Context,
	t *local.Target,
	work string,
	put func(context.Context, *local.Target) error,
) {
	err := put(ctx, t)
	if r.Ctx.Err() != nil {
		return
	}
	r.WorkErrors.Record(work, err)
	r.record(work, failedRewrite{t.Settings, put, time.Now()}, err)
}

func (r *rewrites) record(work string, try failedRewrite, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		delete(r.of, work)
	} else {
		r.of[work] = try
	}
}

// retryRewrites repeats the failed rewrites that are due, and drops those that are no longer this
// node's duty.
func (r *rewrites) retryRewrites(settings catalog.Backup) {
	r.mu.Lock()
	failed := maps.Clone(r.of)
	r.mu.Unlock()
	for work, try := range failed {
		switch {
		case !r.IsCoordinator() || !try.settings.Equal(settings):
			r.WorkErrors.Record(work, nil)
			r.record(work, try, nil)
		case time.Since(try.triedAt) >= RewriteRetryInterval && r.forks.OwnsFolder():
			err := r.gate.RunWork(work, settings, try.put)
			try.triedAt = time.Now()
			r.record(work, try, err)
		}
	}
}
