package machinetest

import (
	"errors"
	"os"
	"reflect"
	"sync"
	"testing"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// diskMachine is identical to flotilla.DiskMachine.
type diskMachine interface {
	multiraft.Snapshotter
	Applied() wire.Index
	Release() error
}

// InDirectory returns a Harness for the machines of a flotilla.DiskKind, whose Open it is given.
// The Harness makes their directories, reopens them, copies them to play a crash, and releases the
// machines. Set its Command, and its Query if the machine has queries:
//
//	h := machinetest.InDirectory(openShard)
//	h.Command = func(rng *rand.Rand) []byte { return someWrite(rng) }
//	machinetest.Run(t, h)
//
// The machine must be a pointer. The files are copied while it is open, so turn off any work that
// it does on them in the background.
func InDirectory[M diskMachine](open func(id wire.GroupID, dir string) (M, error)) Harness {
	d := &directories{open: func(dir string) (diskMachine, error) { return open(1, dir) }}
	return Harness{
		New: func(t testing.TB) multiraft.Snapshotter {
			return d.openIn(t, t.TempDir())
		},
		Reopen:      d.reopen,
		Crash:       d.crash,
		inDirectory: true,
	}
}

// directories opens the machines of InDirectory.
type directories struct {
	open func(dir string) (diskMachine, error)
	// dirOf has the directory of each machine that has not been released.
	dirOf sync.Map
}

func (d *directories) openIn(t testing.TB, dir string) diskMachine {
	t.Helper()
	m, err := d.open(dir)
	if err != nil {
		t.Fatalf("open a machine: %v", err)
	}
	if reflect.ValueOf(m).Kind() != reflect.Pointer {
		t.Fatalf("the machine is a %T, and InDirectory needs a pointer: %v", m, m.Release())
	}
	d.dirOf.Store(m, dir)
	t.Cleanup(func() {
		if _, isOpen := d.dirOf.LoadAndDelete(m); !isOpen {
			return
		}
		// A check that has failed may have left a Frozen open, for which Release would wait.
		if t.Failed() {
			return
		}
		if err := m.Release(); err != nil {
			t.Errorf("release a machine: %v", err)
		}
	})
	return m
}

// reopen implements Harness.Reopen. It freezes the machine first, because Release need not make the
// state durable.
func (d *directories) reopen(t testing.TB, m multiraft.Snapshotter) (multiraft.Snapshotter, wire.Index) {
	t.Helper()
	dir, _ := d.dirOf.LoadAndDelete(m)
	frozen, err := m.Freeze()
	if err == nil {
		err = frozen.Close()
	}
	if err := errors.Join(err, m.(diskMachine).Release()); err != nil {
		t.Fatalf("freeze and release a machine: %v", err)
	}
	reopened := d.openIn(t, dir.(string))
	return reopened, reopened.Applied()
}

// crash implements Harness.Crash.
func (d *directories) crash(t testing.TB, m multiraft.Snapshotter) (multiraft.Snapshotter, wire.Index) {
	t.Helper()
	dir, _ := d.dirOf.Load(m)
	copied := t.TempDir()
	if err := os.CopyFS(copied, os.DirFS(dir.(string))); err != nil {
		t.Fatalf("copy a machine's directory: %v", err)
	}
	found := d.openIn(t, copied)
	return found, found.Applied()
}
