package library_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"flotilla"
)

// outsideFile is a Durable counter that stands for a file outside the data directory. It outlives
// the node.
type outsideFile struct {
	mu      sync.Mutex
	counter durableCounter
	applied flotilla.Index
	// copyErr is the error of Freeze, or of writing the frozen state if it is ENOSPC.
	copyErr error
}

func (f *outsideFile) Apply(batch []flotilla.Command) ([][]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.applied = batch[len(batch)-1].Index
	return f.counter.Apply(batch)
}

func (f *outsideFile) Query(request []byte) ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.counter.Query(request)
}

func (f *outsideFile) Applied() flotilla.Index {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.applied
}

func (f *outsideFile) Freeze() (flotilla.Frozen, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case errors.Is(f.copyErr, syscall.ENOSPC):
		return unwritable{f.copyErr}, nil
	case f.copyErr != nil:
		return nil, f.copyErr
	}
	return f.counter.Freeze()
}

func (f *outsideFile) Restore(at flotilla.Index, state io.Reader) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.applied = at
	return f.counter.Restore(at, state)
}

type unwritable struct{ err error }

func (u unwritable) WriteTo(io.Writer) (int64, error) { return 0, u.err }
func (unwritable) Close() error                       { return nil }

// hasCopyOf reports whether node id has kept a copy of a counter with that sum.
func (c *testCluster) hasCopyOf(id flotilla.NodeID, sum uint64) bool {
	copies, _ := filepath.Glob(filepath.Join(c.DirOf(id), "machines", "found-*"))
	for _, path := range copies {
		if state, _ := os.ReadFile(path); bytes.Equal(state, binary.BigEndian.AppendUint64(nil, sum)) {
			return true
		}
	}
	return false
}

// Node 1 of a restored cluster finds a machine's file with writes that the archive lacks. It is
// killed at two starts at which no copy can be made, while its peers go on.
func TestRestoreReplacesNoFileWithoutACopy(t *testing.T) {
	faults := map[string]error{
		"no fault":     nil,
		"full disk":    syscall.ENOSPC,
		"Freeze fails": errors.New("cannot freeze"),
		"damaged":      flotilla.ErrDamaged,
	}
	indexes := map[string]flotilla.Index{"old index": 50, "no index": 0, "index of a later restore": 1 << 52}
	for faultName, fault := range faults {
		for indexName, applied := range indexes {
			t.Run(faultName+"/"+indexName, func(t *testing.T) {
				simulated(t, 1, func(t *testing.T, old *testCluster) {
					testRestoreBeside(t, old, &outsideFile{applied: applied, copyErr: fault})
				})
			})
		}
	}
}

func testRestoreBeside(t *testing.T, old *testCluster, file *outsideFile) {
	const saved, newer = 10, 20
	old.change = withDurableCounters
	old.openAll()
	add(t, old.hosts[1], 1, saved)
	path, _ := old.save()
	old.closeAll()

	file.counter.sum = newer
	c := old.another(3)
	c.CA = old.CA
	c.change = func(cfg *flotilla.Config) {
		node := cfg.NodeID
		cfg.Logger = slog.New(slog.DiscardHandler)
		cfg.NewMachine = func(id flotilla.GroupID) flotilla.StateMachine {
			if node == 1 && id == 1 {
				return file
			}
			return &durableCounter{}
		}
	}
	c.restore(path)
	c.open(2)
	c.open(3)

	for start := 1; file.copyErr != nil && start <= 2; start++ {
		if h, err := flotilla.Open(t.Context(), c.config(1)); err == nil {
			time.Sleep(time.Second)
			check(t, h.Kill())
		} else if !errors.Is(err, flotilla.ErrForeignState) {
			t.Fatal(err)
		}
		if file.counter.sum != newer {
			t.Fatalf("start %d has replaced the file without a copy", start)
		}
	}

	file.copyErr = nil
	h := c.open(1)
	r, err := propose(c.hosts[2], 1, "1")
	check(t, err)
	check(t, h.Group(1).Wait(t.Context(), r.Index))
	if got := sum(t, h, 1); got != saved+1 || !c.hasCopyOf(1, newer) {
		t.Errorf("the node counts %d, want %d; it has a copy: %t", got, saved+1, c.hasCopyOf(1, newer))
	}
}
