package machinetest

import (
	"bytes"
	"reflect"
	"slices"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// checkReopen checks that a state machine on disk has the same state and applied index after it is
// closed and opened again, and that it continues correctly from there. It checks this both after
// applying commands and right after a Restore.
//
// The checks in this file compare the machine m with a second machine, reference, which gets the
// same commands and is never reopened. t.Reopen and t.Crash come from the user's Harness. Each
// returns the machine that is found on the disk, and its applied index.
func checkReopen(t *checkRun) {
	m, reference := t.newMachine(nil), t.newMachine(nil)
	m, at := t.Reopen(t.TB, m)
	if at != 0 {
		t.Fatalf("an empty machine has applied %d", at)
	}

	for range 4 {
		cmds := t.nextCommands(historyCommands / 4)
		want := t.apply(reference, cmds)
		got := t.apply(m, cmds)
		state := t.stateOf(reference)
		m, at = t.Reopen(t.TB, m)
		if at != t.lastIndex {
			t.Fatalf("reopened at %d after everything up to %d was applied", at, t.lastIndex)
		}

		t.must(sameResults(want, got), "reopened at %d", at)
		t.wantState(m, state, "reopened at %d", at)
		// Restore the state into a new machine and reopen that machine. It replaces m in the
		// next round.
		other := t.newRestored(state)
		other, at = t.Reopen(t.TB, other)
		if at != t.lastIndex {
			t.Fatalf("reopened at %d after a state as of %d was restored", at, t.lastIndex)
		}
		t.wantState(other, state, "restored and reopened")
		m = other
	}
}

// checkCrashes checks that a crash leaves a state that the machine once had, together with that
// state's index, so that the log can be replayed from there. Freeze, which begins a snapshot, and
// Restore must make the state durable, so nothing from before those calls may be lost.
func checkCrashes(t *checkRun) {
	m, reference := t.newMachine(nil), t.newMachine(nil)
	// the state after each batch, by index
	stateAt := map[wire.Index][]byte{0: t.stateOf(reference)}
	var log []multiraft.Command
	for round := range 12 {
		cmds := t.nextCommands(25)
		log = append(log, cmds...)
		t.apply(m, cmds)
		t.apply(reference, cmds)
		stateAt[t.lastIndex] = t.stateOf(reference)
		// minIndex is the index that must survive the crash. Every other round makes the state
		// durable first.
		minIndex := wire.Index(0)
		switch round % 4 {
		case 1: // stateOf calls Freeze, so the state is durable from here on
			t.stateOf(m)
			minIndex = t.lastIndex
		case 3: // a Restore makes the state durable too
			m = t.newRestored(stateAt[t.lastIndex])
			minIndex = t.lastIndex
		}

		// t.Crash opens what a crash at this moment would leave on the disk, as the machine found.
		// m is not affected, and is used again in the next round.
		found, at := t.Crash(t.TB, m)
		state, existed := stateAt[at]
		if !existed || at < minIndex {
			t.Fatalf("crashed at %d, durable up to %d: it says that it has applied %d", t.lastIndex, minIndex, at)
		}

		t.wantState(found, state, "crashed at %d, found at %d", t.lastIndex, at)
		lost := slices.DeleteFunc(slices.Clone(log), func(c multiraft.Command) bool {
			return c.Index <= at
		})
		t.apply(found, lost)
		t.wantState(found, stateAt[t.lastIndex], "crashed at %d, found at %d and brought up to date", t.lastIndex, at)
	}
}

// sized is a machine with the optional method StateSize of flotilla.Durable.
type sized interface{ StateSize() int64 }

// checkStateSize checks a machine that has StateSize. The engine discards the log of such a machine
// without a copy of its state. So Freeze alone must make the state durable, without WriteTo or
// Close, and closing its result must leave the state alone.
func checkStateSize(t *checkRun) {
	m, reference := t.newMachine(nil), t.newMachine(nil)
	if _, named := reflect.TypeOf(m).MethodByName("StateSize"); !named && !t.inDirectory {
		return
	}
	_, isSized := m.(sized)
	_, durable := m.(interface{ Applied() wire.Index })
	if !t.inDirectory && (!isSized || !durable) {
		t.Fatalf("StateSize has no effect unless it is StateSize() int64, and the machine has Applied too")
	}
	if t.Reopen == nil || t.Crash == nil {
		t.Fatalf("a machine with StateSize has the only copy of its state: set Harness.Reopen and Harness.Crash")
	}

	empty := t.stateOf(reference)
	for range 4 {
		cmds := t.nextCommands(historyCommands / 4)
		t.apply(m, cmds)
		t.apply(reference, cmds)
		state := t.stateOf(reference)
		wantSize := func(m multiraft.Snapshotter, when string) {
			if t.inDirectory {
				return
			}
			if size := m.(sized).StateSize(); size < 0 || (size == 0 && !bytes.Equal(state, empty)) {
				t.Fatalf("%s: StateSize is %d for a state whose snapshot has %d bytes", when, size, len(state))
			}
		}

		wantSize(m, "after Apply")
		wantSize(t.newRestored(state), "after Restore")
		wantDurable := func(found multiraft.Snapshotter, at wire.Index, when string) {
			if at != t.lastIndex {
				t.Fatalf("frozen at %d, and found at %d after %s: Freeze must make the state durable, "+
					"because WriteTo may never be called", t.lastIndex, at, when)
			}
			wantSize(found, "after "+when)
			t.wantState(found, state, "frozen without being written, and after %s", when)
		}

		// The view is closed before any check can fail, because it may keep m's files from closing.
		frozen := t.freeze(m)
		found, at := t.Crash(t.TB, m)
		t.must(frozen.Close(), "close a frozen state that was not written")
		wantDurable(found, at, "a crash before Frozen.Close")
		found, at = t.Crash(t.TB, m)
		wantDurable(found, at, "a crash after Frozen.Close")
		t.wantState(m, state, "after StateSize, and a frozen state that was not written")
	}
}
