package contents

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"path"
	"time"

	"flotilla/internal/admin/saved"
	"flotilla/internal/util/syncutil"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/storage"
)

const (
	// A request to the bucket that fails is repeated until OutageTimeout passed without progress.
	// The wait between the tries doubles from minBackoff up to maxBackoff.
	OutageTimeout          = 30 * time.Second
	minBackoff, maxBackoff = 50 * time.Millisecond, 4 * time.Second
	// StallTimeout is how long a download may bring no byte before it counts as broken.
	StallTimeout = 30 * time.Second
)

// ErrUndelivered marks an object that could not be downloaded. The object itself may be intact.
var ErrUndelivered = errors.New("it cannot be downloaded from the bucket")

// RetryingBucket is a bucket whose downloads and listings resume after a failure. A recovery makes
// so many requests that some of them will fail.
type RetryingBucket struct{ bucket.Bucket }

// WithoutRetries returns the bucket that b wraps, if b is a RetryingBucket.
func WithoutRetries(b bucket.Bucket) bucket.Bucket {
	if retrying, wraps := b.(RetryingBucket); wraps {
		return WithoutRetries(retrying.Bucket)
	}
	return b
}

// outage is a series of failures without progress between them.
type outage struct {
	since   time.Time
	backoff time.Duration
}

// shouldRetry records the failure err, and reports whether to try again. If so, it sleeps first. A
// refusal of permission is not retried.
func (o *outage) shouldRetry(ctx context.Context, err error) bool {
	if o.since.IsZero() {
		o.since = time.Now()
	}
	o.backoff = min(max(2*o.backoff, minBackoff), maxBackoff)
	return !errors.Is(err, fs.ErrPermission) &&
		time.Since(o.since) < OutageTimeout &&
		syncutil.Sleep(ctx, o.backoff) == nil
}

// Get returns a reader of exactly length bytes. Its errors are bucket.ErrMissing, ErrUndelivered,
// and the error of ctx.
func (b RetryingBucket) Get(ctx context.Context, key string, offset, length int64) (io.ReadCloser, error) {
	return &download{ctx: ctx, from: b.Bucket, key: key, offset: offset, end: offset + length}, nil
}

// download reads the bytes from offset to end of an object. If a request breaks, it makes a new one
// for the remaining bytes. err is the error with which it gave up.
type download struct {
	ctx         context.Context
	from        bucket.Bucket
	key         string
	offset, end int64
	err         error
	// body and cancel belong to the request under way. cancel is nil without one.
	body   io.ReadCloser
	cancel context.CancelFunc
}

// Read implements io.Reader.
func (d *download) Read(b []byte) (int, error) {
	if d.offset == d.end {
		return 0, io.EOF
	}
	var failing outage
	for d.err == nil {
		n, err := d.try(b[:min(int64(len(b)), d.end-d.offset)])
		d.offset += int64(n)
		if err != nil {
			_ = d.Close() // Closing a download cannot lose data.
		}

		if n > 0 || err == nil {
			return n, nil
		}
		d.err = d.backOffOrGiveUp(&failing, err)
	}
	return 0, d.err
}

// backOffOrGiveUp handles a try that failed with err. If another try is worthwhile, it sleeps and
// returns nil. Otherwise it returns the error with which the download gives up.
func (d *download) backOffOrGiveUp(failing *outage, err error) error {
	switch {
	case errors.Is(err, bucket.ErrMissing):
		return err
	case errors.Is(err, storage.ErrArchived):
		// The object is in cold storage. Getting it back takes hours, so do not retry.
		return fmt.Errorf("%w: %w", ErrUndelivered, err)
	case failing.shouldRetry(d.ctx, err):
		return nil
	case d.ctx.Err() != nil:
		return fmt.Errorf("%w (%v)", d.ctx.Err(), err)
	case errors.Is(err, storage.ErrThrottled):
		return fmt.Errorf("%w: %w", ErrUndelivered, storage.ErrThrottled)
	}
	// The cause is not wrapped, because it may be an EOF or the cancellation of a stalled request,
	// which callers would misread.
	return fmt.Errorf("%w: %v", ErrUndelivered, err)
}

// try reads once, from a new request if none is under way.
func (d *download) try(b []byte) (n int, err error) {
	ctx, fresh := d.ctx, d.cancel == nil
	if fresh {
		ctx, d.cancel = context.WithCancel(ctx)
	}
	// Cancel the request if this call takes longer than StallTimeout.
	defer time.AfterFunc(StallTimeout, d.cancel).Stop()
	if fresh {
		d.body, err = d.from.Get(ctx, d.key, d.offset, d.end-d.offset)
		if err != nil {
			return 0, err
		}
	}
	n, err = d.body.Read(b)
	// A new request brought no byte, so the object is shorter than the listing said.
	if fresh && n == 0 && err == io.EOF {
		err = fmt.Errorf("%w of the size that was listed", bucket.ErrMissing)
	}
	return n, err
}

// Close ends the request under way.
func (d *download) Close() (err error) {
	if d.body != nil {
		err = d.body.Close()
	}
	if d.cancel != nil {
		d.cancel()
	}
	d.body, d.cancel = nil, nil
	return err
}

// List lists the objects below folder, and starts over if the listing fails. It yields the objects
// of each subfolder only when it contains them all, so that the next try can skip the subfolders
// that were already yielded.
func (b RetryingBucket) List(ctx context.Context, folder string) iter.Seq2[bucket.Object, error] {
	return func(yield func(bucket.Object, error) bool) {
		var failing outage
		// yieldedIn holds the number of the try in which each folder was yielded. Within one try a
		// folder can come up twice, as "a" does in the listing a/1, a/b/2, a/c. It must then not be
		// skipped.
		yieldedIn := map[string]int{}
		for try := 0; ; try++ {
			listing := withProgress(ctx, b.Bucket.List(ctx, folder))
			err := eachFolder(listing, func(name string, objects []bucket.Object) bool {
				if in, yielded := yieldedIn[name]; yielded && in < try {
					return true
				}
				yieldedIn[name], failing = try, outage{}
				for _, o := range objects {
					if !yield(o, nil) {
						return false
					}
				}
				return true
			})
			if err == nil {
				return
			}
			if !failing.shouldRetry(ctx, err) {
				yield(bucket.Object{}, err)
				return
			}
		}
	}
}

// withProgress returns listing unchanged, but reports each object to the progress callback in ctx,
// if there is one. It also reports the end of the listing, so that an empty folder is progress too.
func withProgress(ctx context.Context, listing iter.Seq2[bucket.Object, error]) iter.Seq2[bucket.Object, error] {
	return func(yield func(bucket.Object, error) bool) {
		report := saved.Progress(ctx)
		for o, err := range listing {
			if !yield(o, err) || err != nil {
				return
			}
			report(1)
		}
		report(1)
	}
}

// eachFolder calls visit with each run of consecutive objects that lie in the same folder, until
// visit returns false.
func eachFolder(listing iter.Seq2[bucket.Object, error], visit func(string, []bucket.Object) bool) error {
	var name string
	var objects []bucket.Object
	for o, err := range listing {
		if err != nil {
			return err
		}
		if next := path.Dir(o.Key); next != name {
			if len(objects) > 0 && !visit(name, objects) {
				return nil
			}
			name, objects = next, objects[:0]
		}
		objects = append(objects, o)
	}
	visit(name, objects)
	return nil
}
