package multiraft

import (
	"bufio"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// shortReader is a machine whose Restore reads the given number of bytes, and returns nil whatever
// happens.
type shortReader struct {
	Snapshotter
	bytes int
}

func (s shortReader) Restore(_ wire.Index, r io.Reader) error {
	_, _ = io.ReadFull(r, make([]byte, s.bytes))
	return nil
}

func TestRestoreMustHaveReadTheWholeState(t *testing.T) {
	for _, c := range []struct {
		reads       int
		bad, broken bool
	}{{100, false, false}, {10, false, true}, {100, true, true}} {
		snaps := newMemSnaps()
		s := wire.Snapshot{Index: 9, Term: 1}
		snaps.receive(1, memSnap{s: s, state: make([]byte, 100), bad: c.bad})
		e := &Engine{cfg: Config{Snapshots: snaps}, ctx: t.Context()}
		err := e.load(shortReader{bytes: c.reads}, 1, &s, func(int) error { return nil })
		if errors.As(err, new(*restoreError)) != c.broken {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// A machine has restored a snapshot, the log has not moved, and the snapshot is lost.
func TestLogMustAgreeWithTheRestoredTerm(t *testing.T) {
	log := newMemLog()
	log.create(1, wire.Membership{Voters: []wire.NodeID{1}})
	err := log.Commit([]wire.LogUpdate{{
		Group:        1,
		SetHardState: true,
		HardState:    wire.HardState{Term: 2},
		Entries:      []wire.Entry{{Index: 1, Term: 1}},
	}})
	must(t, err)
	state, _ := log.State(1)
	e := &Engine{cfg: Config{Log: log, Snapshots: newMemSnaps()}, ctx: t.Context()}
	for record, refused := range map[RestoreNote]bool{{1, 1, false}: false, {1, 2, false}: true, {1, 1, true}: true} {
		_, err := e.restore(&GroupConfig{ID: 1, Machine: &recordingMachine{}, Applied: 1, Restored: record}, state)
		if errors.Is(err, raft.ErrInconsistent) != refused {
			t.Errorf("%+v: %v", record, err)
		}
	}
}

// carelessMachine is a machine whose state is written by writeTo. If that is nil, Freeze returns
// nothing at all.
type carelessMachine struct {
	nopMachine
	writeTo func(io.Writer) (int64, error)
}

func (m *carelessMachine) Restore(wire.Index, io.Reader) error { return nil }
func (m *carelessMachine) WriteTo(w io.Writer) (int64, error)  { return m.writeTo(w) }
func (m *carelessMachine) Close() error                        { return nil }

func (m *carelessMachine) Freeze() (Frozen, error) {
	if m.writeTo == nil {
		return nil, nil
	}
	return m, nil
}

func TestSnapshotOfACarelessMachineIsRefused(t *testing.T) {
	unflushed := func(bytes int) func(io.Writer) (int64, error) {
		return func(w io.Writer) (int64, error) {
			buffer := bufio.NewWriter(w)
			for range bytes {
				_ = buffer.WriteByte('x')
			}
			return int64(bytes), nil
		}
	}
	for name, tc := range map[string]struct {
		writeTo func(io.Writer) (int64, error)
		want    string
	}{
		"no state":              {nil, "neither a state nor an error"},
		"nothing is flushed":    {unflushed(100), "must flush"},
		"the rest is unflushed": {unflushed(5000), "must flush"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := withSnapshots(newCluster(t, 1, 1), 1<<20)
				c.machines = func(wire.NodeID, wire.GroupID) StateMachine {
					return &carelessMachine{writeTo: tc.writeTo}
				}
				e := c.startSingle()
				mustPropose(t, e, 1, "x")
				_, err := e.MakeSnapshot(timeoutCtx(time.Minute), 1)
				s, _ := e.GroupStatus(1)
				if err == nil || s.Snapshot != 0 || !strings.Contains(allCauses(err), tc.want) {
					t.Errorf("a snapshot at %d: %s", s.Snapshot, allCauses(err))
				}
			})
		})
	}
}

func allCauses(err error) (text string) {
	for ; err != nil; err = errors.Unwrap(err) {
		text += err.Error() + "; "
	}
	return text
}

func TestWriteToMustReturnTheErrorOfAWrite(t *testing.T) {
	r, full := io.Pipe()
	r.CloseWithError(wire.ErrNoSpace)
	w := &snapshotWriter{to: full, g: &group{e: &Engine{ctx: t.Context()}}, call: new(machineCall)}
	n, _ := w.Write([]byte("state"))
	if err := w.finish(int64(n), nil); !errors.Is(err, wire.ErrNoSpace) {
		t.Errorf("a WriteTo that hides a failed write: %v", err)
	}
	if _, err := w.Write([]byte("late")); !errors.Is(err, errUsedAfterReturn) {
		t.Errorf("a write after WriteTo has returned: %v", err)
	}
}
