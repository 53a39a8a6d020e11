package backup

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/server/backup/bucket"
)

// The floor and the catalog's digest are replaced again and again, and a bucket that limits the
// versions of an object may come to refuse that. The backup works without them, so such a failure
// holds nothing up. But it is reported, and tried again so that the report ends with its cause.

// rewriteRetryInterval is the time between two tries.
const rewriteRetryInterval = time.Minute

// rewrites has the last try of each kind of work that has failed.
type rewrites struct {
	*Node
	forks *forkDetector
	gate  *Gate

	mu sync.Mutex
	of map[string]failedRewrite
}

type failedRewrite struct {
	settings catalog.Backup
	put      func(context.Context, *target) error
	triedAt  time.Time
}

// putNamed replaces an object. Its error names the key, since the bucket may refuse only that one.
func putNamed(ctx context.Context, b bucket.Bucket, key string, content []byte) error {
	if err := b.Put(ctx, key, bytes.NewReader(content)); err != nil {
		return fmt.Errorf("replace %s: %w", key, err)
	}
	return nil
}

// rewrite calls put, which replaces one such object, and records the result under the name work.
func (f *rewrites) rewrite(ctx context.Context, t *target, work string, put func(context.Context, *target) error) {
	err := put(ctx, t)
	if f.ctx.Err() != nil {
		return
	}
	f.workErrors.record(work, err)
	f.record(work, failedRewrite{t.settings, put, time.Now()}, err)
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
		case !f.isCoordinator() || !try.settings.Equal(settings):
			f.workErrors.record(work, nil)
			f.record(work, try, nil)
		case time.Since(try.triedAt) >= rewriteRetryInterval && f.forks.ownsFolder():
			err := f.gate.runWork(work, settings, try.put)
			try.triedAt = time.Now()
			f.record(work, try, err)
		}
	}
}
