package rafttest

import (
	"errors"
	"strings"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft"
	"flotilla/raft/wire"
)

var must = testenv.Must

func TestDiskForgetsWhatIsNotSynced(t *testing.T) {
	d := NewDisk(initial)
	for token, u := range []wire.LogUpdate{entries(1, 1, 1), entries(2, 2), vote(3, 1)} {
		must(t, d.Write(1+raft.Token(token), u))
	}
	if _, last := d.Bounds(); last != 0 {
		t.Errorf("last index %d before any sync", last)
	}

	for range 2 {
		_, _, err := d.Sync()
		must(t, err)
	}
	if lost := d.Crash(); lost != 1 {
		t.Errorf("lost %d writes, want 1", lost)
	}

	hard, _ := d.Restore()
	if term, err := d.Term(2); err != nil || term != 2 || hard.Term != 2 || hard.Vote != 0 {
		t.Errorf("term of entry 2: %d, %v; hard state %v", term, err, hard)
	}
}

func TestDiskReadsAsItsPortSays(t *testing.T) {
	d := NewDisk(initial)
	must(t, d.Write(1, entries(1, 1, 1, 2, 2)))
	_, _, err := d.Sync()
	must(t, err)
	d.apply(wire.LogUpdate{CompactTo: 2})
	if first, last := d.Bounds(); first != 3 || last != 4 {
		t.Errorf("bounds %d, %d", first, last)
	}

	if term, err := d.Term(2); term != 1 || err != nil {
		t.Errorf("term at the border: %d, %v", term, err)
	}
	if _, err := d.Term(1); !errors.Is(err, wire.ErrCompacted) {
		t.Errorf("term below: %v", err)
	}
	if _, err := d.Entries(nil, 3, 6, 1<<20); !errors.Is(err, wire.ErrUnavailable) {
		t.Errorf("entries above: %v", err)
	}

	if got, err := d.Entries(nil, 3, 5, 1); len(got) != 1 || err != nil {
		t.Errorf("entries within a byte: %v, %v", got, err)
	}
	errNoRead := errors.New("unreadable sector")
	d.Break(errNoRead)
	if _, err := d.Entries(nil, 3, 5, 1); !errors.Is(err, errNoRead) {
		t.Errorf("broken disk: %v", err)
	}
}

// The rules of wire.LogUpdate, each broken once.
func TestDiskRefusesIllegalWrites(t *testing.T) {
	noHard := entries(3, 2)
	noHard.SetHardState = false
	hole := entries(3, 3, 3)
	hole.Entries[1].Index = 9
	for _, c := range []struct {
		name    string
		token   int
		u       wire.LogUpdate
		wantErr string
	}{
		{"token of the last write", 2, vote(2, 1), "token does not rise"},
		{"gap after what is queued", 3, entries(5, 3), "from 5 on do not fit"},
		{"hole between entries", 3, hole, "entry 9 stands where 4 should"},
		{"entries without a hard state", 3, noHard, "without a hard state"},
		{"term goes back", 3, vote(1, 0), "term goes back"},
		{"vote changes", 3, vote(2, 3), "vote in term 2 changes from 1 to 3"},
		{"commit beyond the log", 3, wire.LogUpdate{SetHardState: true, HardState: wire.HardState{Term: 2, Vote: 1, Commit: 9}}, "beyond the last index"},
		{"commit goes back", 3, wire.LogUpdate{SetHardState: true, HardState: wire.HardState{Term: 2, Vote: 1}}, "commit goes back"},
		{"what is committed is overwritten", 3, entries(1, 2), "overwrites what is committed"},
	} {
		d := NewDisk(initial)
		first := entries(1, 1, 1)
		first.HardState.Commit = 1
		second := vote(2, 1)
		second.HardState.Commit = 1
		must(t, errors.Join(d.Write(1, first), d.Write(2, second)))
		if err := d.Write(raft.Token(c.token), c.u); err == nil || !strings.Contains(err.Error(), c.wantErr) {
			t.Errorf("%s: %v, want %q", c.name, err, c.wantErr)
		}
	}
}

// The core must not touch entries that are on their way to the disk.
func TestDiskSeesEntriesChangeUnderWay(t *testing.T) {
	d := NewDisk(initial)
	u := entries(1, 1)
	must(t, d.Write(1, u))
	u.Entries[0].Term = 2
	if _, _, err := d.Sync(); err == nil {
		t.Error("a change under way went unseen")
	}
}
