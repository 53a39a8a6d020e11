package multiraft

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

// refusingMachine fails every query with err.
type refusingMachine struct {
	echoMachine
	err error
}

func (m *refusingMachine) Query([]byte) ([]byte, error) { return nil, m.err }

// textError is an error of another type than that of errors.New.
type textError string

func (e textError) Error() string { return string(e) }

func TestMachineErrorIsTheSameAtEveryNode(t *testing.T) {
	notFound := errors.New("not found")
	original := fmt.Errorf("key 7: %w", errors.Join(notFound, &fs.PathError{Op: "open", Err: syscall.ENOENT}))
	targets := []error{
		notFound, fs.ErrNotExist, syscall.ENOENT,
		fs.ErrExist, textError("not found"), errors.New("found"), &wire.Error{Code: wire.CodeInternal},
	}
	synctest.Test(t, func(t *testing.T) {
		c := withTags(newCluster(t, 2, 1))
		c.machines = func(wire.NodeID, wire.GroupID) StateMachine { return &refusingMachine{err: original} }
		c.startAll()
		leader := c.leader(1)
		if _, err := leader.engine.Query(timeoutCtx(time.Second), 1, nil); err != original {
			t.Errorf("the local error is %v", err)
		}
		for _, stale := range []bool{false, true} {
			_, err := c.other(leader).engine.ReadAt(timeoutCtx(time.Second), leader.id, 1, nil, stale)
			if err == nil || err.Error() != original.Error() || wire.CodeOf(err) != 0 {
				t.Fatalf("stale %v: the error is %v", stale, err)
			}
			for _, target := range targets {
				if got := errors.Is(err, target); got != errors.Is(original, target) {
					t.Errorf("stale %v: errors.Is says %v of the %T %q", stale, got, target, target)
				}
			}
		}
	})
}

// pickyError has an Is method that panics for one target only.
type pickyError struct{ textError }

func (pickyError) Is(target error) bool {
	if target == fs.ErrNotExist {
		panic("boom")
	}
	return false
}

func TestErrorThatPanicsFailsOnlyItsQuery(t *testing.T) {
	for name, failure := range map[string]error{
		"nil":         (*fs.PathError)(nil),
		"wrapped nil": fmt.Errorf("read: %w", (*fs.PathError)(nil)),
		"coded nil":   fmt.Errorf("read: %w", (*wire.Error)(nil)),
		"picky":       pickyError{},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := withTags(newCluster(t, 2, 1))
				c.machines = func(wire.NodeID, wire.GroupID) StateMachine { return &refusingMachine{err: failure} }
				c.startAll()
				leader := c.leader(1)
				_, err := c.other(leader).engine.QueryAt(timeoutCtx(time.Second), leader.id, 1, nil)
				wantCode(t, err, wire.CodeInternal)
				mustPropose(t, leader.engine, 1, "goes on")
			})
		})
	}
}

func TestErrorThatPanicsFailsOnlyItsReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 1, 2)
		e := c.startSingle()
		c.nodes[1].machines[1].onApply = func([]Command) error {
			return fmt.Errorf("write: %w", (*fs.PathError)(nil))
		}
		_, err := e.Propose(timeoutCtx(time.Second), 1, nil)
		wantCode(t, err, wire.CodeUnknownOutcome)
		mustPropose(t, e, 2, "goes on")
	})
}

// cancellingMachine ends the context of its query, and returns that context's error.
type cancellingMachine struct {
	echoMachine
	cancel func()
}

func (m *cancellingMachine) QueryConcurrent([]byte) ([]byte, error) {
	panic("QueryContext replaces it")
}

func (m *cancellingMachine) QueryContext(ctx context.Context, _ []byte) ([]byte, error) {
	m.cancel()
	return nil, fmt.Errorf("scan: %w", ctx.Err())
}

// unnoticedContext hides its end from those who wait, so that the machine's error comes first.
type unnoticedContext struct{ context.Context }

func (unnoticedContext) Done() <-chan struct{} { return nil }

func TestEndOfTheContextIsNoMachineError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		c := newCluster(t, 1, 1)
		c.machines = func(wire.NodeID, wire.GroupID) StateMachine { return &cancellingMachine{cancel: cancel} }
		c.startAll()
		leader := c.leader(1)
		synctest.Wait()
		_, err := leader.engine.Query(unnoticedContext{ctx}, 1, nil)
		wantCode(t, err, wire.CodeTimeout)
	})
}

func TestMachineErrorIsBounded(t *testing.T) {
	err := errors.New(strings.Repeat("x", maxErrorText))
	for range 2 * maxFingerprints {
		err = fmt.Errorf("again: %w", err)
	}
	got := readMachineError(appendMachineError(nil, err))
	if got == nil || len(got.text) != maxErrorText || !errors.Is(got, err) {
		t.Errorf("a long chain of errors became %.50v", got)
	}
}
