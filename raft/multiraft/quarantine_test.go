package multiraft

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

var (
	errBroken  = &fs.PathError{Op: "read", Path: "ledger", Err: errors.New("broken")}
	errRefused = wire.NewVerdict("refused")
)

// applyFailures are ways in which Apply fails with errBroken.
var applyFailures = map[string]func([]Command) error{
	"error": func([]Command) error { return fmt.Errorf("account 7: %w", errBroken) },
	"panic": func([]Command) error { panic(errBroken) },
	"error that wraps a refusal": func([]Command) error {
		return &wire.Error{Code: wire.CodeNotApplied, Cause: errors.Join(errRefused, errBroken)}
	},
	"panic that wraps a refusal": func([]Command) error {
		panic(&wire.Error{Code: wire.CodeNotApplied, Cause: errors.Join(errRefused, errBroken)})
	},
}

type proposeFunc func(*Engine, context.Context, wire.GroupID, []byte) (Result, error)

var waysToPropose = map[string]proposeFunc{
	"Propose":       (*Engine).Propose,
	"ProposeQueued": (*Engine).ProposeQueued,
	"Submit": func(e *Engine, ctx context.Context, id wire.GroupID, data []byte) (Result, error) {
		return e.Submit(ctx, id, data)()
	},
}

// failEverywhere makes apply decide about the next batch of group 1 at each member.
func (c *tagCluster) failEverywhere(apply func([]Command) error) {
	synctest.Sleep(time.Second) // the followers apply what is committed
	for _, id := range c.members {
		c.nodes[id].machines[1].onApply = apply
	}
}

// wantBrokenInText checks that err names errBroken, and in no way passes for a refusal.
func wantBrokenInText(t *testing.T, err error) {
	t.Helper()
	wantCode(t, err, wire.CodeUnknownOutcome)
	if !strings.Contains(err.Error(), errBroken.Error()) {
		t.Errorf("the message lacks the cause: %v", err)
	}
	refusals := []error{errRefused, &wire.Error{Code: wire.CodeNotApplied}, &wire.Error{Code: wire.CodeQuarantined}}
	for _, refusal := range refusals {
		if errors.Is(err, refusal) {
			t.Errorf("the error matches %q: %v", refusal, err)
		}
	}
}

func wantBrokenInChain(t *testing.T, err error) {
	t.Helper()
	wantBrokenInText(t, err)
	found, _ := errors.AsType[*fs.PathError](err)
	if found != errBroken || !errors.Is(err, errBroken) {
		t.Errorf("the error does not wrap the cause: %v", err)
	}
}

func TestProposerLearnsWhyApplyFailed(t *testing.T) {
	for failure, apply := range applyFailures {
		for way, propose := range waysToPropose {
			for _, place := range []string{"leader", "follower", "no replica"} {
				t.Run(failure+"/"+way+"/"+place, func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						c := withTags(newCluster(t, 3, 1))
						leader, outsider := startWithOutsider(c)
						follower, _ := c.followers(leader)
						origin := map[string]*node{"leader": leader, "follower": follower, "no replica": outsider}[place]
						c.failEverywhere(apply)

						_, err := propose(origin.engine, timeoutCtx(time.Minute), 1, []byte("x"))
						if origin == outsider {
							wantBrokenInText(t, err)
						} else {
							wantBrokenInChain(t, err)
						}
					})
				})
			}
		}
	}
}

func TestProposerLearnsWhyApplyFailedThoughTheReplyIsLost(t *testing.T) {
	for _, hasReplica := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			c := withTags(newCluster(t, 3, 1))
			leader, outsider := startWithOutsider(c)
			c.failEverywhere(applyFailures["error"])
			c.intercept(loseReply)
			if hasReplica {
				follower, _ := c.followers(leader)
				_, err := follower.engine.Propose(timeoutCtx(time.Minute), 1, []byte("x"))
				wantBrokenInChain(t, err)
			} else {
				_, err := outsider.engine.Propose(timeoutCtx(time.Minute), 1, []byte("x"))
				wantBrokenInText(t, err)
			}
		})
	}
}

// A node without a replica has only the leader's reply to report.
func TestLeaderSaysWhyApplyFailed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withTags(newCluster(t, 3, 1))
		_, outsider := startWithOutsider(c)
		c.failEverywhere(applyFailures["panic"])
		_, err := outsider.engine.Propose(timeoutCtx(time.Minute), 1, []byte("x"))
		wantBrokenInText(t, err)
		if strings.Contains(err.Error(), "goroutine") {
			t.Errorf("the reply has a stack: %v", err)
		}
	})
}

// A member that is out of service still hands out the results that it had before.
func TestQuarantinedMemberAnswersFromItsKeptResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withTags(newCluster(t, 3, 1))
		_, outsider := startWithOutsider(c)
		c.intercept(func(request []byte, pass func() ([]byte, error)) ([]byte, error) {
			reply, err := loseReply(request, pass)
			time.Sleep(time.Second) // until all members have applied it
			for _, id := range c.members {
				c.nodes[id].engine.Quarantine(1, errBroken)
			}
			return reply, err
		})
		if result := mustPropose(t, outsider.engine, 1, "once"); string(result.Value) != "2:once" {
			t.Errorf("the result is %q", result.Value)
		}
	})
}
