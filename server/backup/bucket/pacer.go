package bucket

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"

	"flotilla/internal/util/syncutil"
	"flotilla/server/backup/internal/storage"
)

const (
	// The gap is the time that a pacer leaves between two requests. It doubles from minGap to
	// maxGap while the server throttles them. maxGap is longer than the usual time between two
	// uploads of a node, so it slows down even those.
	minGap = 20 * time.Millisecond
	maxGap = 8 * time.Second
	// resumeGap is the limit to which the gap falls as soon as one request has not been throttled.
	resumeGap = 250 * time.Millisecond
	// throttleTimeout is how long a call is repeated while the server throttles it.
	throttleTimeout = 20 * time.Second
	// maxRefusalBytes is how much of an error response is searched for a throttleCode.
	maxRefusalBytes = 4 << 10
)

// throttleCode matches the error codes with which servers ask for fewer requests.
var throttleCode = regexp.MustCompile(`SlowDown|Throttl|RequestLimitExceeded|TooManyRequests`)

// pacer is an HTTP transport that spaces out the requests to an S3 server that throttles them, that
// is, refuses some and asks for fewer. The S3 client library does not do enough: it delays only the
// retry of the refused request, by less than a second, while the other requests go on at
// full speed.
//
// The gap between two requests starts at 0. It doubles with each refusal, and shrinks by an eighth
// with each other answer. About five such answers undo one doubling. So at a server with a fixed
// limit, about one request in six is refused.
type pacer struct {
	next http.RoundTripper
	// turn is a lock, held by the request that is the next to be sent. It is a channel so that a
	// waiting request can be canceled.
	turn chan struct{}

	mu  sync.Mutex
	gap time.Duration
	// sentAt is when the last request was sent.
	sentAt time.Time
	// slowdowns counts how often the gap has grown. Each request remembers the count at which it
	// was sent. So if several requests that were under way together are refused, the gap grows
	// only once.
	slowdowns int
}

func newPacer(next http.RoundTripper) *pacer {
	return &pacer{next: next, turn: make(chan struct{}, 1)}
}

// RoundTrip implements http.RoundTripper.
func (p *pacer) RoundTrip(r *http.Request) (*http.Response, error) {
	slowdowns, err := p.awaitTurn(r.Context())
	if err != nil {
		if r.Body != nil {
			// A RoundTripper must close the body. It is in memory, so that cannot fail.
			_ = r.Body.Close()
		}
		return nil, err
	}
	resp, err := p.next.RoundTrip(r)
	if err == nil {
		p.adjust(asksToSlowDown(resp), slowdowns)
	}
	return resp, err
}

// awaitTurn waits until a request may be sent, and returns the count of slowdowns at that time.
func (p *pacer) awaitTurn(ctx context.Context) (slowdowns int, _ error) {
	select {
	case p.turn <- struct{}{}:
		defer func() { <-p.turn }()
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	for {
		p.mu.Lock()
		wait := p.gap - time.Since(p.sentAt)
		if wait <= 0 {
			defer p.mu.Unlock()
			p.sentAt = time.Now()
			return p.slowdowns, nil
		}
		p.mu.Unlock()
		// Sleep in short steps, because the gap may shrink meanwhile.
		if syncutil.Sleep(ctx, min(wait, resumeGap)) != nil {
			return 0, ctx.Err()
		}
	}
}

// adjust changes the gap after the answer to a request. slowdowns is what awaitTurn returned for
// that request.
func (p *pacer) adjust(throttled bool, slowdowns int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case slowdowns != p.slowdowns:
		// The gap has grown since the request was sent, so the answer says nothing about the
		// present gap.
	case throttled:
		p.gap = min(max(2*p.gap, minGap), maxGap)
		p.slowdowns++
	default:
		p.gap = min(p.gap*7/8, resumeGap)
	}
}

// isHeldUp reports whether the server has throttled several requests, and accepted none since.
func (p *pacer) isHeldUp() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.gap > resumeGap
}

// asksToSlowDown reports whether an answer throttles the client. It leaves the body readable.
func asksToSlowDown(resp *http.Response) bool {
	if resp.StatusCode != http.StatusServiceUnavailable {
		return resp.StatusCode == http.StatusTooManyRequests
	}
	// The error can be ignored, because the S3 client gets one too when it reads the rest of
	// the body.
	head, _ := io.ReadAll(io.LimitReader(resp.Body, maxRefusalBytes))
	resp.Body = readCloser{io.MultiReader(bytes.NewReader(head), resp.Body), resp.Body}
	return throttleCode.Match(head)
}

// isThrottled reports whether an error of the S3 client stems from an answer for which
// asksToSlowDown is true.
func isThrottled(err error) bool {
	r := minio.ToErrorResponse(err)
	return r.StatusCode == http.StatusTooManyRequests ||
		(r.StatusCode == http.StatusServiceUnavailable && throttleCode.MatchString(r.Code))
}

// do runs call, which uses the S3 client, and repeats it while the server throttles it. The pacer
// supplies the pauses. Repeating one request is cheaper than failing, after which the caller would
// repeat all of its work. After throttleTimeout, do returns storage.ErrThrottled.
func (b *s3) do(ctx context.Context, call func() error) error {
	for began := time.Now(); ; {
		err := b.addressing.do(call)
		// cutShort says that ctx has ended while the pacer was holding requests back. That counts
		// as throttling too.
		cutShort := err != nil && ctx.Err() != nil && b.pacer.isHeldUp()
		switch {
		case !isThrottled(err) && !cutShort:
			return err
		case ctx.Err() != nil || time.Since(began) >= throttleTimeout:
			return fmt.Errorf("%w: %w", storage.ErrThrottled, explain(err))
		}
	}
}

// doWhileAdvancing is like do, for a listing that takes many requests. call continues the listing
// after the key *last, and updates that key. doWhileAdvancing gives up on a throttling server only
// if a whole run of do has not advanced the key.
func (b *s3) doWhileAdvancing(ctx context.Context, last *string, call func() error) error {
	for {
		before := *last
		if err := b.do(ctx, call); !errors.Is(err, storage.ErrThrottled) || *last == before {
			return err
		}
	}
}
