package diskkinds_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"flotilla"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/multiraft/machinetest"
)

const (
	// stateFile lies in a subdirectory, so that the tests cover those too.
	stateFile = "data/state"
	// endMark ends a snapshot, and occurs in no command.
	endMark = "."
	// garbage is the content of a file that no machine can open.
	garbage = "garbage"
)

// monitor opens machines, and fails the test if a node breaks the contract of DiskMachine.
type monitor struct {
	t testing.TB

	mu sync.Mutex
	// open has the machines that have not been released, and opens counts the calls of Open, both
	// by directory.
	open  map[string]*journal
	opens map[string]int
	// faults has the error that the next Apply in a directory returns.
	faults map[string]error
	// corrupt is what Open returns for a file that it cannot read.
	corrupt error
}

func newMonitor(t testing.TB) *monitor {
	w := &monitor{
		t:       t,
		open:    map[string]*journal{},
		opens:   map[string]int{},
		faults:  map[string]error{},
		corrupt: flotilla.ErrDamaged,
	}
	t.Cleanup(func() {
		for dir := range w.open {
			t.Errorf("the machine in %s was never released", dir)
		}
	})
	return w
}

func (w *monitor) Open(_ flotilla.GroupID, dir string) (flotilla.DiskMachine, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.open[dir] != nil {
		w.t.Errorf("%s is opened before its last machine was released", dir)
	}
	w.opens[dir]++

	m := &journal{monitor: w, dir: dir}
	if err := os.Mkdir(filepath.Dir(m.path()), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	content, err := os.ReadFile(m.path())
	if errors.Is(err, fs.ErrNotExist) {
		err = m.store(0, nil) // like bbolt, it makes its file at once
	} else if err == nil {
		index, state, _ := bytes.Cut(content, []byte("\n"))
		applied, malformed := strconv.ParseUint(string(index), 10, 64)
		if malformed != nil {
			return nil, w.corrupt
		}
		m.applied, m.state = flotilla.Index(applied), state
	}
	if err != nil {
		return nil, err
	}
	w.open[dir] = m
	return m, nil
}

func (w *monitor) failNextApply(dir string, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.faults[dir] = err
}

func (w *monitor) takeFault(dir string) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	defer delete(w.faults, dir)
	return w.faults[dir]
}

func (w *monitor) opensOf(dir string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.opens[dir]
}

func (w *monitor) machineIn(dir string) *journal {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.open[dir]
}

// journal is a DiskMachine whose state is all its commands. Its file has the applied index in the
// first line, and then the state. A query answers with the length of the state.
type journal struct {
	monitor *monitor
	dir     string
	applied flotilla.Index
	state   []byte

	isReleased atomic.Bool
	frozen     atomic.Int64
	// holdWrite, if set, delays WriteTo until it is closed.
	holdWrite atomic.Pointer[chan struct{}]
}

func (m *journal) path() string { return filepath.Join(m.dir, stateFile) }

func (m *journal) called(method string) {
	if m.isReleased.Load() {
		m.monitor.t.Errorf("%s is called in %s after Release", method, m.dir)
	}
}

func (m *journal) store(at flotilla.Index, state []byte) error {
	if err := fileutil.WriteAtomic(m.path(), fmt.Appendf(nil, "%d\n%s", at, state)); err != nil {
		return err
	}
	m.applied, m.state = at, state
	return nil
}

func (m *journal) Applied() flotilla.Index { return m.applied }

func (m *journal) Apply(batch []flotilla.Command) ([][]byte, error) {
	m.called("Apply")
	if err := m.monitor.takeFault(m.dir); err != nil {
		return nil, err
	}
	state := m.state
	for _, c := range batch {
		state = append(state, c.Data...)
	}
	return nil, m.store(batch[len(batch)-1].Index, state)
}

func (m *journal) Query([]byte) ([]byte, error) {
	m.called("Query")
	return fmt.Append(nil, len(m.state)), nil
}

func (m *journal) Freeze() (flotilla.Frozen, error) {
	m.called("Freeze")
	m.frozen.Add(1)
	return frozenJournal{m, m.state}, nil
}

type frozenJournal struct {
	machine *journal
	state   []byte
}

func (f frozenJournal) WriteTo(w io.Writer) (int64, error) {
	if hold := f.machine.holdWrite.Load(); hold != nil {
		<-*hold
	}
	n, err := fmt.Fprintf(w, "%s%s", f.state, endMark)
	return int64(n), err
}

func (f frozenJournal) Close() error {
	f.machine.frozen.Add(-1)
	return nil
}

func (m *journal) Restore(at flotilla.Index, r io.Reader) error {
	m.called("Restore")
	snapshot, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	state, isWhole := bytes.CutSuffix(snapshot, []byte(endMark))
	if !isWhole {
		return io.ErrUnexpectedEOF
	}
	return m.store(at, state)
}

func (m *journal) Release() error {
	m.called("Release")
	m.isReleased.Store(true)
	w := m.monitor
	if m.frozen.Load() != 0 {
		w.t.Errorf("the machine in %s is released while it is frozen", m.dir)
	}
	if _, err := os.Stat(m.dir); err != nil {
		w.t.Errorf("the directory has gone before Release: %v", err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.open, m.dir)
	return nil
}

func (m *journal) Close() error {
	m.monitor.t.Errorf("Close is called in %s", m.dir)
	return nil
}

// These types add the optional interfaces to a journal. Each query answers with its method's name.
type (
	concurrent  struct{ flotilla.DiskMachine }
	withContext struct{ concurrent }
	comparer    struct {
		machine flotilla.DiskMachine
		calls   *atomic.Int64
	}
	progressor struct{ calls *atomic.Int64 }
)

func (concurrent) QueryConcurrent([]byte) ([]byte, error) { return []byte("QueryConcurrent"), nil }

func (withContext) QueryContext(context.Context, []byte) ([]byte, error) {
	return []byte("QueryContext"), nil
}

func (c comparer) FreezeToCompare() (flotilla.Frozen, string, error) {
	c.calls.Add(1)
	frozen, err := c.machine.Freeze()
	return frozen, "journal", err
}

func (p progressor) Progress() *atomic.Uint64 {
	p.calls.Add(1)
	return new(atomic.Uint64)
}

func TestMachinetestRunsADiskMachine(t *testing.T) {
	w := newMonitor(t)
	h := machinetest.InDirectory(w.Open)
	h.Command = func(rng *rand.Rand) []byte { return fmt.Append(nil, rng.IntN(100)) }
	machinetest.Run(t, h)

	reopened := 0
	for _, opens := range w.opens {
		reopened += opens - 1
	}
	if reopened == 0 {
		t.Error("no directory was opened again")
	}
}
