//go:build integration

package library_test

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/host/probe"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

// wipe stops node id, and removes its data directory.
func (c *testCluster) wipe(id flotilla.NodeID) {
	c.t.Helper()
	time.Sleep(2 * time.Second) // its peers store its generation
	c.close(id)
	check(c.t, os.RemoveAll(c.DirOf(id)))
}

// The wiped node is started before its peers, so it learns of its past long after Open. Until the
// cluster can admit it, it must not complete a majority. The program's handles stay good.
func TestWipedNodeJoinsWhileItRuns(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		add(t, c.hosts[1], 1, 5)
		c.wipe(3)
		c.closeAll()

		h := c.open(3)
		group, admin := h.Group(1), h.Admin()
		time.Sleep(3 * time.Second)
		c.open(1)
		time.Sleep(10 * time.Second)
		if _, here := h.Replica(1); here || h.Serving() || h.Err() != nil {
			t.Fatalf("before its admission, node 3 has a replica: %v, serves: %v, has failed: %v", here, h.Serving(), h.Err())
		}

		c.open(2)
		c.awaitReady(3)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		_, err := group.ProposeWait(ctx, []byte("2"))
		check(t, err)
		check(t, admin.EnsureGroup(ctx, 9, "", nil))

		// What it has stored since then counts, also after a restart.
		admitted := c.registered(3)
		c.close(3)
		c.reopenWiped(3)
		if now := c.registered(3); now != admitted {
			t.Errorf("a restart has changed its generation from %d to %d", admitted, now)
		}
		c.close(1)
		if got := sum(t, c.hosts[3], 1); got != 7 {
			t.Errorf("the sum is %d, want 7", got)
		}
	})
}

// The cluster's id is derived from the CA of its first start, so after a rotation the list no
// longer leads a wiped founder back.
func TestWipedFounderReturnsAfterARotationOfTheCA(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		add(t, c.hosts[1], 1, 5)
		c.wipe(3)
		c.closeAll()
		var err error
		c.CA, err = pki.CreateCA("test")
		check(t, err)
		c.open(1)
		c.open(2)

		logger, logged := logFrom(t, slog.LevelWarn)
		c.change = func(cfg *flotilla.Config) { cfg.Logger = logger }
		err = c.open(3).WaitReady(testenv.Context(t, 10*time.Second))
		const cause = "the CA has been rotated, replace its initial cluster by "
		if err == nil || !strings.Contains(err.Error(), cause+"Config.Join") {
			t.Errorf("the wait ends with: %v", err)
		}
		if log := logged(); !strings.Contains(log, cause+"--join") {
			t.Errorf("the log is:\n%s", log)
		}

		c.close(3)
		c.change = func(cfg *flotilla.Config) {
			cfg.InitialCluster = nil
			cfg.Join = []string{c.Addrs[1], c.Addrs[2]}
		}
		c.reopenWiped(3)
		if got := sum(t, c.hosts[3], 1); got != 5 {
			t.Errorf("the sum is %d, want 5", got)
		}
	})
}

func TestWipedNodeIsKilledWhileItJoins(t *testing.T) {
	for _, after := range []time.Duration{5, 12, 20, 40, 80} {
		simulated(t, 3, func(t *testing.T, c *testCluster) {
			c.openAll()
			add(t, c.hosts[1], 1, 5)
			c.wipe(3)
			h := c.open(3)
			time.Sleep(after * time.Millisecond)
			check(t, h.Kill())

			c.reopenWiped(3)
			if got := sum(t, c.hosts[3], 1); got != 5 {
				t.Errorf("killed after %d ms: the sum is %d, want 5", after, got)
			}
		})
	}
}

// lockedCounter is a Durable machine that holds a lock on its file until it is closed.
type lockedCounter struct {
	*persistentCounter
	locked *atomic.Bool
}

func (l lockedCounter) Close() error {
	*l.persistentCounter = persistentCounter{}
	l.locked.Store(false)
	return nil
}

// The machine's file outlives the data directory. The machine that Open has refused still has it.
func TestWipedNodeOpensNoFileTwice(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		file := lockedCounter{&persistentCounter{}, new(atomic.Bool)}
		c.change = func(cfg *flotilla.Config) {
			cfg.NewMachine = func(g flotilla.GroupID) flotilla.StateMachine {
				if cfg.NodeID != 3 || g != 1 {
					return &persistentCounter{}
				}
				if file.locked.Swap(true) {
					t.Error("the constructor is called while an earlier machine holds the file")
				}
				return file
			}
		}
		c.openAll()
		add(t, c.hosts[3], 1, 5)
		sum(t, c.hosts[3], 1)
		c.wipe(3)
		file.locked.Store(false) // the process has ended

		c.reopenWiped(3)
		sum(t, c.hosts[3], 1)
		c.close(3)
		copies, _ := filepath.Glob(filepath.Join(c.DirOf(3), "machines", "found-*"))
		if file.sum != 5 || len(copies) == 0 {
			t.Errorf("the sum is %d, want 5; the copies of the earlier state are %v", file.sum, copies)
		}
	})
}

// If the node cannot store the catalog, it stops, says so, and joins when it is opened again.
func TestWipedNodeThatCannotJoinSaysSo(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.wipe(3)
		logger, logged := logFrom(t, slog.LevelWarn)
		c.change = func(cfg *flotilla.Config) { cfg.Logger = logger }
		opened := time.Now()
		c.probes[3] = &probe.Node{CatalogSpace: func(string) (int64, error) {
			if time.Now().After(opened) { // Open takes no simulated time
				return 0, nil
			}
			return 1 << 40, nil
		}}
		h := c.open(3)
		time.Sleep(30 * time.Second)
		if !errors.Is(h.Err(), flotilla.ErrSuperseded) || !errors.Is(h.Err(), flotilla.ErrNoSpace) {
			t.Fatalf("the node's error is %v", h.Err())
		}
		if log := logged(); !strings.Contains(log, flotilla.ErrSuperseded.Error()) || strings.Contains(log, "first start waits") {
			t.Errorf("its log is:\n%s", log)
		}

		c.close(3)
		delete(c.probes, 3)
		c.reopenWiped(3)
	})
}
