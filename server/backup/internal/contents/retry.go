package contents

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"path"
	"slices"
	"strings"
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

// waitForRetry records the failure err, sleeps for the next backoff, and returns true. It returns
// false if the caller should give up: permission was refused, the outage lasted OutageTimeout, or
// ctx ended.
func (o *outage) waitForRetry(ctx context.Context, err error) bool {
	if o.since.IsZero() {
		o.since = time.Now()
	}
	o.backoff = min(max(2*o.backoff, minBackoff), maxBackoff)
	if errors.Is(err, fs.ErrPermission) || time.Since(o.since) >= OutageTimeout {
		return false
	}
	return syncutil.Sleep(ctx, o.backoff) == nil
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
	// body and cancel belong to the request under way. Both are nil between requests.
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
		n, err := d.readOnce(b[:min(int64(len(b)), d.end-d.offset)])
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
	case failing.waitForRetry(d.ctx, err):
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

// readOnce reads from the request under way, or else from a new one. It cancels the request if the
// call takes longer than StallTimeout.
func (d *download) readOnce(b []byte) (int, error) {
	if d.body == nil {
		return d.openAndRead(b)
	}
	defer time.AfterFunc(StallTimeout, d.cancel).Stop()
	return d.body.Read(b)
}

// openAndRead requests the remaining bytes, and reads the first of them. Both steps share one
// StallTimeout. After an error the caller must call Close.
func (d *download) openAndRead(b []byte) (int, error) {
	ctx, cancel := context.WithCancel(d.ctx)
	d.cancel = cancel
	defer time.AfterFunc(StallTimeout, cancel).Stop()
	body, err := d.from.Get(ctx, d.key, d.offset, d.end-d.offset)
	if err != nil {
		return 0, err
	}
	d.body = body

	n, err := body.Read(b)
	if n == 0 && err == io.EOF {
		// A new request brought no byte, so the object is shorter than the listing said.
		return 0, fmt.Errorf("%w of the size that was listed", bucket.ErrMissing)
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

// List lists the objects below folder, and starts over if the listing fails. It holds back the
// objects of a subfolder until it has received all of them. A later try can then skip the
// subfolders that were already yielded, and the caller sees no object twice.
func (b RetryingBucket) List(ctx context.Context, folder string) iter.Seq2[bucket.Object, error] {
	return func(yield func(bucket.Object, error) bool) {
		l := retriedListing{yield: yield, yieldedIn: map[string]int{}}
		for ; ; l.try++ {
			err := eachFolder(withProgress(ctx, b.Bucket.List(ctx, folder)), l.yieldFolder)
			if err == nil {
				return
			}
			if !l.failing.waitForRetry(ctx, err) {
				yield(bucket.Object{}, err)
				return
			}
		}
	}
}

// retriedListing is what one call of List remembers from try to try.
type retriedListing struct {
	yield   func(bucket.Object, error) bool
	failing outage
	// try numbers the present try, and yieldedIn holds the try in which each folder was yielded.
	try       int
	yieldedIn map[string]int
}

// yieldFolder passes the objects of a folder to the caller of List, unless an earlier try did. It
// returns false if the caller wants no more.
func (l *retriedListing) yieldFolder(folder string, objects []bucket.Object) bool {
	// A folder comes up twice in one try only if the server mixes the folders. Do not skip it then.
	if try, yielded := l.yieldedIn[folder]; yielded && try < l.try {
		return true
	}
	l.yieldedIn[folder] = l.try
	l.failing = outage{} // This is progress, so the backoff and OutageTimeout begin anew.
	for _, o := range objects {
		if !l.yield(o, nil) {
			return false
		}
	}
	return true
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

// eachFolder calls visit with the objects that lie directly in each folder, until visit returns
// false. A subfolder can interrupt those objects, as in the listing a/1, a/b/2, a/c. So a folder is
// visited only when the listing has left it and all its subfolders: first a/b, and then a.
func eachFolder(listing iter.Seq2[bucket.Object, error], visit func(string, []bucket.Object) bool) error {
	type folder struct {
		name    string // with its final slash, or "" for the root
		objects []bucket.Object
	}
	// open holds the folders that the listing is still in, the outermost first.
	var open []folder
	for o, err := range listing {
		if err != nil {
			return err
		}
		for len(open) > 0 && !strings.HasPrefix(o.Key, open[len(open)-1].name) {
			left := open[len(open)-1]
			open = open[:len(open)-1]
			if !visit(left.name, left.objects) {
				return nil
			}
		}

		name, _ := path.Split(o.Key)
		if len(open) == 0 || open[len(open)-1].name != name {
			open = append(open, folder{name: name})
		}
		innermost := &open[len(open)-1]
		innermost.objects = append(innermost.objects, o)
	}

	for _, f := range slices.Backward(open) {
		if !visit(f.name, f.objects) {
			break
		}
	}
	return nil
}
