package machinetest

import (
	"slices"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// checkReopen checks that a machine that is closed and opened again has the same state and applied
// index, and continues from there. It also checks that right after a Restore.
func checkReopen(t *checkRun) {
	// reference gets the same commands as m, and is never reopened. t.next makes new commands, and
	// t.last is the index of the last one made so far. t.Reopen returns the reopened machine and
	// its applied index.
	m, reference := t.machine(nil), t.machine(nil)
	m, at := t.Reopen(t.TB, m)
	if at != 0 {
		t.Fatalf("an empty machine has applied %d", at)
	}

	for range 4 {
		cmds := t.next(historyCommands / 4)
		want := t.apply(reference, cmds)
		got := t.apply(m, cmds)
		state := t.stateOf(reference)
		m, at = t.Reopen(t.TB, m)
		if at != t.last {
			t.Fatalf("reopened at %d after everything up to %d was applied", at, t.last)
		}

		t.must(sameResults(want, got), "reopened at %d", at)
		t.wantState(m, state, "reopened at %d", at)
		// Restore the state into a new machine and reopen that. The next round goes on with it.
		other := t.restored(state)
		other, at = t.Reopen(t.TB, other)
		if at != t.last {
			t.Fatalf("reopened at %d after a state as of %d was restored", at, t.last)
		}
		t.wantState(other, state, "restored and reopened")
		m = other
	}
}

// checkCrashes checks that a crash leaves some earlier state together with that state's index, so
// that the log can be replayed from there. Nothing before a Freeze or a Restore may be lost.
func checkCrashes(t *checkRun) {
	m, reference := t.machine(nil), t.machine(nil)
	stateAt := map[wire.Index][]byte{0: t.stateOf(reference)} // what the state is after each batch
	var log []multiraft.Command
	for round := range 12 {
		cmds := t.next(25)
		log = append(log, cmds...)
		t.apply(m, cmds)
		t.apply(reference, cmds)
		stateAt[t.last] = t.stateOf(reference)
		// minIndex is the index that must survive the crash. Every other round makes the state
		// durable first.
		minIndex := wire.Index(0)
		switch round % 4 {
		case 1: // stateOf calls Freeze, so the state is durable from here on
			t.stateOf(m)
			minIndex = t.last
		case 3: // a Restore makes the state durable too
			m = t.restored(stateAt[t.last])
			minIndex = t.last
		}

		// found is a machine on what a crash would leave on the disk now. m itself goes on.
		found, at := t.Crash(t.TB, m)
		state, existed := stateAt[at]
		if !existed || at < minIndex {
			t.Fatalf("crashed at %d, durable up to %d: it says that it has applied %d", t.last, minIndex, at)
		}

		t.wantState(found, state, "crashed at %d, found at %d", t.last, at)
		lost := slices.DeleteFunc(slices.Clone(log), func(c multiraft.Command) bool {
			return c.Index <= at
		})
		t.apply(found, lost)
		t.wantState(found, stateAt[t.last], "crashed at %d, found at %d and brought up to date", t.last, at)
	}
}
