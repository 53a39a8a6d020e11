package machinetest

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing/iotest"
	"time"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// This file has the checks that apply to every state machine. Most give the same random commands to
// two machines, treat one of them differently, for example by restoring it from a snapshot, and
// require equal results and states. A state is compared as the bytes of a snapshot (t.stateOf).
// Such a snapshot is written from a frozen state, an unchanging view that Freeze returns.
//
// Each check gets a checkRun, t (harness.go), which generates one log of commands and embeds the
// user's Harness. A log entry may hold several commands, which share its index.

// checkSameLog checks that results and snapshot bytes do not depend on how a log is cut into
// batches.
func checkSameLog(t *checkRun) {
	cmds := t.nextCommands(historyCommands)
	one, other := t.newMachine(nil), t.newMachine(nil)
	want := t.apply(one, cmds)
	// Apply the same commands in batches of 7, which differs from the size that t.apply uses.
	got, err := applyInBatches(other, cmds, 7)
	t.must(cmp.Or(err, sameResults(want, got)), "the same log in other batches")
	state := t.stateOf(one)
	t.wantState(one, state, "written twice (a map has no order, also in gob: write its keys sorted)")
	t.wantState(other, state, "the same log in other batches")
}

// checkSharedIndex checks that every command of an entry takes effect. A machine that assumes one
// command per index keeps only the first or the last command of an entry. It makes that mistake on
// every replica, so comparing replicas would not reveal it.
func checkSharedIndex(t *checkRun) {
	// Make two logs with perEntry commands in each entry. They agree only in the command at
	// position kept of each entry, which is the first or the last. A machine that keeps only that
	// command reaches the same state from both logs.
	for _, kept := range []int{0, perEntry - 1} {
		one := t.nextCommands(probedEntries * perEntry)
		other := t.nextCommands(probedEntries * perEntry)
		for i := kept; i < len(one); i += perEntry {
			other[i].Data = one[i].Data
		}
		// A correct machine may also reach the same state, for example if each command overwrites
		// the whole state. So report a fault only if the states do differ when each command has an
		// entry of its own.
		if !t.distinguishes(one, other, perEntry) && t.distinguishes(one, other, 1) {
			t.Fatalf(
				"of %d commands with the same Index, only number %d has an effect. A node packs concurrent commands into one entry, "+
					"and never repeats one: do not skip a command because its Index was seen, and do not use Index as a key",
				perEntry,
				kept+1,
			)
		}
	}
}

// distinguishes reports whether two lists of commands ever lead to different states. It first
// overwrites the commands' indexes, so that each log entry holds commandsPerEntry commands. It
// compares the states after every perEntry commands.
func (t *checkRun) distinguishes(one, other []multiraft.Command, commandsPerEntry int) bool {
	a, b := t.newMachine(nil), t.newMachine(nil)
	for i := range one {
		one[i].Index, one[i].Term = wire.Index(2+i/commandsPerEntry), 1
		other[i].Index, other[i].Term = one[i].Index, 1
	}
	for i := 0; i < len(one); i += perEntry {
		t.apply(a, one[i:i+perEntry])
		t.apply(b, other[i:i+perEntry])
		if !bytes.Equal(t.stateOf(a), t.stateOf(b)) {
			return true
		}
	}
	return false
}

// checkRestoreAtLaterIndex checks a snapshot whose index is above that of its last command. That
// happens after an election, because a new leader appends an entry without commands. The machine
// must take the index from the argument of Restore, and not from the state.
func checkRestoreAtLaterIndex(t *checkRun) {
	m := t.newMachine(t.nextCommands(followUpCommands))
	// Add two entries without commands to the log. t.newRestored passes t.lastIndex to Restore.
	t.lastIndex += 2
	replica := t.newRestored(t.stateOf(m))
	// A machine on disk must report that index when it is opened again.
	if t.Reopen != nil {
		var at wire.Index
		replica, at = t.Reopen(t.TB, replica)
		if at != t.lastIndex {
			t.Fatalf("reopened at %d after Restore was called with %d: store that index, and none that is part of the snapshot",
				at, t.lastIndex)
		}
	}
	rest := t.nextCommands(followUpCommands)
	t.must(sameResults(t.apply(m, rest), t.apply(replica, rest)), "restored and gone on")
}

// checkComparable checks a machine that implements Comparable. The cluster compares the replicas of
// such a machine by hashing their frozen states, and discards a replica that differs. So correct
// replicas must give the same bytes and format, even if they have applied the log in other batches
// or were restored. Commands that are applied after the freeze must not change the bytes either.
func checkComparable(t *checkRun) {
	first := t.nextCommands(historyCommands)
	one := t.newMachine(first)
	if _, can := one.(multiraft.Comparable); !can {
		return
	}

	other := t.newMachine(nil)
	restored := t.newRestored(t.stateOf(one))
	rest := t.nextCommands(followUpCommands)
	t.apply(one, rest)
	t.apply(restored, rest)
	_, err := applyInBatches(other, slices.Concat(first, rest), 7)
	t.must(err, "the same log in other batches")
	later := t.nextCommands(followUpCommands)
	// sample freezes m, applies the commands in meanwhile, and then returns the format and the
	// bytes of the frozen state.
	sample := func(m multiraft.Snapshotter, meanwhile []multiraft.Command) string {
		frozen, format, err := m.(multiraft.Comparable).FreezeToCompare()
		t.must(err, "FreezeToCompare")
		t.apply(m, meanwhile)
		state := bytes.NewBufferString(format + "\n")
		t.must(errors.Join(write(frozen, state), frozen.Close()), "write the state of FreezeToCompare")
		return state.String()
	}
	want := sample(one, nil)
	if sample(one, later) != want {
		t.Fatalf("the state of FreezeToCompare changes with later commands, or from call to call")
	}

	if sample(other, nil) != want {
		t.Fatalf("FreezeToCompare gives another state after the same log in other batches")
	}
	if sample(restored, nil) != want {
		t.Fatalf("FreezeToCompare gives another state after Restore")
	}
}

// checkQueries checks that queries change nothing, and that equal states give equal answers.
func checkQueries(t *checkRun) {
	if t.Query == nil {
		return
	}
	m := t.newMachine(t.nextCommands(historyCommands))
	state := t.stateOf(m)
	replica := t.newRestored(state)
	for range followUpCommands {
		request := t.Query(t.rng)
		want, wantErr := query(m, request)
		got, gotErr := query(replica, request)
		if !bytes.Equal(want, got) || (wantErr == nil) != (gotErr == nil) {
			t.Fatalf("query %x: %x, %v; the restored machine: %x, %v", request, want, wantErr, got, gotErr)
		}
	}
	t.wantState(m, state, "after queries")
}

// checkFrozenStays checks that Apply neither changes a frozen state nor waits while another
// goroutine writes that state. With -race it also detects memory that the machine and the frozen
// state share unsafely.
func checkFrozenStays(t *checkRun) {
	m := t.newMachine(nil)
	for round := range 5 {
		t.apply(m, t.nextCommands(historyCommands/5))
		want := t.stateOf(m)
		unused := t.freeze(m) // a second frozen state at the same time, which nobody writes
		frozen := t.freeze(m)
		// Apply commands before the first byte of the frozen state is written.
		t.apply(m, t.nextCommands(followUpCommands))
		var got bytes.Buffer
		gate := &gate{Writer: &got, begun: make(chan struct{}), resume: make(chan struct{})}
		written := make(chan error, 1)
		go func() { written <- write(frozen, gate) }()
		select {
		case <-gate.begun:
			// The writer has reached the gate and waits there. Apply more commands in the middle of
			// the write.
		case err := <-written:
			t.Fatalf("nothing was written: %v", err)
		}

		err := errors.Join(applyMeanwhile(m, t, timeout), unused.Close())
		close(gate.resume)
		t.must(errors.Join(err, <-written, frozen.Close()), "round %d", round)
		if !bytes.Equal(got.Bytes(), want) {
			t.Fatalf("round %d: a frozen state has changed", round)
		}
	}
}

// applyMeanwhile applies some commands while a frozen state is being written. It fails if they take
// longer than timeout, which means that Apply waits for that write.
func applyMeanwhile(m multiraft.Snapshotter, t *checkRun, timeout time.Duration) error {
	applied := make(chan error, 1)
	cmds := t.nextCommands(followUpCommands)
	go func() {
		_, err := applyInBatches(m, cmds, defaultBatchSize)
		applied <- err
	}()
	select {
	case err := <-applied:
		return err
	case <-time.After(timeout):
		return errors.New("apply waits for a frozen state to be written: that lasts for minutes, in which the group stands still")
	}
}

// gate is a writer whose first Write closes begun, and then waits until resume is closed.
type gate struct {
	io.Writer
	begun, resume chan struct{}
	open          bool
}

// Write implements io.Writer.
func (g *gate) Write(b []byte) (int, error) {
	if !g.open {
		close(g.begun)
		<-g.resume
		g.open = true
	}
	return g.Writer.Write(b)
}

// checkRestoredContinues checks that Restore gives an empty or lagging machine exactly the state of
// the machine that made the snapshot. Both must also give the same results for later commands.
func checkRestoredContinues(t *checkRun) {
	first := t.nextCommands(historyCommands)
	m, behind := t.newMachine(first), t.newMachine(first)
	t.apply(m, t.nextCommands(historyCommands))
	state := t.stateOf(m)
	empty := t.newRestored(state)
	t.must(behind.Restore(t.lastIndex, bytes.NewReader(state)), "restore a machine that is behind")
	rest := t.nextCommands(followUpCommands)
	want := t.apply(m, rest)
	end := t.stateOf(m)
	for what, replica := range map[string]multiraft.Snapshotter{
		"one that was empty":  empty,
		"one that was behind": behind,
	} {
		t.wantState(replica, state, "restored, %s", what)
		t.must(sameResults(want, t.apply(replica, rest)), "restored, %s", what)
		t.wantState(replica, end, "restored and gone on, %s", what)
	}
}

// errStream is the read error of a damaged stream.
var errStream = errors.New("the stream cannot be trusted")

// The advice for a Restore that has accepted a bad stream.
const (
	markTheEnd = "io.EOF does not show that a state is complete. Have WriteTo end with a marker, or begin with " +
		"the number of records, and refuse a state that ends before that"
	readToTheEnd = "after the last record, read on until io.EOF and refuse anything else. " +
		"The decoders of json and gob stop after a value, so call Decode once more. " +
		"A node accepts a Restore that stops there, but only while the snapshot is sound: " +
		"if its end shows damage, the machine has changed already, and the replica goes out of service"
	returnTheError = "read on until io.EOF, also after the last record, and return any other error of the reader"
)

// checkRestoreIsAtomic checks that Restore fails and changes nothing if the state is truncated, has
// trailing bytes or ends in a read error.
func checkRestoreIsAtomic(t *checkRun) {
	first := t.nextCommands(followUpCommands)
	m, ahead := t.newMachine(first), t.newMachine(first)
	before := t.stateOf(m)
	t.apply(ahead, t.nextCommands(historyCommands))
	state := t.stateOf(ahead)
	// refused checks that Restore fails for the stream r, and leaves m as it was.
	refused := func(what, advice string, r io.Reader) {
		if err := m.Restore(t.lastIndex, r); err == nil {
			t.Fatalf("Restore took a state that %s: %s", what, advice)
		}
		t.wantState(m, before, "after a state that %s was refused", what)
	}
	// Truncate the state at many offsets. Removing only a final newline is not tried, because
	// json.Encoder adds one after a value that is complete without it.
	for _, n := range sampleOffsets(len(bytes.TrimSuffix(state, []byte("\n")))) {
		refused(fmt.Sprintf("is cut off at %d", n), markTheEnd, bytes.NewReader(state[:n]))
	}

	refused("goes on", readToTheEnd, bytes.NewReader(append(bytes.Clone(state), 0)))
	refused("goes on later", readToTheEnd, io.MultiReader(bytes.NewReader(state), bytes.NewReader([]byte{0xff})))
	refused("ends in an error half way", returnTheError, io.MultiReader(
		bytes.NewReader(state[:len(state)/2]), iotest.ErrReader(errStream),
	))
	refused("ends in an error", returnTheError, io.MultiReader(bytes.NewReader(state), iotest.ErrReader(errStream)))
	t.must(m.Restore(t.lastIndex, bytes.NewReader(state)), "the whole state, after all")
	t.wantState(m, state, "the whole state, after all")
}

// sampleOffsets returns at most damageOffsets offsets that are spread evenly over n bytes.
func sampleOffsets(n int) []int {
	var at []int
	for i := 0; i < n; i += 1 + (n-1)/damageOffsets {
		at = append(at, i)
	}
	return at
}

// checkDamagedState checks that a flipped bit causes no panic, and that a refused state changes
// nothing. The machine need not detect the damage, because the snapshot store does.
func checkDamagedState(t *checkRun) {
	m := t.newMachine(t.nextCommands(historyCommands))
	state := t.stateOf(m)
	victim := t.newMachine(nil)
	before := t.stateOf(victim)
	for i, at := range sampleOffsets(len(state)) {
		damaged := bytes.Clone(state)
		damaged[at] ^= 1 << (i % 8)
		err := victim.Restore(t.lastIndex, bytes.NewReader(damaged))
		if err == nil { // the damage was accepted, so start again with an empty machine
			victim = t.newMachine(nil)
			continue
		}
		t.wantState(victim, before, "after a state with a flipped bit in byte %d was refused", at)
	}
}

// checkAnyReader checks that Restore does not depend on how the reader splits the bytes.
func checkAnyReader(t *checkRun) {
	m := t.newMachine(t.nextCommands(historyCommands))
	state := t.stateOf(m)
	for name, r := range map[string]io.Reader{
		"byte by byte":                  iotest.OneByteReader(bytes.NewReader(state)),
		"in halves":                     iotest.HalfReader(bytes.NewReader(state)),
		"with the end at the last byte": iotest.DataErrReader(bytes.NewReader(state)),
	} {
		replica := t.newMachine(nil)
		t.must(replica.Restore(t.lastIndex, r), "read %s", name)
		t.wantState(replica, state, "read %s", name)
	}
}

// checkWriteErrors checks that WriteTo returns the writer's error and leaves the machine unharmed.
func checkWriteErrors(t *checkRun) {
	m := t.newMachine(t.nextCommands(historyCommands))
	state := t.stateOf(m)
	for _, capacity := range []int{0, 1, len(state) / 2, len(state) - 1} {
		f := t.freeze(m)
		if err := write(f, &limitedWriter{capacity: capacity}); !errors.Is(err, errFull) {
			t.Fatalf("there is space for %d bytes of %d, and WriteTo returns: %v", capacity, len(state), err)
		}
		t.must(f.Close(), "close a frozen state that was not written")
	}
	t.wantState(m, state, "after writes that failed")
}

var errFull = errors.New("no space")

// limitedWriter is a writer that fails when its capacity is used up.
type limitedWriter struct{ capacity int }

// Write implements io.Writer.
func (c *limitedWriter) Write(b []byte) (int, error) {
	n := min(len(b), c.capacity)
	c.capacity -= n
	if n < len(b) {
		return n, errFull
	}
	return n, nil
}
