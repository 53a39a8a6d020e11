package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/kvwire"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// The error names the caller's own deadline and cause, even if the last try ended by its own
// deadline a moment earlier.
func TestEndOfTimeout(t *testing.T) {
	mine := protocol.NoAnswer(300 * time.Millisecond)
	ended, cancel := context.WithDeadlineCause(context.Background(), time.Unix(0, 0), mine)
	defer cancel()
	plain, cancelPlain := context.WithDeadline(context.Background(), time.Unix(0, 0))
	defer cancelPlain()

	for name, c := range map[string]struct {
		ctx  context.Context
		last error
		want string
	}{
		"own deadline of the try":     {ended, fmt.Errorf("connect: %w", protocol.NoAnswer(250*time.Millisecond)), "no answer within 300ms; last error: connect: no answer within 250ms"},
		"the caller's, seen in a try": {ended, fmt.Errorf("connect: %w", mine), "connect: no answer within 300ms"},
		"no words given":              {plain, fmt.Errorf("connect: %w", protocol.NoAnswer(250*time.Millisecond)), "connect: no answer within 250ms"},
		"something else":              {plain, errors.New("refused"), "context deadline exceeded; last error: refused"},
	} {
		if got := wrapEnd(c.ctx, context.Cause(c.ctx), c.last); got.Error() != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
	if err := wrapEnd(context.Background(), nil, mine); err != nil {
		t.Errorf("before the deadline: %v", err)
	}
}

// A deadline falls into a backoff or into a try, by chance. The caller must learn why the nodes
// refused in both cases.
func TestRefusalIsReportedWhenTheDeadlineCutsATryShort(t *testing.T) {
	for kind, call := range map[protocol.Kind]func(*fakeCluster) error{
		protocol.KindRoutes: func(s *fakeCluster) error {
			_, err := Dial(s.ctxWithTimeout(200*time.Millisecond), s.config(1))
			return err
		},
		protocol.KindGet: func(s *fakeCluster) error {
			_, err := s.dial(1).Get(s.ctxWithTimeout(200*time.Millisecond), []byte("k"))
			return err
		},
		protocol.KindOpenSession: func(s *fakeCluster) error {
			_, err := s.dial(1).Put(s.ctxWithTimeout(200*time.Millisecond), []byte("k"), nil)
			return err
		},
	} {
		withFakeCluster(t, fmt.Sprint(kind), 1, thenSilent(kind, refusal(wire.CodeNoLeader)), func(s *fakeCluster) {
			err := call(s)
			e, ok := errors.AsType[*Error](err)
			if !ok || e.Code != "no_leader" || !errors.Is(err, context.DeadlineExceeded) {
				s.Errorf("want no_leader and the deadline: %v", err)
			}
		})
	}
}

// A node that names the leader shows that the election is over, so the silence of that leader is
// not blamed on the election.
func TestRefusalIsForgottenOnceALeaderIsNamed(t *testing.T) {
	hint := &protocol.Reply{Kind: protocol.ReplyError, Err: &wire.Error{Code: wire.CodeNotLeader, Leader: 2}}
	withFakeCluster(t, "", 2, thenSilent(protocol.KindGet, refusal(wire.CodeNoLeader), hint), func(s *fakeCluster) {
		_, err := s.dial(1).Get(s.ctxWithTimeout(200*time.Millisecond), []byte("k"))
		if e, ok := errors.AsType[*Error](err); !ok || e.Code != codeTimeout {
			s.Errorf("want a timeout: %v", err)
		}
	})
}

// A write that the deadline cuts off may have happened, whatever was answered to the tries
// before it.
func TestEarlierRefusalLeavesAWriteUncertain(t *testing.T) {
	withFakeCluster(t, "", 1, thenSilent(protocol.KindPut, refusal(wire.CodeNoLeader)), func(s *fakeCluster) {
		_, err := s.dial(1).Put(s.ctxWithTimeout(200*time.Millisecond), []byte("k"), nil)
		if !errors.Is(err, ErrOutcomeUnknown) || wire.CodeOf(err) != 0 {
			s.Errorf("want an unknown outcome and no other sentinel: %v", err)
		}
	})
}

// Only one write opens the session. Those that wait for it must learn the reason too.
func TestWritesThatWaitForASessionReportTheRefusal(t *testing.T) {
	withFakeCluster(t, "", 1, thenSilent(protocol.KindOpenSession, refusal(wire.CodeNoLeader)), func(s *fakeCluster) {
		c, ctx := s.dial(1), s.ctxWithTimeout(200*time.Millisecond)
		var writes sync.WaitGroup
		for range 3 {
			writes.Go(func() {
				_, err := c.Put(ctx, []byte("k"), nil)
				if wire.CodeOf(err) != wire.CodeNoLeader || !errors.Is(err, ErrUnavailable) {
					s.Errorf("want no_leader: %v", err)
				}
			})
		}
		writes.Wait()
	})
}

func TestRefusalOfAnEarlierOpeningIsNotRepeated(t *testing.T) {
	withFakeCluster(t, "", 1, thenSilent(protocol.KindOpenSession, refusal(wire.CodeNoLeader)), func(s *fakeCluster) {
		c := s.dial(1)
		_, err := c.Put(s.ctxWithTimeout(100*time.Millisecond), []byte("k"), nil)
		if wire.CodeOf(err) != wire.CodeNoLeader {
			s.Fatal(err)
		}
		ctx := s.ctxWithTimeout(100 * time.Millisecond)
		var writes sync.WaitGroup
		for range 2 {
			writes.Go(func() {
				_, err := c.Put(ctx, []byte("k"), nil)
				if wire.CodeOf(err) != 0 || !errors.Is(err, ErrUnavailable) {
					s.Errorf("want a timeout: %v", err)
				}
			})
		}
		writes.Wait()
	})
}

// Scripts go by the class of an error, so silence stays "unavailable" whatever came before it.
func TestEarlierRefusalKeepsTheClassOfSilence(t *testing.T) {
	for _, code := range []wire.Code{wire.CodeStaleEpoch, wire.CodeUnknownOutcome} {
		withFakeCluster(t, code.String(), 1, thenSilent(protocol.KindGet, refusal(code)), func(s *fakeCluster) {
			_, err := s.dial(1).Get(s.ctxWithTimeout(200*time.Millisecond), []byte("k"))
			e, ok := errors.AsType[*Error](err)
			if !ok || e.Code != codeTimeout || e.Class != protocol.ClassUnavailable {
				s.Errorf("want a timeout: %v", err)
			}
		})
	}
}

// thenSilent answers the first requests of one kind with replies, and the later ones not at all.
// Other kinds succeed.
func thenSilent(kind protocol.Kind, replies ...*protocol.Reply) script {
	var asked atomic.Int64
	return func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
		switch q.Kind {
		case kind:
			if i := int(asked.Add(1)) - 1; i < len(replies) {
				return replies[i]
			}
			return nil
		case protocol.KindOpenSession:
			return &protocol.Reply{Kind: protocol.ReplySession, Outcome: kvwire.OK, Session: 1}
		}
		return success(n, 1, q)
	}
}

func TestLeaderWaitEndsARequestWithTheRefusal(t *testing.T) {
	leaderless := func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
		if q.Kind == protocol.KindCommand {
			return refusal(wire.CodeNoLeader)
		}
		return success(n, 1, q)
	}
	withFakeCluster(t, "lone", 1, leaderless, func(s *fakeCluster) {
		const limit = 10 * time.Second
		c, began := s.dial(1), time.Now()
		ctx := ops.WithLeaderWait(s.ctxWithTimeout(time.Minute), limit)
		_, err := ops.ShowStandby.Call(ctx, c, ops.StandbyRequest{})
		if took := time.Since(began); wire.CodeOf(err) != wire.CodeNoLeader || took < limit || took > 2*limit {
			s.Errorf("after %v: %v", took, err)
		}
	})
}

// The node is busy between two times without a leader, each of which is below the limit.
func TestLeaderWaitBeginsAgainAfterAnotherAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, delay := ops.WithLeaderWait(t.Context(), 5*time.Second), newBackoff()
		for _, code := range []wire.Code{wire.CodeNoLeader, wire.CodeOverloaded, wire.CodeNotLeader} {
			for began := time.Now(); time.Since(began) < 4*time.Second; {
				testenv.Must(t, delay.wait(ctx, &wire.Error{Code: code}))
			}
		}
		time.Sleep(time.Second)
		if delay.wait(ctx, &wire.Error{Code: wire.CodeUnreachable}) == nil {
			t.Error("the wait goes on after the limit")
		}
	})
}
