package machinetest

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// filedCells is cells with a file for its state, and another for a trace that needs no sync.
type filedCells struct {
	*cells
	state, trace *os.File
	// syncsIn names the methods that sync the state.
	syncsIn string
}

func (c *filedCells) store(method string) error {
	fmt.Fprintln(c.trace, method)
	if c.syncsIn == "nothing, and renames" {
		// ext4 begins to write a file that replaces another, but does not wait for it.
		path := c.state.Name() + ".whole"
		return errors.Join(os.WriteFile(path+".new", fmt.Append(nil, c.at, c.set), 0o600), os.Rename(path+".new", path))
	}
	if _, err := c.state.WriteAt(fmt.Append(nil, c.at, c.set), 0); err != nil {
		return err
	}
	if strings.Contains(c.syncsIn, method) {
		return c.state.Sync()
	}
	return nil
}

func (c *filedCells) Freeze() (multiraft.Frozen, error) {
	if err := c.store("Freeze"); err != nil {
		return nil, err
	}
	return c.cells.Freeze()
}

func (c *filedCells) Restore(at wire.Index, state io.Reader) error {
	if err := c.cells.Restore(at, state); err != nil {
		return err
	}
	return c.store("Restore")
}

func TestMachineThatDoesNotSyncIsFound(t *testing.T) {
	t.Setenv("TMPDIR", "/var/tmp") // which is on a disk even where /tmp is not
	for syncsIn, blamed := range map[string]string{
		"Freeze Restore":       "",
		"Restore":              "Freeze",
		"Freeze":               "Restore",
		"nothing, and renames": "Freeze",
	} {
		t.Run(syncsIn, func(t *testing.T) {
			h := harness("")
			inMemory := h.New
			h.New = func(t testing.TB) multiraft.Snapshotter {
				create := func() *os.File {
					f, err := os.Create(filepath.Join(t.TempDir(), "file"))
					if err != nil {
						t.Fatal(err)
					}
					t.Cleanup(func() { _ = f.Close() })
					return f
				}
				return &filedCells{cells: inMemory(t).(*cells), state: create(), trace: create(), syncsIn: syncsIn}
			}

			err := fails(func() { checkSyncs(h.checkRun(panicking{t}, 0)) })
			if (err != nil) != (blamed != "") || (err != nil && !strings.Contains(err.Error(), "calls of "+blamed)) {
				t.Errorf("want a fault in %q, got %v", blamed, err)
			}
		})
	}
}
