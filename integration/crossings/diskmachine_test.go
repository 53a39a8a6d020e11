//go:build integration

package crossings

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"flotilla"
)

// diskMachine is an embedder's Durable machine. Its state is the list of the commands that it has
// applied. It does no more than the contract demands: most commands reach its file only with a
// later one, so a node that is killed loses them.
type diskMachine struct {
	path string
	diskState
	// onApply, if set, gets the state after each change.
	onApply func([]string)
}

// diskState is the content of a diskMachine's file.
type diskState struct {
	Index    flotilla.Index
	Commands []string
}

// diskFolder is where the machines of the node with this data directory have their files.
func diskFolder(dir string) string { return dir + ".machines" }

func diskFile(dir string, id flotilla.GroupID) string {
	return filepath.Join(diskFolder(dir), fmt.Sprint(uint64(id)))
}

// openDiskMachine returns the machine whose file is at path. It is empty if there is no such file.
func openDiskMachine(path string) (*diskMachine, error) {
	m := &diskMachine{path: path}
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return m, nil
	}
	if err != nil {
		return nil, err
	}
	return m, json.Unmarshal(content, &m.diskState)
}

func (m *diskMachine) store() error {
	if err := os.MkdirAll(filepath.Dir(m.path), 0o700); err != nil {
		return err
	}
	// The temporary file is outside the folder, all of whose files are judged.
	temporary := filepath.Dir(m.path) + "." + filepath.Base(m.path)
	if err := os.WriteFile(temporary, mustValue(json.Marshal(m.diskState)), 0o600); err != nil {
		return err
	}
	return os.Rename(temporary, m.path)
}

func (m *diskMachine) Applied() flotilla.Index { return m.Index }
func (m *diskMachine) HasState() bool          { return len(m.Commands) > 0 }

// StateSize claims a large state from the third command on. The node then keeps no copy of it, and
// the machine's file is all that the node has.
func (m *diskMachine) StateSize() int64 {
	if len(m.Commands) < 3 {
		return 0
	}
	return 64 << 20
}

func (m *diskMachine) Apply(batch []flotilla.Command) ([][]byte, error) {
	for _, c := range batch {
		m.Index, m.Commands = c.Index, append(m.Commands, string(c.Data))
	}
	m.report()
	if len(m.Commands)%3 != 1 {
		return nil, nil
	}
	return nil, m.store()
}

func (m *diskMachine) Query([]byte) ([]byte, error) {
	return []byte(strings.Join(m.Commands, " ")), nil
}

func (m *diskMachine) Freeze() (flotilla.Frozen, error) {
	return frozenText(strings.Join(m.Commands, " ")), m.store()
}

func (m *diskMachine) Restore(at flotilla.Index, state io.Reader) error {
	text, err := io.ReadAll(state)
	if err != nil {
		return err
	}
	m.diskState = diskState{at, strings.Fields(string(text))}
	m.report()
	return m.store()
}

func (m *diskMachine) report() {
	if m.onApply != nil {
		m.onApply(m.Commands)
	}
}

// stallFile is the file that makes the Close of the machine at path stall. Host.Kill waits for a
// Close that is under way, so a kill could not interrupt one otherwise.
func stallFile(path string) string { return filepath.Dir(path) + ".stall-" + filepath.Base(path) }

// Close erases the state, because the replica has left the node. If it is to stall, it waits for as
// long as its stallFile exists, and erases nothing.
func (m *diskMachine) Close() error {
	stalls := func() bool { return errOf(os.Stat(stallFile(m.path))) == nil }
	if !stalls() {
		return os.RemoveAll(m.path)
	}
	for stalls() {
		time.Sleep(crossingHeartbeat)
	}
	return errors.New("the process was killed")
}

type frozenText string

func (f frozenText) WriteTo(w io.Writer) (int64, error) {
	return strings.NewReader(string(f)).WriteTo(w)
}
func (frozenText) Close() error { return nil }
