package versions

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strconv"
	"strings"

	"flotilla"
)

// DiskCounter is a Counter that is flotilla.Durable. Its file has the applied index in the first
// line, and then the state. It survives the end of a process, but is not synced.
type DiskCounter struct {
	Counter

	path    string
	applied flotilla.Index
}

// OpenDiskCounter returns the machine whose file is at path. It fails if that has the state of a
// later version than knows.
func OpenDiskCounter(path string, knows uint32) (*DiskCounter, error) {
	m := &DiskCounter{Knows: knows, path: path}
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return m, nil
	} else if err != nil {
		return nil, err
	}
	index, state, _ := strings.Cut(string(content), "\n")
	applied, err := strconv.ParseUint(index, 10, 64)
	m.applied = flotilla.Index(applied)
	return m, errors.Join(err, m.decode(state))
}

func (m *DiskCounter) store(at flotilla.Index) error {
	m.applied = at
	if err := os.WriteFile(m.path+".new", fmt.Appendf(nil, "%d\n%s", at, m.encode()), 0o600); err != nil {
		return err
	}
	return os.Rename(m.path+".new", m.path)
}

// Applied implements flotilla.Durable.
func (m *DiskCounter) Applied() flotilla.Index { return m.applied }

// StateSize claims a large state, so that the file is the only copy that a node has.
func (m *DiskCounter) StateSize() int64 { return 1 << 20 }

// Apply implements flotilla.StateMachine.
func (m *DiskCounter) Apply(batch []flotilla.Command) ([][]byte, error) {
	results, err := m.Counter.Apply(batch)
	if err != nil {
		return nil, err
	}
	return results, m.store(batch[len(batch)-1].Index)
}

// Restore implements flotilla.Snapshotter.
func (m *DiskCounter) Restore(at flotilla.Index, r io.Reader) error {
	if err := m.Counter.Restore(at, r); err != nil {
		return err
	}
	return m.store(at)
}

// Close removes the state, when the replica leaves the node.
func (m *DiskCounter) Close() error { return os.RemoveAll(m.path) }
