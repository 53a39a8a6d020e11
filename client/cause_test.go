package client

import (
	"context"
	"errors"
	"strings"
	"testing"

	"flotilla/client/protocol"
	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

// An errgroup cancels its context with the error of the first call that fails. That refusal says
// nothing about the other calls.
func TestCauseOfCancellationIsNoRefusal(t *testing.T) {
	for name, call := range map[string]func(context.Context, *Client) error{
		"change": func(ctx context.Context, c *Client) error { return c.DrainNode(ctx, 2) },
		"put": func(ctx context.Context, c *Client) error {
			_, err := c.Put(ctx, []byte("k"), nil)
			return err
		},
		"import": func(ctx context.Context, c *Client) error {
			_, err := c.ImportKeyspace(ctx, "a", strings.NewReader(""), 0)
			return err
		},
	} {
		var cancel context.CancelCauseFunc
		handler := func(node wire.NodeID, q *protocol.Request) *protocol.Reply {
			switch q.Kind {
			case protocol.KindOpenSession:
				return &protocol.Reply{Kind: protocol.ReplySession, Outcome: kvwire.OK, Session: 1}
			case protocol.KindKeyspace:
				return &protocol.Reply{Kind: protocol.ReplyKeyspace, Outcome: kvwire.OK, More: true}
			case protocol.KindPut, protocol.KindAdmin, protocol.KindPiece:
				cancel(noEffectError("another call", nil, &wire.Error{Code: wire.CodeBadRequest}))
				return nil
			}
			return success(node, 1, q)
		}
		withFakeCluster(t, name, 1, handler, func(s *fakeCluster) {
			var ctx context.Context
			ctx, cancel = context.WithCancelCause(s.Context())
			defer cancel(nil)
			err := call(ctx, s.dial(1))
			if errors.Is(err, ErrUsage) || wire.CodeOf(err) == wire.CodeBadRequest {
				s.Errorf("it matches the other call's refusal: %v", err)
			}
			if !errors.Is(err, ErrOutcomeUnknown) {
				s.Errorf("the node has the request, but the outcome is said to be known: %v", err)
			}
		})
	}
}

func TestCancelledReadHasItsOwnError(t *testing.T) {
	handler := func(node wire.NodeID, q *protocol.Request) *protocol.Reply { return success(node, 1, q) }
	for sentinel, cause := range map[error]error{
		ErrNotFound:       refused("get", []byte("other"), kvwire.NotFound, 0, 0),
		ErrUsage:          noEffectError("put", nil, &wire.Error{Code: wire.CodeBadRequest}),
		ErrOutcomeUnknown: uncertainWrite("put", nil, errLost),
	} {
		withFakeCluster(t, sentinel.Error(), 1, handler, func(s *fakeCluster) {
			ctx, cancel := context.WithCancelCause(s.Context())
			cancel(cause)
			_, err := s.dial(1).Get(ctx, []byte("k"))
			if errors.Is(err, sentinel) || !errors.Is(err, ErrUnavailable) || !errors.Is(err, cause) {
				s.Errorf("want ErrUnavailable with its cause, and not %q: %v", sentinel, err)
			}
		})
	}
}
