package client

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/client/protocol"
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

// The greeting of an old node goes on with a request for its status. The end of the context closes
// the connection under that request, and that must not be taken for the node's doing.
func TestAGreetingOfAnOldNodeEndsWithTheCauseOfItsContext(t *testing.T) {
	withFakeCluster(t, "", 1, thenSilent(0), func(s *fakeCluster) {
		s.start(2, protocol.VersionSurvey-1, thenSilent(protocol.KindStatus))

		c := s.dial(1)
		for range 20 {
			ctx := s.ctxWithTimeout(200 * time.Millisecond)
			if _, err := c.connect(ctx, addressOf(2)); !endedBy(ctx, err) {
				s.Fatalf("the connection ends with: %v", err)
			}
		}
	})
}
