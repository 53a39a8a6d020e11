//go:build integration

package library_test

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"flotilla"
	"flotilla/salvage"
)

// newDurableCluster is newCluster with machines that support snapshots.
func newDurableCluster(t *testing.T, n int) *testCluster {
	c := newCluster(t, n)
	c.change = withDurableCounters
	return c
}

// A node of the saved cluster finds the restored one at its peers' addresses, with certificates of
// the same CA, and is refused. It never becomes ready, and the restored cluster is not affected.
func TestOldNodeIsRefused(t *testing.T) { simulated(t, 3, testOldNodeIsRefused) }

func testOldNodeIsRefused(t *testing.T, a *testCluster) {
	a.change = withDurableCounters
	a.openAll()
	add(t, a.hosts[1], 1, 7)
	path, _ := a.save()
	a.closeAll()
	b := a.another(0)
	b.change = withDurableCounters
	b.CA, b.Addrs = a.CA, a.Addrs
	b.restore(path)
	for id := flotilla.NodeID(1); id <= 2; id++ {
		b.open(id)
	}

	b.awaitReady(1)
	b.awaitReady(2)
	add(t, b.hosts[1], 1, 1)
	epoch := b.hosts[1].Epoch()
	refused := &logWaiter{word: []byte("wrong cluster"), seen: make(chan struct{})}
	change := a.change
	a.change = func(cfg *flotilla.Config) {
		change(cfg)
		cfg.Logger = slog.New(slog.NewTextHandler(refused, nil))
	}
	old := a.open(3)
	select {
	case <-refused.seen:
	case <-time.After(20 * time.Second):
		t.Error("the node of the old cluster never learned that this is another one")
	}

	select {
	case <-old.Ready():
		t.Error("a node of the old cluster is ready among those of the new one")
	case <-time.After(time.Second):
	}
	if got := add(t, b.hosts[2], 1, 1); got != 9 {
		t.Errorf("sum %d", got)
	}

	if now := b.hosts[1].Epoch(); now != epoch {
		t.Errorf("epoch %d after %d because of a node of another cluster", now, epoch)
	}
	for _, n := range b.hosts[1].Status().Nodes {
		if n.ID == 3 && n.State != "listed" {
			t.Errorf("node 3 is %s in the new cluster", n.State)
		}
	}
}

// logWaiter is a log that signals when a word appears in it.
type logWaiter struct {
	word []byte
	once sync.Once
	seen chan struct{}
}

func (l *logWaiter) Write(p []byte) (int, error) {
	if bytes.Contains(p, l.word) {
		l.once.Do(func() { close(l.seen) })
	}
	return len(p), nil
}

// A node does not start from a directory in which a restore was interrupted.
func TestUnfinishedRestore(t *testing.T) {
	c := newCluster(t, 1)
	cfg := c.config(1)
	check(t, os.MkdirAll(filepath.Join(cfg.Dir, "restore-tmp"), 0o700))
	if _, err := flotilla.Open(t.Context(), cfg); !errors.Is(err, flotilla.ErrUnfinished) {
		t.Error(err)
	}
}

// A cluster is killed right after a write. Two of its three directories give a new cluster that has
// the write.
func TestSalvagedCluster(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &durableCounter{} }
		}
		c.openAll()
		sum(t, c.hosts[1], 1) // an export needs a leader
		sum(t, c.hosts[1], 2)
		c.save() // leaves snapshots
		add(t, c.hosts[1], 1, 5)
		want := add(t, c.hosts[1], 1, 7)
		c.Kill(c.Running()...)
		cfg := salvage.Config{
			Dirs:       []string{c.DirOf(2), c.DirOf(3)},
			Archive:    filepath.Join(c.Dir, "rescue"),
			NewMachine: func(flotilla.GroupID, string) (flotilla.StateMachine, error) { return &durableCounter{}, nil },
		}
		_, err := salvage.Save(t.Context(), cfg)
		check(t, err)
		c.Dir = t.TempDir()
		c.restore(cfg.Archive)
		c.openAll()
		if got := sum(t, c.hosts[1], 1); got != want {
			t.Fatalf("sum %d, want %d", got, want)
		}
	})
}

// Relative paths keep their meaning if the working directory changes during a Restore.
func TestRestoreWithRelativePaths(t *testing.T) {
	simulated(t, 1, func(t *testing.T, a *testCluster) {
		a.change = withDurableCounters
		a.openAll()
		path, _ := a.save()
		elsewhere := t.TempDir()
		t.Chdir(a.Dir)
		_, err := flotilla.Restore(t.Context(), flotilla.RestoreConfig{
			Archive: filepath.Base(path), Dir: "restored", NodeID: 1, Nodes: a.Addrs, TLS: a.source(1),
			Free: func(string) (int64, error) { return 1 << 40, os.Chdir(elsewhere) },
		})
		check(t, err)
		_, err = os.Stat(filepath.Join(a.Dir, "restored", "catalog.db"))
		check(t, err)
	})
}
