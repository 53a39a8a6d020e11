package client

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

var (
	testRead       = ops.NewCommand[ops.None, ops.None](ops.Op{Name: "test read", Retry: ops.Read})
	testIdempotent = ops.NewCommand[ops.None, ops.None](ops.Op{Name: "test idempotent", Retry: ops.Idempotent})
	testOnce       = ops.NewCommand[ops.None, ops.None](ops.Op{Name: "test once", Retry: ops.Once})
)

// Each letter is one of five nodes: o is too old to talk, l lacks the command, k knows it, u knows
// it and answers with an unknown outcome, b is busy at the first try, and - is dead. The client
// is given only the first node.
func TestCommandFindsANodeThatKnowsIt(t *testing.T) {
	const many = -1
	for _, c := range []struct {
		nodes   string
		command ops.Command[ops.None, ops.None]
		tries   int64
		want    error
		says    string
	}{
		{"koooo", testOnce, 1, nil, ""},
		{"lo--k", testOnce, 1, nil, ""},
		{"lkkkk", testOnce, 1, nil, ""},
		{"llllb", testOnce, 2, nil, ""},
		{"lllll", testOnce, 0, ErrUsage, "the nodes are too old"},
		{"ll-ll", testOnce, 0, ErrUsage, "too old for this command: upgrade them; no answer from " + addressOf(3)},
		{"luuuu", testOnce, 1, ErrOutcomeUnknown, ""},
		{"llllu", testIdempotent, many, ErrOutcomeUnknown, ""},
		{"llllu", testRead, many, ErrUnavailable, ""},
	} {
		var tries atomic.Int64
		handler := func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
			switch role := c.nodes[n-1]; {
			case q.Kind != protocol.KindCommand:
				return success(n, 1, q)
			case role == 'l':
				return &protocol.Reply{Kind: protocol.ReplyCommand, Outcome: kvwire.Invalid}
			case tries.Add(1) == 1 && role == 'b':
				return refusal(wire.CodeOverloaded)
			case role == 'u':
				return refusal(wire.CodeUnknownOutcome)
			}
			return &protocol.Reply{Kind: protocol.ReplyCommand, Outcome: kvwire.OK, Value: q.Value}
		}
		withFakeCluster(t, c.nodes+" "+c.command.Name, 0, nil, func(s *fakeCluster) {
			for i, role := range c.nodes {
				if role == 'o' {
					s.start(wire.NodeID(i+1), noCommonVersion, handler)
				} else if role != '-' {
					s.start(wire.NodeID(i+1), protocol.VersionMax, handler)
				}
			}
			_, err := c.command.Call(s.ctxWithTimeout(time.Second), s.dial(1), ops.None{})
			if !errors.Is(err, c.want) || err != nil && !strings.Contains(err.Error(), c.says) {
				s.Errorf("got %v, want %v with %q", err, c.want, c.says)
			}
			if got := tries.Load(); got != c.tries && (c.tries != many || got < 2) {
				s.Errorf("%d tries, want %d", got, c.tries)
			}
		})
	}
}

func TestAChangeCarriesTheTenantThatWasSeen(t *testing.T) {
	seen := ops.Seen{Name: "a", Tenant: 7}
	withFakeCluster(t, "", 1, func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
		if q.Kind != protocol.KindKeyspace {
			return success(n, 1, q)
		}
		if ops.Seen(q.Seen) != seen {
			t.Errorf("the node gets %+v", q.Seen)
		}
		return &protocol.Reply{Kind: protocol.ReplyKeyspace, Outcome: kvwire.OK}
	}, func(s *fakeCluster) {
		c := s.dial(1)
		c.SetSeen(ops.Seen{Name: "b", Tenant: 9}, seen)
		if err := c.ForName("a").DeleteKeyspace(s.ctxWithTimeout(time.Minute), "a"); err != nil {
			s.Error(err)
		}
	})
}
