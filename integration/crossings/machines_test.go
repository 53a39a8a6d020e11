//go:build integration

package crossings

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"flotilla"
)

// The embedder has three kinds of machines. The state of each is the list of its commands.
const (
	// diskKind keeps a file outside the data directory, and erases it in Close.
	diskKind = "on-disk"
	// memoryKind keeps nothing.
	memoryKind = "in-memory"
	// directoryKind is in Config.DiskKinds, so the node owns its directory.
	directoryKind = "in-directory"
)

var ownKinds = []string{diskKind, memoryKind, directoryKind}

// machineBook records what the embedder's machines have been told. It is safe for concurrent use.
type machineBook struct {
	mu sync.Mutex
	// applied has the most commands that each replica has applied. A restart may set its machine
	// back, but the node must still have them.
	applied map[replicaAt][]string
	// open has the machines of directoryKind that have not been released, by their directories.
	open map[string]*directoryMachine
	// breaches are the calls that the contract of a DiskMachine forbids.
	breaches []error
}

// replicaAt names a replica by its node's data directory, which unlike an id is of one cluster
// only. dir is empty for a machine of package salvage.
type replicaAt struct {
	dir   string
	group flotilla.GroupID
}

func newMachineBook() *machineBook {
	return &machineBook{applied: map[replicaAt][]string{}, open: map[string]*directoryMachine{}}
}

// addKinds lets a node run the embedder's groups.
func (b *machineBook) addKinds(c *flotilla.Config) {
	dir := c.Dir
	c.Kinds = map[string]flotilla.Kind{diskKind: {}, memoryKind: {}}
	c.DiskKinds = b.diskKinds(dir)
	c.OpenKind = func(kind string, id flotilla.GroupID) (flotilla.StateMachine, error) {
		if kind == memoryKind {
			return &memoryMachine{onApply: b.recorder(replicaAt{dir, id})}, nil
		}
		m, err := openDiskMachine(diskFile(dir, id))
		if err != nil {
			return nil, err
		}
		m.onApply = b.recorder(replicaAt{dir, id})
		return m, nil
	}
}

// diskKinds returns Config.DiskKinds for the node with this data directory.
func (b *machineBook) diskKinds(dataDir string) map[string]flotilla.DiskKind {
	open := func(id flotilla.GroupID, dir string) (flotilla.DiskMachine, error) {
		state, err := openDiskMachine(filepath.Join(dir, "files", "state"))
		if err != nil {
			return nil, err
		}
		m := &directoryMachine{book: b, replica: replicaAt{dataDir, id}, dir: dir, state: state}
		state.onApply = b.recorder(m.replica)

		b.mu.Lock()
		defer b.mu.Unlock()
		if b.open[dir] != nil {
			b.breaches = append(b.breaches, fmt.Errorf("%s is opened again before its machine is released", dir))
		}
		b.open[dir] = m
		return m, nil
	}
	return map[string]flotilla.DiskKind{directoryKind: {Open: open}}
}

// scratchMachine returns a machine for package salvage, or nil if the kind is not one of
// Config.Kinds.
func scratchMachine(scratch string, id flotilla.GroupID, kind string) flotilla.StateMachine {
	switch kind {
	case diskKind:
		return &diskMachine{path: diskFile(filepath.Join(scratch, "rebuilt"), id)}
	case memoryKind:
		return &memoryMachine{}
	}
	return nil
}

func (b *machineBook) recorder(r replicaAt) func(commands []string) {
	return func(commands []string) {
		b.mu.Lock()
		defer b.mu.Unlock()
		if len(commands) > len(b.applied[r]) {
			b.applied[r] = slices.Clone(commands)
		}
	}
}

// appliedAt returns what the node with this data directory has applied of each group.
func (b *machineBook) appliedAt(dir string) map[flotilla.GroupID][]string {
	b.mu.Lock()
	defer b.mu.Unlock()
	all := map[flotilla.GroupID][]string{}
	for r, commands := range b.applied {
		if r.dir == dir {
			all[r.group] = commands
		}
	}
	return all
}

// forget drops the record of those replicas in a data directory that are gone.
func (b *machineBook) forget(dir string, isGone func(flotilla.GroupID) bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.applied, func(r replicaAt, _ []string) bool { return r.dir == dir && isGone(r.group) })
}

// check returns the breaches so far, and an error for each open machine that must be released.
func (b *machineBook) check(mustBeReleased func(replicaAt) bool) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	all := slices.Clone(b.breaches)
	for dir, m := range b.open {
		if mustBeReleased(m.replica) {
			all = append(all, fmt.Errorf("the machine in %s is not released", dir))
		}
	}
	return errors.Join(all...)
}

// memoryMachine is a Snapshotter that keeps its state in memory.
type memoryMachine struct {
	commands []string
	// onApply, if set, gets the state after each change.
	onApply func([]string)
}

func (m *memoryMachine) Apply(batch []flotilla.Command) ([][]byte, error) {
	for _, c := range batch {
		m.commands = append(m.commands, string(c.Data))
	}
	m.report()
	return nil, nil
}

func (m *memoryMachine) Query([]byte) ([]byte, error) {
	return []byte(strings.Join(m.commands, " ")), nil
}

func (m *memoryMachine) Freeze() (flotilla.Frozen, error) {
	return frozenText(strings.Join(m.commands, " ")), nil
}

func (m *memoryMachine) Restore(_ flotilla.Index, state io.Reader) error {
	text, err := io.ReadAll(state)
	if err != nil {
		return err
	}
	m.commands = strings.Fields(string(text))
	m.report()
	return nil
}

func (m *memoryMachine) report() {
	if m.onApply != nil {
		m.onApply(m.commands)
	}
}

// directoryMachine is a diskMachine in a directory that the node owns. Release stores nothing, so
// each stop loses commands as a crash does.
type directoryMachine struct {
	book    *machineBook
	replica replicaAt
	dir     string
	state   *diskMachine
}

// enter records a breach if the machine is released, or if its directory is gone.
func (m *directoryMachine) enter(method string) {
	m.book.mu.Lock()
	defer m.book.mu.Unlock()
	if m.book.open[m.dir] != m {
		m.book.breaches = append(m.book.breaches, fmt.Errorf("%s is called after Release in %s", method, m.dir))
	} else if _, err := os.Stat(m.dir); err != nil {
		m.book.breaches = append(m.book.breaches, fmt.Errorf("%s is called without a directory: %w", method, err))
	}
}

func (m *directoryMachine) Applied() flotilla.Index {
	m.enter("Applied")
	return m.state.Applied()
}

func (m *directoryMachine) Apply(batch []flotilla.Command) ([][]byte, error) {
	m.enter("Apply")
	return m.state.Apply(batch)
}

func (m *directoryMachine) Query(request []byte) ([]byte, error) {
	m.enter("Query")
	return m.state.Query(request)
}

// Freeze pads the directory from the third command on. With smallestThreshold, the node then takes
// the state for a large one, and keeps no copy of it.
func (m *directoryMachine) Freeze() (flotilla.Frozen, error) {
	m.enter("Freeze")
	if len(m.state.Commands) >= 3 {
		if err := os.WriteFile(filepath.Join(m.dir, "padding"), make([]byte, smallestThreshold), 0o600); err != nil {
			return nil, err
		}
	}
	return m.state.Freeze()
}

func (m *directoryMachine) Restore(at flotilla.Index, state io.Reader) error {
	m.enter("Restore")
	return m.state.Restore(at, state)
}

func (m *directoryMachine) Release() error {
	m.enter("Release")
	m.book.mu.Lock()
	defer m.book.mu.Unlock()
	if m.book.open[m.dir] == m {
		delete(m.book.open, m.dir)
	}
	return nil
}
