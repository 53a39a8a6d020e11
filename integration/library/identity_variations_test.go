//go:build integration

package library_test

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/probe"
	"flotilla/internal/testutil/leak"
	"flotilla/quictransport/pki"
)

// TestRestartContradictions: a directory that has an identity restarts from it; each flag that
// contradicts it is an error that names both sides, and nothing is changed by the attempt.
func TestRestartContradictions(t *testing.T) {
	c := newCluster(t, 3)
	c.open(1)
	c.close(1)
	first := c.config(1)
	for name, tc := range map[string]struct {
		change  func(*flotilla.Config)
		setting string // "" for no contradiction
	}{
		"same flags":         {func(*flotilla.Config) {}, ""},
		"no flags":           {func(cfg *flotilla.Config) { *cfg = withoutFlags(*cfg) }, ""},
		"node-id":            {func(cfg *flotilla.Config) { cfg.NodeID = 2 }, "node-id"},
		"cluster":            {func(cfg *flotilla.Config) { cfg.Cluster = "other" }, "cluster"},
		"groups":             {func(cfg *flotilla.Config) { cfg.Groups = 3 }, "groups"},
		"replication":        {func(cfg *flotilla.Config) { cfg.Replication = 1 }, "replication"},
		"advertise":          {func(cfg *flotilla.Config) { cfg.Advertise = "127.0.0.1:1" }, "advertise"},
		"bootstrap":          {func(cfg *flotilla.Config) { cfg.InitialCluster, cfg.Bootstrap = nil, true }, "bootstrap"},
		"initial-cluster":    {func(cfg *flotilla.Config) { cfg.InitialCluster = without(c.Addrs, 3) }, "initial-cluster"},
		"address in cluster": {func(cfg *flotilla.Config) { cfg.InitialCluster = moved(c.Addrs) }, "initial-cluster"},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := first
			tc.change(&cfg)
			h, err := flotilla.Open(t.Context(), cfg)
			if err == nil {
				check(t, h.Kill())
			}
			var contradiction *flotilla.ContradictionError
			switch {
			case tc.setting == "" && err != nil:
				t.Fatalf("open: %v", err)
			case tc.setting == "":
			case !errors.As(err, &contradiction) || contradiction.Setting != tc.setting:
				t.Fatalf("open: %v, want a contradiction of %s", err, tc.setting)
			case contradiction.Given == contradiction.Have || contradiction.Next == "":
				t.Fatalf("contradiction %+v does not say enough", contradiction)
			}
		})
	}

	again := c.open(1)
	if again.NodeID() != 1 || again.Status().Cluster != "test" {
		t.Fatalf("after all attempts the node is %d of %s", again.NodeID(), again.Status().Cluster)
	}
}

// withoutFlags is the Config of a restart without flags.
func withoutFlags(cfg flotilla.Config) flotilla.Config {
	return flotilla.Config{Dir: cfg.Dir, Listen: cfg.Listen, Conn: cfg.Conn, TLS: cfg.TLS, NewMachine: cfg.NewMachine}
}

func without(addrs map[flotilla.NodeID]string, id flotilla.NodeID) map[flotilla.NodeID]string {
	out := map[flotilla.NodeID]string{}
	for k, v := range addrs {
		if k != id {
			out[k] = v
		}
	}
	return out
}

func moved(addrs map[flotilla.NodeID]string) map[flotilla.NodeID]string {
	out := without(addrs, 3)
	out[3] = "127.0.0.1:1"
	return out
}

// As long as a node has neither voted nor logged anything, a wrong initial cluster costs only its
// directory, and the error says so. Afterwards the error must not say so.
func TestWrongFirstList(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.open(1) // alone: it waits for the others
	c.close(1)
	next := func(list map[flotilla.NodeID]string) string {
		cfg := c.config(1)
		cfg.InitialCluster = list
		_, err := flotilla.Open(t.Context(), cfg)
		var contradiction *flotilla.ContradictionError
		if !errors.As(err, &contradiction) {
			t.Fatalf("open: %v, want a contradiction", err)
		}
		return contradiction.Next
	}
	text := next(moved(c.Addrs))
	if !strings.Contains(text, "has no data yet") || !strings.Contains(text, "--start-empty") {
		t.Errorf("before anything has happened: %s", text)
	}

	c.openAll()
	c.closeAll()
	if text := next(without(c.Addrs, 3)); strings.Contains(text, "--start-empty") ||
		strings.Contains(text, "has no data") {
		t.Errorf("after the cluster was up: %s", text)
	}
}

// TestDialledElsewhere: a node that listens elsewhere than its cluster dials it says so.
func TestDialledElsewhere(t *testing.T) {
	c := newCluster(t, 1)
	log := &strings.Builder{}
	c.change = func(cfg *flotilla.Config) { cfg.Logger = slog.New(slog.NewTextHandler(log, nil)) }
	const reported = "this node does not listen on its registered address"
	c.openAll()
	c.close(1)
	if strings.Contains(log.String(), reported) {
		t.Errorf("it listens where it was registered:\n%s", log)
	}

	c.change = func(cfg *flotilla.Config) {
		cfg.Logger, cfg.Listen = slog.New(slog.NewTextHandler(log, nil)), "127.0.0.1:0"
	}
	c.openAll()
	c.close(1)
	if !strings.Contains(log.String(), reported) || !strings.Contains(log.String(), "registered="+c.Addrs[1]) {
		t.Errorf("it listens elsewhere and does not say so:\n%s", log)
	}
}

// TestRestartAfterNewCA: a changed CA changes the derived cluster id, and the list given at the
// first start must still be accepted on a restart.
func TestRestartAfterNewCA(t *testing.T) {
	c := newCluster(t, 1)
	c.open(1)
	c.close(1)
	ca, err := pki.CreateCA("test")
	check(t, err)
	c.CA = ca
	c.open(1)
	c.awaitReady(1)
}

// A first start is refused if a required setting is missing.
func TestFirstStartNeeds(t *testing.T) {
	c := newCluster(t, 1)
	for name, tc := range map[string]struct {
		change func(*flotilla.Config)
		want   string
	}{
		"a cluster":        {func(cfg *flotilla.Config) { cfg.InitialCluster = nil }, flotilla.ErrNotBorn.Error()},
		"an id":            {func(cfg *flotilla.Config) { cfg.NodeID = 0 }, "no node id"},
		"one way to start": {func(cfg *flotilla.Config) { cfg.Bootstrap = true }, "not both"},
		"to be listed":     {func(cfg *flotilla.Config) { cfg.InitialCluster = map[flotilla.NodeID]string{2: "a:1"} }, "not in the initial cluster"},
		"one address":      {func(cfg *flotilla.Config) { cfg.Advertise = "127.0.0.1:1" }, "it advertises"},
		"own address":      {func(cfg *flotilla.Config) { cfg.InitialCluster = map[flotilla.NodeID]string{1: "a:1", 2: "a:1"} }, "share the address"},
		"machines":         {func(cfg *flotilla.Config) { cfg.NewMachine = nil }, "no state machines"},
		"its own name":     {func(cfg *flotilla.Config) { cfg.TLS = c.source(2) }, "the certificate names"},
		"certificates":     {func(cfg *flotilla.Config) { cfg.TLS = nil }, "ca.crt"},
		"sane elections":   {func(cfg *flotilla.Config) { cfg.ElectionTimeout = cfg.Heartbeat }, "election timeout"},
		"few groups":       {func(cfg *flotilla.Config) { cfg.Groups = 20_000 }, "20000 groups"},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := c.config(1)
			tc.change(&cfg)
			h, err := flotilla.Open(t.Context(), cfg)
			if err == nil {
				check(t, h.Kill())
			}
			if err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Fatalf("open: %v, want %q", err, tc.want)
			}
			if _, err := os.Stat(cfg.Dir); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("a directory was left behind: %v", err)
			}
		})
	}
	c.open(1)
	c.awaitReady(1)
}

// TestDirectoryInUse: a second node on the same directory is told which process holds it, and the
// first goes on.
func TestDirectoryInUse(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.openAll()
	cfg := c.config(1)
	cfg.Listen = "127.0.0.1:0"
	if _, err := flotilla.Open(t.Context(), cfg); !errors.Is(err, catalog.ErrInUse) {
		t.Fatalf("second open: %v, want catalog.ErrInUse", err)
	}
	add(t, c.hosts[1], 1, 1)
}

// TestLostFiles: a directory that lost a part of itself is refused, as an empty log could
// vote twice.
func TestLostFiles(t *testing.T) {
	for _, lost := range []string{"log", "catalog.db"} {
		t.Run(lost, func(t *testing.T) {
			c := newCluster(t, 1)
			c.openAll()
			add(t, c.hosts[1], 1, 1)
			c.close(1)
			cfg := c.config(1)
			check(t, os.RemoveAll(filepath.Join(cfg.Dir, lost)))
			_, err := flotilla.Open(t.Context(), cfg)
			if _, ok := errors.AsType[*flotilla.UnsafeError](err); !ok {
				t.Fatalf("open without %s: %v, want *UnsafeError", lost, err)
			}
		})
	}
}

// A superseded node whose catalog cannot be written when it rejoins tries again at its next start.
func TestRejoinAfterFullDisk(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		view := c.hosts[3].View()
		c.close(3)
		check(t, bootstrap.MarkSuperseded(c.DirOf(3), view))
		full := &probe.Node{CatalogSpace: func(string) (int64, error) { return 0, nil }}
		_, err := flotilla.Open(probe.With(t.Context(), full), c.config(3))
		if !errors.Is(err, flotilla.ErrNoSpace) {
			t.Fatalf("open with a full disk: %v", err)
		}
		c.open(3)
		c.awaitReady(3)
	})
}

// A node was down while a peer got a new disk, and that peer now leads group 0. No other node can
// tell it of the new disk.
func TestLeaderHasADiskThatTheNodeMissed(t *testing.T) {
	simulated(t, 5, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Replication = 5 }
		c.openAll()
		time.Sleep(5 * time.Second) // node 5 learns every generation
		c.close(5)
		c.close(3)
		check(t, os.RemoveAll(c.DirOf(3)))
		c.reopenWiped(3)
		eventually(t, "node 3 leads group 0", func() bool {
			return c.hosts[1].Admin().TransferLeader(t.Context(), 0, 3) == nil
		})
		c.open(5)
		c.awaitReady(5)
		if leader := c.hosts[5].Status().Groups[0].Leader; leader != 3 {
			t.Errorf("node 5 was not ready until node %d led group 0", leader)
		}
	})
}

// TestOpenCancelled: Open ends with its context and leaves nothing behind.
func TestOpenCancelled(t *testing.T) {
	c := newCluster(t, 1)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := flotilla.Open(ctx, c.config(1)); !errors.Is(err, context.Canceled) {
		t.Fatalf("open: %v, want context.Canceled", err)
	}
	c.openAll()
}

// countdown is a context that ends after its error was asked for so many times: Open asks once
// before each step.
type countdown struct {
	context.Context
	left int
}

func (c *countdown) Err() error {
	c.left--
	if c.left < 0 {
		return context.Canceled
	}
	return nil
}

// TestOpenUndoesEachStep: whichever step Open fails at, it leaves neither a lock nor a goroutine
// nor a half-initialized directory: the next Open works at once.
func TestOpenUndoesEachStep(t *testing.T) {
	c := newCluster(t, 1)
	before := leak.Running()
	for steps := range 40 {
		h, err := flotilla.Open(&countdown{t.Context(), steps}, c.config(1))
		if err == nil {
			if steps < 8 {
				t.Fatalf("open succeeded after %d questions: the steps do not ask", steps)
			}
			c.hosts[1] = h
			c.awaitReady(1)
			return
		}
		if !errors.Is(err, context.Canceled) {
			t.Fatalf("open cut short at step %d: %v", steps, err)
		}
		before.Check(t, 20*time.Second)
		if t.Failed() { // QUIC's own goroutines end a moment after its Close
			t.Fatalf("open cut short at step %d leaves goroutines", steps)
		}
	}
	t.Fatal("open never succeeded")
}

type addresses = map[flotilla.NodeID]string

// wantAddresses checks that all running nodes come to the same catalog, with the addresses want.
func (c *testCluster) wantAddresses(want addresses) {
	c.t.Helper()
	<-time.After(2 * time.Second) // simulated
	for id, h := range c.hosts {
		got := addresses{}
		for _, n := range h.View().Topology.Nodes {
			got[n.ID] = n.Addr
		}
		if !maps.Equal(got, want) || h.View().Digest() != c.hosts[1].View().Digest() {
			c.t.Fatalf("node %d has %v, want %v and the catalog of node 1", id, got, want)
		}
	}
}

// A stopped cluster moves to new addresses, swaps two of them, and returns to its first ones.
func TestListMovesCluster(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		for i, list := range []addresses{
			c.Addrs,
			{1: "127.0.11.1:7400", 2: "127.0.11.2:7400", 3: "127.0.11.3:7400"},
			{1: "127.0.11.2:7400", 2: "127.0.11.1:7400", 3: "127.0.11.3:7400"},
			c.Addrs,
		} {
			c.Addrs = list
			c.openAll()
			c.wantAddresses(list)
			if got := add(t, c.hosts[1], 1, 1); got != uint64(i+1) {
				t.Fatalf("sum %d at %v", got, list)
			}
			c.closeAll()
		}
	})
}

// A majority moves first. Later the list, still in place, does not undo another change of address.
func TestAddressListIsAppliedOnce(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.closeAll()
		list := addresses{1: "127.0.11.1:7400", 2: "127.0.11.2:7400", 3: "127.0.11.3:7400"}
		cfg := c.config(1)
		cfg.InitialCluster = list
		_, err := flotilla.Open(t.Context(), cfg)
		if _, ok := errors.AsType[*flotilla.ConfigError](err); !ok {
			t.Fatalf("a node that does not listen at its listed address: %v", err)
		}

		unmoved := c.Addrs[3]
		c.Addrs = maps.Clone(list)
		c.change = func(cfg *flotilla.Config) { cfg.InitialCluster, cfg.Advertise = list, list[cfg.NodeID] }
		c.open(1)
		c.open(2)
		c.awaitReady(1)
		c.awaitReady(2)
		c.wantAddresses(addresses{1: list[1], 2: list[2], 3: unmoved})
		c.open(3)
		c.awaitReady(3)
		c.wantAddresses(list)

		c.Addrs[3] = "127.0.12.3:7400"
		check(t, c.hosts[1].Admin().MoveNode(t.Context(), 3, c.Addrs[3]))
		c.wantAddresses(c.Addrs)
		c.closeAll()
		_, err = flotilla.Open(t.Context(), c.config(3))
		if e, ok := errors.AsType[*flotilla.ContradictionError](err); !ok || e.Setting != "advertise" {
			t.Fatalf("a node that still advertises its listed address: %v", err)
		}
		c.change = func(cfg *flotilla.Config) { cfg.InitialCluster = list }
		c.openAll()
		c.wantAddresses(c.Addrs)
	})
}

// A node that was moved while it was down learns its address from the others. It warns only if it
// cannot catch up.
func TestMovedWhileDown(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.close(3)
		time.Sleep(3 * time.Second)
		c.Addrs[3] = "127.0.12.3:7400"
		check(t, c.hosts[1].Admin().MoveNode(t.Context(), 3, c.Addrs[3]))
		advertise := func(cfg *flotilla.Config) { cfg.InitialCluster, cfg.Advertise = nil, c.Addrs[3] }
		c.change = advertise
		_, err := flotilla.Open(t.Context(), c.config(3))
		if err == nil || !strings.Contains(err.Error(), "once without advertise") {
			t.Errorf("Open: %v", err)
		}

		warns := func() bool {
			var log strings.Builder
			c.change = func(cfg *flotilla.Config) {
				cfg.InitialCluster, cfg.Logger = nil, slog.New(slog.NewTextHandler(&log, nil))
			}
			c.open(3)
			time.Sleep(5 * time.Second)
			c.close(3)
			return strings.Contains(log.String(), "does not listen on its registered address")
		}
		if warns() {
			t.Error("a warning at the registered address")
		}

		c.change = advertise
		c.open(3)
		c.closeAll()
		c.Addrs[3] = "127.0.13.3:7400"
		if !warns() {
			t.Error("no warning at a wrong address")
		}
	})
}
