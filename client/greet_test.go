package client

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/quictransport/pki"
)

// lateContext ends a moment after its deadline, as any context may whose timer runs second.
type lateContext struct{ context.Context }

func (c lateContext) Deadline() (time.Time, bool) {
	deadline, ok := c.Context.Deadline()
	return deadline.Add(-time.Millisecond), ok
}

// With any other error, a request that the deadline cuts off here would not name the refusal of its
// previous try.
func TestAGreetingThatIsCutOffEndsWithTheCauseOfItsContext(t *testing.T) {
	withFakeCluster(t, "", 1, thenSilent(0), func(s *fakeCluster) {
		credentials := must(must(s.ca.IssueNode("test", 2, nil, time.Hour)).Credentials())
		neverGreets := &quic.Transport{Conn: s.net.Listen(s, addressOf(2))}
		defer neverGreets.Close()
		must(neverGreets.Listen(pki.NewSource(credentials).ServerConfig(), nil))

		c := s.dial(1)
		ctx := lateContext{s.ctxWithTimeout(200 * time.Millisecond)}
		_, err := c.connect(ctx, addressOf(2))
		if !errors.Is(err, context.DeadlineExceeded) || !endedBy(ctx, err) {
			s.Errorf("the connection ends with: %v", err)
		}
	})
}
