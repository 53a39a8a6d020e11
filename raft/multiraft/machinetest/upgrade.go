package machinetest

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"flotilla/raft/multiraft"
)

// RunUpgrade checks that two versions of a program can run side by side, by replaying one log
// through the machines of both. old and next are their harnesses, and oldVet and nextVet their
// Config.Vet. oldVet is nil if the old program has none.
//
// A command counts as new if nextVet returns an error for it, as flotilla.NeedsVersion is one.
// next.Command must make some of those. The checks are:
//   - Until the first new command, both machines give the same results and answers, and each reads
//     the snapshots of the other. That finds a new command which nextVet does not mark.
//   - oldVet refuses every new command. It is the only guard for a command that meets no upgraded
//     node, so the old program should have one if its clients send it commands as bytes.
//   - What the first new command has changed is part of the state, and survives a snapshot.
func RunUpgrade(t *testing.T, old, next Harness, oldVet, nextVet func(command []byte) error) {
	u := upgrade{old: old, next: next, oldVet: oldVet, nextVet: nextVet}
	for _, c := range upgradeChecks {
		t.Run(c.name, func(t *testing.T) { c.run(u, t) })
	}
}

// upgrade holds the arguments of RunUpgrade.
type upgrade struct {
	old, next       Harness
	oldVet, nextVet func([]byte) error
}

var upgradeChecks = []struct {
	name string
	run  func(upgrade, testing.TB)
}{
	{"same log in both programs", upgrade.checkSameLog},
	{"old program refuses new commands", upgrade.checkOldVet},
	{"switch is part of the state", upgrade.checkSwitchIsStored},
}

const (
	// upgradeRounds is how often a check repeats its steps, and upgradeCommands how many commands
	// it applies in one step.
	upgradeRounds   = 10
	upgradeCommands = 50
	// newCommandTries bounds the search for a new command among the random ones.
	newCommandTries = 10_000
)

// runs returns a run for each program. Their commands are those that a log may have before the
// upgrade is finalized: all of the old program, and the unmarked ones of the next.
func (u upgrade) runs(t testing.TB) (old, next *checkRun) {
	oldHarness, nextHarness := u.old, u.next
	nextHarness.Command = func(rng *rand.Rand) []byte {
		if command := u.next.Command(rng); rng.IntN(2) == 0 && u.nextVet(command) == nil {
			return command
		}
		return u.old.Command(rng)
	}
	return oldHarness.checkRun(t, 0), nextHarness.checkRun(t, 0)
}

// newCommand returns a random command that the next program's Vet marks.
func (u upgrade) newCommand(t *checkRun) []byte {
	for range newCommandTries {
		if command := u.next.Command(t.rng); u.nextVet(command) != nil {
			return bytes.Clone(command)
		}
	}
	t.Fatalf("the next program's Vet marks none of %d commands", newCommandTries)
	return nil
}

func (u upgrade) checkSameLog(t testing.TB) {
	const advice = "before the first command that Vet marks"
	old, next := u.runs(t)
	oldMachine, nextMachine := old.newMachine(nil), next.newMachine(nil)
	for range upgradeRounds {
		log := next.nextCommands(upgradeCommands)
		old.lastIndex = next.lastIndex
		want, err := applyInBatches(oldMachine, log, defaultBatchSize)
		old.must(err, "the old machine fails %s", advice)
		next.must(sameResults(want, next.apply(nextMachine, log)), "the next machine differs %s", advice)
		if old.Query != nil {
			request := old.Query(old.rng)
			wantAnswer, wantErr := query(oldMachine, request)
			answer, err := query(nextMachine, request)
			if !bytes.Equal(answer, wantAnswer) || (err == nil) != (wantErr == nil) {
				t.Fatalf("%s, the query %q gets %q, %v instead of %q, %v",
					advice, request, answer, err, wantAnswer, wantErr)
			}
		}

		// Each program takes over the snapshot of the other, as after a rollback or an upgrade.
		oldState, nextState := old.stateOf(oldMachine), next.stateOf(nextMachine)
		rolledBack := old.newMachine(nil)
		err = rolledBack.Restore(old.lastIndex, bytes.NewReader(nextState))
		old.must(err, "the old machine cannot read a snapshot from %s", advice)
		old.wantState(rolledBack, oldState, "the old machine, from a snapshot of the next")
		upgraded := next.newRestored(oldState)
		next.wantState(upgraded, nextState, "the next machine, from a snapshot of the old")
		oldMachine, nextMachine = rolledBack, upgraded
	}
}

func (u upgrade) checkOldVet(t testing.TB) {
	if u.oldVet == nil {
		t.Skip("the old program has no Vet")
	}
	_, next := u.runs(t)
	for range upgradeCommands {
		if command := u.newCommand(next); u.oldVet(command) == nil {
			t.Fatalf("the old program's Vet accepts the new command %q", command)
		}
	}
}

func (u upgrade) checkSwitchIsStored(t testing.TB) {
	_, next := u.runs(t)
	for range upgradeRounds {
		log := next.nextCommands(upgradeCommands)
		log[len(log)-1].Data = u.newCommand(next)
		m := next.newMachine(log)
		copies := []multiraft.Snapshotter{next.newRestored(next.stateOf(m))}
		if next.Reopen != nil {
			reopened := next.newMachine(log)
			next.stateOf(reopened) // Freeze makes the state durable
			reopened, _ = next.Reopen(t, reopened)
			copies = append(copies, reopened)
		}

		// Only old commands follow, so a copy that has forgotten the switch is not reminded of it.
		later := next.nextCommands(upgradeCommands)
		want := next.apply(m, later)
		for _, c := range copies {
			const situation = "restored or reopened after the first new command"
			next.must(sameResults(want, next.apply(c, later)), situation)
			next.wantState(c, next.stateOf(m), situation)
		}
	}
}
