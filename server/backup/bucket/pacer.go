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
	// The gap between two requests doubles from minGap to maxGap while the server throttles them.
	// maxGap is longer than the time between two uploads of a node.
	minGap = 20 * time.Millisecond
	maxGap = 8 * time.Second
	// resumeGap is the longest gap after a request has passed.
	resumeGap = 250 * time.Millisecond
	// throttleTimeout is how long a call is repeated while the server throttles it.
	throttleTimeout = 20 * time.Second
	// maxRefusalBytes bounds what is read of a refusal to find its code.
	maxRefusalBytes = 4 << 10
)

// throttleCode matches the error codes with which servers ask for fewer requests.
var throttleCode = regexp.MustCompile(`SlowDown|Throttl|RequestLimitExceeded|TooManyRequests`)

// pacer is the transport that spaces out all requests to a server which throttles them. The client
// only delays the repetition of the request that was refused, and by less than a second, while the
// other requests go on at full speed.
//
// The gap doubles with each refusal and shrinks by an eighth with each other answer. So about one
// request in six is refused at a server with a fixed limit.
type pacer struct {
	next http.RoundTripper
	// turn is held by the request that is the next to be sent.
	turn chan struct{}

	mu  sync.Mutex
	gap time.Duration
	// sentAt is when the last request was sent.
	sentAt time.Time
	// slowdowns counts how often the gap has grown. Requests that were under way together count as
	// one refusal.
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
			_ = r.Body.Close() // It is in memory.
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
		// The gap may shrink meanwhile.
		if syncutil.Sleep(ctx, min(wait, resumeGap)) != nil {
			return 0, ctx.Err()
		}
	}
}

// adjust takes the answer to a request that was sent after so many slowdowns.
func (p *pacer) adjust(throttled bool, slowdowns int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case slowdowns != p.slowdowns:
		// The answer says nothing about the present gap.
	case throttled:
		p.gap = min(max(2*p.gap, minGap), maxGap)
		p.slowdowns++
	default:
		p.gap = min(p.gap*7/8, resumeGap)
	}
}

// isHeldUp reports whether the server has refused several requests, and has passed none since.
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
	// After an error, the client's own read of the rest fails too.
	head, _ := io.ReadAll(io.LimitReader(resp.Body, maxRefusalBytes))
	resp.Body = readCloser{io.MultiReader(bytes.NewReader(head), resp.Body), resp.Body}
	return throttleCode.Match(head)
}

// isThrottled reports whether an error of the client stems from an answer that asksToSlowDown.
func isThrottled(err error) bool {
	r := minio.ToErrorResponse(err)
	return r.StatusCode == http.StatusTooManyRequests ||
		r.StatusCode == http.StatusServiceUnavailable && throttleCode.MatchString(r.Code)
}

// do makes a call of the client, and repeats it while the server throttles it. The pacer supplies
// the pauses. Repeating one request is cheaper than failing, after which the caller would repeat
// all of its work.
func (b *s3) do(ctx context.Context, call func() error) error {
	for began := time.Now(); ; {
		err := b.addressing.do(call)
		cutShort := err != nil && ctx.Err() != nil && b.pacer.isHeldUp()
		switch {
		case !isThrottled(err) && !cutShort:
			return err
		case ctx.Err() != nil || time.Since(began) >= throttleTimeout:
			return fmt.Errorf("%w: %w", storage.ErrThrottled, explain(err))
		}
	}
}

// doWhileAdvancing is do for a listing that goes on after the key last. It gives up only if a whole
// call of do has not advanced that key.
func (b *s3) doWhileAdvancing(ctx context.Context, last *string, call func() error) error {
	for {
		before := *last
		if err := b.do(ctx, call); !errors.Is(err, storage.ErrThrottled) || *last == before {
			return err
		}
	}
}
