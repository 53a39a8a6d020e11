package flotilla_test

import (
	"errors"
	"log/slog"
	"maps"
	"strings"
	"testing"
	"time"

	"flotilla"
)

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
			c.addrs, {1: "127.0.11.1:7400", 2: "127.0.11.2:7400", 3: "127.0.11.3:7400"}, {1: "127.0.11.2:7400", 2: "127.0.11.1:7400", 3: "127.0.11.3:7400"}, c.addrs,
		} {
			c.addrs = list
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
func TestListActsOnce(t *testing.T) {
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
		unmoved := c.addrs[3]
		c.addrs = maps.Clone(list)
		c.change = func(cfg *flotilla.Config) { cfg.InitialCluster, cfg.Advertise = list, list[cfg.NodeID] }
		c.open(1)
		c.open(2)
		c.await(1)
		c.await(2)
		c.wantAddresses(addresses{1: list[1], 2: list[2], 3: unmoved})
		c.open(3)
		c.await(3)
		c.wantAddresses(list)

		c.addrs[3] = "127.0.12.3:7400"
		check(t, c.hosts[1].Admin().MoveNode(t.Context(), 3, c.addrs[3]))
		c.wantAddresses(c.addrs)
		c.closeAll()
		_, err = flotilla.Open(t.Context(), c.config(3))
		if e, ok := errors.AsType[*flotilla.ContradictionError](err); !ok || e.Setting != "advertise" {
			t.Fatalf("a node that still advertises its listed address: %v", err)
		}
		c.change = func(cfg *flotilla.Config) { cfg.InitialCluster = list }
		c.openAll()
		c.wantAddresses(c.addrs)
	})
}

// A node that was moved while it was down learns its address from the others. It warns only if it cannot catch up.
func TestMovedWhileDown(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.close(3)
		time.Sleep(3 * time.Second)
		c.addrs[3] = "127.0.12.3:7400"
		check(t, c.hosts[1].Admin().MoveNode(t.Context(), 3, c.addrs[3]))
		advertise := func(cfg *flotilla.Config) { cfg.InitialCluster, cfg.Advertise = nil, c.addrs[3] }
		c.change = advertise
		if _, err := flotilla.Open(t.Context(), c.config(3)); err == nil || !strings.Contains(err.Error(), "once without advertise") {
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
			return strings.Contains(log.String(), "where it does not listen")
		}
		if warns() {
			t.Error("a warning at the registered address")
		}
		c.change = advertise
		c.open(3)
		c.closeAll()
		c.addrs[3] = "127.0.13.3:7400"
		if !warns() {
			t.Error("no warning at a wrong address")
		}
	})
}
