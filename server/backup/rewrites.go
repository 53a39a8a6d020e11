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

// failedRewrites has the last try of each kind of work that has failed.
type failedRewrites struct {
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
func (s *Shipper) rewrite(ctx context.Context, t *target, work string, put func(context.Context, *target) error) {
	err := put(ctx, t)
	if s.ctx.Err() != nil {
		return
	}
	s.workErrors.record(work, err)
	s.rewrites.record(work, failedRewrite{t.settings, put, time.Now()}, err)
}

func (f *failedRewrites) record(work string, try failedRewrite, err error) {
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
func (s *Shipper) retryRewrites(settings catalog.Backup) {
	s.rewrites.mu.Lock()
	failed := maps.Clone(s.rewrites.of)
	s.rewrites.mu.Unlock()
	for work, try := range failed {
		switch {
		case !s.isCoordinator() || !try.settings.Equal(settings):
			s.workErrors.record(work, nil)
			s.rewrites.record(work, try, nil)
		case time.Since(try.triedAt) >= rewriteRetryInterval && s.ownsFolder():
			err := s.runWork(work, settings, try.put)
			try.triedAt = time.Now()
			s.rewrites.record(work, try, err)
		}
	}
}
