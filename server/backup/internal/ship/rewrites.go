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

// The floor and the catalog's digest are replaced again and again, and a bucket that limits the
// versions of an object may come to refuse that. The backup works without them, so such a failure
// holds nothing up. But it is reported, and tried again so that the report ends with its cause.

// RewriteRetryInterval is the time between two tries.
const RewriteRetryInterval = time.Minute

// rewrites has the last try of each kind of work that has failed.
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
func (f *rewrites) rewrite(ctx context.Context, t *local.Target, work string, put func(context.Context, *local.Target) error) {
	err := put(ctx, t)
	if f.Ctx.Err() != nil {
		return
	}
	f.WorkErrors.Record(work, err)
	f.record(work, failedRewrite{t.Settings, put, time.Now()}, err)
}

func (f *rewrites) record(work string, try failedRewrite, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil {
		delete(f.of, work)
	} else {
		f.of[work] = try
	}
}

// retryRewrites repeats the failed rewrites that are due, and drops those that are no longer this
// node's duty.
func (f *rewrites) retryRewrites(settings catalog.Backup) {
	f.mu.Lock()
	failed := maps.Clone(f.of)
	f.mu.Unlock()
	for work, try := range failed {
		switch {
		case !f.IsCoordinator() || !try.settings.Equal(settings):
			f.WorkErrors.Record(work, nil)
			f.record(work, try, nil)
		case time.Since(try.triedAt) >= RewriteRetryInterval && f.forks.OwnsFolder():
			err := f.gate.RunWork(work, settings, try.put)
			try.triedAt = time.Now()
			f.record(work, try, err)
		}
	}
}
