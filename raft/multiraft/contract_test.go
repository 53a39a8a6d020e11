package multiraft

import (
	"errors"
	"io"
	"testing"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// shortReader is a machine whose Restore reads so many bytes, and returns nil whatever happens.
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
		e := &Engine{cfg: Config{Snapshots: snaps}, life: t.Context()}
		if err := e.load(shortReader{bytes: c.reads}, 1, &s, func(int) error { return nil }); errors.As(err, new(*restoreError)) != c.broken {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// A machine has restored a snapshot, the log has not moved, and the snapshot is lost.
func TestLogMustAgreeWithTheRestoredTerm(t *testing.T) {
	log := newMemLog()
	log.create(1, wire.Membership{Voters: []wire.NodeID{1}})
	err := log.Commit([]wire.LogUpdate{{Group: 1, SetHardState: true, HardState: wire.HardState{Term: 2}, Entries: []wire.Entry{{Index: 1, Term: 1}}}})
	if err != nil {
		t.Fatal(err)
	}
	state, _ := log.State(1)
	e := &Engine{cfg: Config{Log: log, Snapshots: newMemSnaps()}, life: t.Context()}
	for note, refused := range map[RestoreNote]bool{{1, 1, false}: false, {1, 2, false}: true, {1, 1, true}: true} {
		if _, err := e.restore(&GroupConfig{ID: 1, Machine: &recorder{}, Applied: 1, Restored: note}, state); errors.Is(err, raft.ErrInconsistent) != refused {
			t.Errorf("%+v: %v", note, err)
		}
	}
}
