package client

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

var (
	testRead       = ops.NewCommand[ops.None, ops.None](ops.Op{Name: "test read", Retry: ops.Read})
	testIdempotent = ops.NewCommand[ops.None, ops.None](ops.Op{Name: "test idempotent", Retry: ops.Idempotent})
	testOnce       = ops.NewCommand[ops.None, ops.None](ops.Op{Name: "test once", Retry: ops.Once})
)

// Each letter is one of five nodes: o runs 0.3, l lacks the command, k knows it, u knows it and
// answers with an unknown outcome, b is busy at the first try, and - is dead. The client is given
// only the first node.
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
		{"ol--k", testOnce, 1, nil, ""},
		{"lkkkk", testOnce, 1, nil, ""},
		{"oooob", testOnce, 2, nil, ""},
		{"ooooo", testOnce, 0, ErrUsage, "the nodes are too old"},
		{"lllol", testRead, 0, ErrUsage, "the nodes are too old"},
		{"ol-oo", testOnce, 0, ErrUsage, "too old for this command: upgrade them; no answer from " + addressOf(3)},
		{"ouuuu", testOnce, 1, ErrOutcomeUnknown, ""},
		{"oooou", testIdempotent, many, ErrOutcomeUnknown, ""},
		{"oooou", testRead, many, ErrUnavailable, ""},
	} {
		var tries atomic.Int64
		handler := func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
			switch role := c.nodes[n-1]; {
			case q.Kind != protocol.KindCommand:
				return success(n, 1, q)
			case role == 'o':
				t.Error("a node of version 0.3 was sent a command, and would close the connection")
			case role == 'l':
				return &protocol.Reply{Kind: protocol.ReplyCommand, Outcome: protocol.OutcomeInvalid}
			case tries.Add(1) == 1 && role == 'b':
				return refusal(wire.CodeOverloaded)
			case role == 'u':
				return refusal(wire.CodeUnknownOutcome)
			}
			return &protocol.Reply{Kind: protocol.ReplyCommand, Outcome: protocol.OutcomeOK, Value: q.Value}
		}
		withFakeCluster(t, c.nodes+" "+c.command.Name, 0, nil, func(s *fakeCluster) {
			for i, role := range c.nodes {
				if role == 'o' {
					s.start(wire.NodeID(i+1), protocol.VersionAccess, handler)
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

// A node before version 0.8 would close the connection on a request with the condition.
func TestOnlyNodesThatKnowItGetTheTenantThatWasSeen(t *testing.T) {
	seen := ops.Seen{Name: "a", Tenant: 7}
	for version, want := range map[protocol.Version]ops.Seen{protocol.VersionSeen - 1: {}, protocol.VersionSeen: seen} {
		withFakeCluster(t, "", 0, nil, func(s *fakeCluster) {
			s.start(1, version, func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
				if q.Kind != protocol.KindKeyspace {
					return success(n, 1, q)
				}
				if ops.Seen(q.Seen) != want {
					s.Errorf("version %d gets %+v", version, q.Seen)
				}
				return &protocol.Reply{Kind: protocol.ReplyKeyspace, Outcome: protocol.OutcomeOK}
			})
			c := s.dial(1)
			ops.SetSeen(c, ops.Seen{Name: "b", Tenant: 9}, seen)
			if err := ops.ForName(c, "a").DeleteKeyspace(s.ctxWithTimeout(time.Minute), "a"); err != nil {
				s.Error(err)
			}
		})
	}
}
