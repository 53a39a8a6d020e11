package catalog

import (
	"errors"
	"io/fs"
	"path/filepath"
	"syscall"
	"testing"

	"flotilla/raft/wire"
)

// Without free space every change is refused with ErrNoSpace before any write. Reads still work,
// and the same changes succeed once there is space.
func TestChangesResumeAfterNoSpace(t *testing.T) {
	path := filepath.Join(t.TempDir(), "catalog.db")
	free, fault := int64(1<<40), error(nil)
	c := open(t, path, Options{FreeBytes: func(dir string) (int64, error) {
		if dir != filepath.Dir(path) {
			t.Errorf("asked for the space in %s", dir)
		}
		return free, fault
	}})
	must(t, c.Bootstrap(testBootstrap()))
	bump := []Command{{Index: 3, Term: 2, Data: EpochBump{Term: 2}.Append(nil)}}
	refused := func(what string) {
		t.Helper()
		_, err := c.NextIncarnation()
		_, applyErr := c.Apply(3, bump)
		for _, err := range []error{err, applyErr} {
			if !errors.Is(err, wire.ErrNoSpace) || errors.Is(err, ErrFenced) {
				t.Errorf("%s: %v", what, err)
			}
		}
		if s := c.View(); s.Incarnation != 0 || s.Applied != 0 || s.Epoch != 0 {
			t.Errorf("%s: visible: %+v", what, s)
		}
	}
	free = reserveBytes
	refused("no space beyond the reserve")
	free, fault = 1<<40, syscall.EIO
	refused("nobody knows")
	fault = nil
	if _, err := c.NextIncarnation(); err != nil {
		t.Error(err)
	}
	if _, err := c.Apply(3, bump); err != nil || c.View().Epoch != 1 {
		t.Errorf("epoch %d, %v", c.View().Epoch, err)
	}
}

// A quota does not show in the free space. A write that meets it can be repeated; a sync that meets
// it cannot.
func TestQuotaIsNoBrokenDisk(t *testing.T) {
	for fault, recovers := range map[error]bool{
		&fs.PathError{Op: "write", Err: syscall.EDQUOT}: true,
		&fs.PathError{Op: "write", Err: syscall.EIO}:    false,
		&fs.PathError{Op: "sync", Err: syscall.EDQUOT}:  false,
	} {
		var now error
		c := open(t, filepath.Join(t.TempDir(), "catalog.db"), Options{beforeCommit: func() error { return now }})
		must(t, c.Bootstrap(testBootstrap()))
		now = fault
		_, first := c.NextIncarnation()
		now = nil
		_, again := c.NextIncarnation()
		if errors.Is(first, wire.ErrNoSpace) != recovers || (again == nil) != recovers {
			t.Errorf("%v: %v, then %v", fault, first, again)
		}
	}
}
