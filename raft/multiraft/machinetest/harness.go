package machinetest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// Harness tells Run how to create the state machines under test, and how to generate their input.
//
// Run calls each check in turn. A check creates machines with New, applies random commands to them,
// and compares their results and their states. The state of a machine is the bytes of its snapshot:
// Freeze captures a "frozen" state, and its WriteTo writes the bytes. The checks call a machine as
// the engine (multiraft.Engine) does on a real node.
type Harness struct {
	// New returns a new, empty machine. All machines that it returns must start in the same state.
	// It registers any cleanup with t. A machine on disk should have its files in t.TempDir, where
	// Run can see whether it syncs them.
	New func(t testing.TB) multiraft.Snapshotter
	// Command returns a random command. The checks cover only the code that the commands reach. So
	// the commands should add, replace and delete data, and some should be repetitions or be
	// refused by the machine.
	Command func(rng *rand.Rand) []byte
	// Query returns a random request for the machine's Query method. Leave it nil if the machine
	// has no queries.
	Query func(rng *rand.Rand) []byte

	// Reopen closes m's files and opens them again. It returns the new machine and its applied
	// index; m is not used afterwards. Leave it nil for a machine in memory.
	Reopen func(t testing.TB, m multiraft.Snapshotter) (multiraft.Snapshotter, wire.Index)
	// Crash is like Reopen, but opens what a crash at this moment would leave on disk. m stays in
	// use. Leave it nil for a machine in memory. A machine with StateSize needs both.
	Crash func(t testing.TB, m multiraft.Snapshotter) (multiraft.Snapshotter, wire.Index)

	// inDirectory says that InDirectory has made the Harness. The node measures such a machine, and
	// treats it as one with StateSize.
	inDirectory bool
}

// Run checks that the machines of h obey the contracts of multiraft.StateMachine and
// multiraft.Snapshotter. Each check is a subtest.
func Run(t *testing.T, h Harness) {
	for i, c := range checks() {
		t.Run(c.name, func(t *testing.T) {
			if c.onDisk && (h.Reopen == nil || h.Crash == nil) {
				t.Skip("its state is not on disk")
			}
			c.run(h.checkRun(t, i))
		})
	}
}

// check is the test of one requirement of those contracts. If onDisk is set, it applies only to
// machines that keep their state on disk.
type check struct {
	name   string
	run    func(*checkRun)
	onDisk bool
}

func checks() []check {
	return []check{
		{name: "same log, same state", run: checkSameLog},
		{name: "queries change nothing", run: checkQueries},
		{name: "frozen state stays", run: checkFrozenStays},
		{name: "restored goes on alike", run: checkRestoredContinues},
		{name: "correct replicas compare equal", run: checkComparable},
		{name: "restore is all or nothing", run: checkRestoreIsAtomic},
		{name: "damage does not panic", run: checkDamagedState},
		{name: "any reader", run: checkAnyReader},
		{name: "errors of the writer", run: checkWriteErrors},
		{name: "reopened where it was", run: checkReopen, onDisk: true},
		{name: "crash leaves a state that was", run: checkCrashes, onDisk: true},
		{name: "commands share an index", run: checkSharedIndex},
		{name: "restored after entries without commands", run: checkRestoreAtLaterIndex},
		{name: "does without copies", run: checkStateSize},
		{name: "syncs its files", run: checkSyncs, onDisk: true},
	}
}

// checkRun is one run of a check. It generates commands at rising indexes, and ends at the first
// violation.
type checkRun struct {
	testing.TB
	*Harness
	rng *rand.Rand
	// lastIndex is the log index of the latest command that nextCommands has generated.
	lastIndex wire.Index
}

// checkRun returns a run for the check with the given number. The number seeds the random commands.
func (h *Harness) checkRun(t testing.TB, number int) *checkRun {
	return &checkRun{TB: t, Harness: h, rng: rand.New(rand.NewPCG(uint64(number+1), 1))}
}

// must ends the check if err is not nil.
func (t *checkRun) must(err error, format string, args ...any) {
	t.Helper()
	if err != nil {
		t.Fatalf("%s: %v", fmt.Sprintf(format, args...), err)
	}
}

// newMachine returns a new machine that has applied cmds.
func (t *checkRun) newMachine(cmds []multiraft.Command) multiraft.Snapshotter {
	m := t.New(t.TB)
	if d, durable := m.(interface{ Applied() wire.Index }); durable {
		if at := d.Applied(); at != 0 {
			t.Fatalf("a new machine has applied %d", at)
		}
	}
	t.apply(m, cmds)
	return m
}

// newRestored returns a new machine that has restored state as a snapshot at t.lastIndex.
func (t *checkRun) newRestored(state []byte) multiraft.Snapshotter {
	m := t.newMachine(nil)
	t.must(m.Restore(t.lastIndex, bytes.NewReader(state)), "restore %d bytes", len(state))
	return m
}

// apply applies cmds to m in batches of defaultBatchSize, and returns the results. An error ends
// the check.
func (t *checkRun) apply(m multiraft.StateMachine, cmds []multiraft.Command) [][]byte {
	results, err := applyInBatches(m, cmds, defaultBatchSize)
	t.must(err, "in batches of %d", defaultBatchSize)
	return results
}

func (t *checkRun) freeze(m multiraft.Snapshotter) multiraft.Frozen {
	f, err := m.Freeze()
	t.must(err, "freeze")
	return f
}

// nextCommands generates the next n commands of the log. A log entry may hold several commands,
// which then share its index. The indexes have gaps, because a real log also has entries without a
// command. The term rises by one every 100 indexes.
func (t *checkRun) nextCommands(n int) []multiraft.Command {
	cmds := make([]multiraft.Command, n)
	for i := range cmds {
		// Half of the commands begin a new entry. One new entry in three skips an index.
		if i == 0 || t.rng.IntN(2) == 0 {
			t.lastIndex += 1 + wire.Index(t.rng.IntN(3)/2)
		}
		cmds[i] = multiraft.Command{
			Index: t.lastIndex,
			Term:  1 + wire.Term(t.lastIndex/100),
			Data:  t.command(),
		}
	}
	return cmds
}

// command returns a copy of a random command. An empty command is returned as an empty slice and
// never as nil, because that is what a machine gets on a real node.
func (t *checkRun) command() []byte { return append([]byte{}, t.Command(t.rng)...) }

// applyBatch calls Apply as the engine does, and so clears the slice of commands afterwards. It
// returns an error if the machine has changed a command's data, which on a real node is shared with
// the log.
func applyBatch(m multiraft.StateMachine, cmds []multiraft.Command) ([][]byte, error) {
	passed := slices.Clone(cmds)
	data := make([][]byte, len(cmds))
	for i, c := range cmds {
		data[i] = bytes.Clone(c.Data)
	}
	results, err := m.Apply(passed)
	clear(passed)
	for i, c := range cmds {
		if !bytes.Equal(c.Data, data[i]) {
			return nil, errors.New("the machine has changed a command's Data, which it shares with the log: copy it first")
		}
	}
	return results, err
}

// query sends a request to m. Like the engine, it uses QueryConcurrent if m has that method, and
// Query otherwise. It copies both the request and the answer.
func query(m multiraft.StateMachine, request []byte) ([]byte, error) {
	ask := m.Query
	if c, concurrent := m.(multiraft.ConcurrentQuerier); concurrent {
		ask = c.QueryConcurrent
	}
	answer, err := ask(bytes.Clone(request))
	return bytes.Clone(answer), err
}

// applyInBatches applies cmds in batches of maxCommands, and returns all results. A batch is made
// longer where it would otherwise split the commands of one entry.
func applyInBatches(m multiraft.StateMachine, cmds []multiraft.Command, maxCommands int) ([][]byte, error) {
	var all [][]byte
	for len(cmds) > 0 {
		n := min(maxCommands, len(cmds))
		for n < len(cmds) && cmds[n].Index == cmds[n-1].Index {
			n++
		}

		results, err := applyBatch(m, cmds[:n])
		if err != nil {
			return nil, fmt.Errorf("apply %d commands from %d on: %w", n, cmds[0].Index, err)
		}
		if results == nil { // Apply may return nil, which means an empty result for each command
			results = make([][]byte, n)
		}
		if len(results) != n {
			return nil, fmt.Errorf("%d results of %d commands", len(results), n)
		}

		for _, r := range results {
			all = append(all, bytes.Clone(r))
		}
		cmds = cmds[n:]
	}
	return all, nil
}

// stateOf returns the bytes of m's present state.
func (t *checkRun) stateOf(m multiraft.Snapshotter) []byte {
	var b bytes.Buffer
	f := t.freeze(m)
	t.must(errors.Join(write(f, &b), f.Close()), "a frozen state")
	return b.Bytes()
}

// write writes f to w and checks the byte count that WriteTo returns.
func write(f multiraft.Frozen, w io.Writer) error {
	c := &counted{Writer: w}
	n, err := f.WriteTo(c)
	if err == nil && n != c.n {
		err = fmt.Errorf("it says that it has written %d bytes of %d", n, c.n)
	}
	if err != nil {
		return fmt.Errorf("write the state: %w", err)
	}
	return nil
}

// counted is a writer that counts the bytes written to it.
type counted struct {
	io.Writer
	n int64
}

// Write implements io.Writer.
func (c *counted) Write(b []byte) (int, error) {
	n, err := c.Writer.Write(b)
	c.n += int64(n)
	return n, err
}

// sameResults compares the results of two machines that have applied the same commands. It returns
// an error that describes the first difference, or nil.
func sameResults(want, got [][]byte) error {
	if len(want) != len(got) {
		return fmt.Errorf("%d results instead of %d", len(got), len(want))
	}
	for i := range want {
		if !bytes.Equal(want[i], got[i]) {
			return fmt.Errorf("result %d is %x instead of %x", i, got[i], want[i])
		}
	}
	return nil
}

// wantState ends the check unless m has the state want. format and args describe the situation, and
// begin the message of the failure.
func (t *checkRun) wantState(m multiraft.Snapshotter, want []byte, format string, args ...any) {
	t.Helper()
	got := t.stateOf(m)
	if bytes.Equal(want, got) {
		return
	}
	at := 0
	for at < min(len(want), len(got)) && want[at] == got[at] {
		at++
	}
	t.Fatalf("%s: the state has %d bytes instead of %d, and differs from byte %d on",
		fmt.Sprintf(format, args...), len(got), len(want), at)
}
