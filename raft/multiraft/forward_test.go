package multiraft

import (
	"context"
	"errors"
	"slices"
	"testing"

	"flotilla/raft/wire"
)

// serveForward serves a request as the QUIC transport does.
func serveForward(ctx context.Context, e *Engine, from wire.NodeID, request []byte) (reply []byte, err error) {
	done := make(chan struct{})
	cancel := e.StartForward(from, request, func(b []byte, failure error) {
		reply, err = b, failure
		close(done)
	})
	if cancel == nil {
		return e.HandleForward(ctx, from, request)
	}
	select {
	case <-done:
	case <-ctx.Done():
		cancel(context.Cause(ctx))
	}
	return reply, err
}

// A forwarded proposal is answered once, whenever its caller cancels, and the answer tells whether
// it may be applied.
func TestForwardedProposalIsAnsweredOnceWhenCancelled(t *testing.T) {
	c := newCluster(t, 3, 1)
	h, n := newManualCluster(c), c.nodes[1]
	h.lead(n)
	for _, tc := range []struct {
		command string
		before  func()
		want    wire.Code
	}{
		{"early", func() {}, wire.CodeTimeout},
		{"taken", func() { h.turn(n) }, wire.CodeUnknownOutcome},
		{"done", h.settle, wire.CodeOf(nil)},
	} {
		var got []wire.Code
		encoded := (&forwardRequest{group: 1, op: opPropose, data: []byte(tc.command)}).append(nil)
		cancel := n.engine.StartForward(2, encoded, func(_ []byte, err error) { got = append(got, wire.CodeOf(err)) })
		clear(encoded) // the transport reuses it
		tc.before()
		cancel(context.Canceled)
		h.settle()
		cancel(context.Canceled)
		if !slices.Equal(got, []wire.Code{tc.want}) {
			t.Errorf("%s: answered %v, want %v", tc.command, got, tc.want)
		}
	}

	got := n.machines[1].commands()
	if len(got) != 2 || string(got[0].Data) != "taken" || n.engine.bytes.Load() != 0 {
		t.Errorf("applied %+v, and %d bytes stay reserved", got, n.engine.bytes.Load())
	}
}

// The caller of StartForward reads a peer's requests and replies for all groups, so a validator
// (GroupConfig.Vet) that blocks must not stall it.
func TestStartForwardCallsNoVet(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.config = func(cfg *Config) { cfg.NoGoexit = true }
	c.validate = func([]byte) error {
		t.Error("Vet was called")
		return nil
	}
	encoded := (&forwardRequest{group: 1, op: opPropose, data: []byte("x")}).append(nil)
	if c.prepare(1).engine.StartForward(2, encoded, func([]byte, error) {}) != nil {
		t.Error("the request was not left to HandleForward")
	}
}

func TestStartForwardCallsAQuickVet(t *testing.T) {
	for _, tc := range []struct {
		size              int
		noGoexit, started bool
	}{{maxQuickValidateBytes, true, true}, {maxQuickValidateBytes + 1, true, false}, {1, false, false}} {
		c := newCluster(t, 1, 1)
		c.config = func(cfg *Config) { cfg.NoGoexit = tc.noGoexit }
		c.validate = func([]byte) error { return errors.New("unreadable") }
		c.quickValidate = true
		encoded := (&forwardRequest{group: 1, op: opPropose, data: make([]byte, tc.size)}).append(nil)
		refused := false
		cancel := c.prepare(1).engine.StartForward(2, encoded, func(_ []byte, err error) {
			refused = wire.CodeOf(err) == wire.CodeBadRequest
		})
		if started := cancel != nil; started != tc.started || refused != tc.started {
			t.Errorf("%+v: started %v, refused %v", tc, started, refused)
		}
	}
}
