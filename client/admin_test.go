package client

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// After a try of unknown outcome, only a success shows what happened to a change.
func TestUnknownChangeStaysUnknown(t *testing.T) {
	for name, c := range map[string]struct {
		first, later *protocol.Reply
		want         Class
	}{
		"unknown, unsafe":    {refusal(wire.CodeUnknownOutcome), refusal(wire.CodeUnsafe), protocol.ClassOutcomeUnknown},
		"unknown, no leader": {refusal(wire.CodeUnknownOutcome), refusal(wire.CodeNoLeader), protocol.ClassOutcomeUnknown},
		"unknown, done":      {refusal(wire.CodeUnknownOutcome), &protocol.Reply{Kind: protocol.ReplyAdmin}, 0},
		"no answer":          {nil, nil, protocol.ClassOutcomeUnknown},
		"internal fault":     {refusal(wire.CodeInternal), nil, protocol.ClassOutcomeUnknown},
		"wrong answer":       {&protocol.Reply{Kind: protocol.ReplyExport}, nil, protocol.ClassOutcomeUnknown},
		"no leader, unsafe":  {refusal(wire.CodeNoLeader), refusal(wire.CodeUnsafe), protocol.ClassFenced},
		"never a leader":     {refusal(wire.CodeNoLeader), refusal(wire.CodeNoLeader), protocol.ClassUnavailable},
	} {
		var tries atomic.Int64
		withFakeCluster(t, name, 1, func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
			switch {
			case q.Kind != protocol.KindAdmin:
				return success(n, 1, q)
			case tries.Add(1) == 1:
				return c.first
			}
			return c.later
		}, func(s *fakeCluster) {
			err, e := s.dial(1).RemoveNode(s.ctxWithTimeout(time.Second), 2), &Error{}
			errors.As(err, &e)
			if e.Class != c.want || strings.Contains(e.Hint, "key") {
				s.Errorf("%v (%v, %q), want %v", err, e.Class, e.Hint, c.want)
			}
		})
	}
}

// One node's lack of the CA's key is not the outcome when another node may have made a token.
func TestUnknownTokenStaysUnknown(t *testing.T) {
	withFakeCluster(t, "", 5, func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
		switch {
		case q.Kind != protocol.KindAdmin:
			return success(n, 1, q)
		case n == 2:
			return refusal(wire.CodeUnknownOutcome)
		}
		return refusal(wire.CodeBadRequest)
	}, func(s *fakeCluster) {
		if _, err := s.dial(1).JoinToken(s.ctxWithTimeout(time.Second)); !errors.Is(err, ErrOutcomeUnknown) {
			s.Error(err)
		}
	})
}
