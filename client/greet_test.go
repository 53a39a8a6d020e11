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

// A cluster of an old release must not pass for one that is down, which invites a restore.
func TestOldNodesAreRefusedAtOnce(t *testing.T) {
	withFakeCluster(t, "", 0, nil, func(s *fakeCluster) {
		s.start(1, noCommonVersion, nil)
		s.start(2, noCommonVersion, nil)
		began := time.Now()
		_, err := StatusOf(s.ctxWithTimeout(time.Minute), s.config(1, 2))
		if !errors.Is(err, ErrOldNode) || errors.Is(err, ErrUnavailable) || time.Since(began) > time.Second {
			s.Errorf("after %v: %v", time.Since(began), err)
		}
	})
	withFakeCluster(t, "beside a dead one", 0, nil, func(s *fakeCluster) {
		s.start(1, noCommonVersion, nil)
		if _, err := StatusOf(s.ctxWithTimeout(time.Minute), s.config(1, 2)); !errors.Is(err, ErrOldNode) {
			s.Error(err)
		}
	})
}

// noCommonVersion is what the welcome of an old node has.
const noCommonVersion protocol.Version = 0
