//go:build integration

package library_test

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla"
	"flotilla/internal/host/starts"
	"flotilla/internal/testutil/sparse"
	"flotilla/quictransport"
	"flotilla/quictransport/pki"
	"flotilla/raft"
)

// withSmallLogs runs f on three ready nodes whose log files are quick to copy.
func withSmallLogs(t *testing.T, f func(t *testing.T, c *testCluster)) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.SnapshotThreshold = 64 << 10 }
		c.openAll()
		add(t, c.hosts[1], 1, 1)
		time.Sleep(3 * time.Second)
		f(t, c)
	})
}

// image copies a node's directory. In a bubble nothing moves meanwhile, so the node may be running.
func (c *testCluster) image(id flotilla.NodeID) string {
	synctest.Wait()
	dir := filepath.Join(c.t.TempDir(), "image")
	check(c.t, os.CopyFS(dir, sparse.DirFS(c.DirOf(id))))
	return dir
}

// restoreImage replaces a part of a stopped node's directory, or all of it, by that of an image.
func (c *testCluster) restoreImage(id flotilla.NodeID, image, part string) {
	check(c.t, os.RemoveAll(filepath.Join(c.DirOf(id), part)))
	check(c.t, os.Rename(filepath.Join(image, part), filepath.Join(c.DirOf(id), part)))
}

func wantFailure(t *testing.T, h *flotilla.Host, want error) {
	t.Helper()
	select {
	case <-h.Failed():
	case <-time.After(time.Minute):
	}
	if !errors.Is(h.Err(), want) {
		t.Fatalf("node %d: %v, want %v", h.NodeID(), h.Err(), want)
	}
}

// wantNoLeaders gives the running nodes time for many elections, and fails if one succeeds.
func (c *testCluster) wantNoLeaders() {
	c.t.Helper()
	time.Sleep(5 * time.Second)
	for id, h := range c.hosts {
		for _, g := range h.Status().Groups {
			if g.Leader != 0 || h.Serving() {
				c.t.Fatalf("node %d: serving %t, group %d led by %d", id, h.Serving(), g.ID, g.Leader)
			}
		}
	}
}

// TestRevertedDirectory: only nodes 1 and 3 have a write, and node 3 forgets it. It must not form a
// majority with node 2.
func TestRevertedDirectory(t *testing.T) {
	for name, tc := range map[string]struct {
		part    string
		restart bool
	}{
		"from an earlier start": {"", true},
		"from the same start":   {"", false},
		"the log alone":         {"log", false},
		"the catalog alone":     {"catalog.db", true},
	} {
		t.Run(name, func(t *testing.T) {
			withSmallLogs(t, func(t *testing.T, c *testCluster) {
				image := c.image(3)
				if tc.restart {
					c.close(3)
					c.open(3)
				} else {
					add(t, c.hosts[1], 2, 1)
				}

				time.Sleep(3 * time.Second)
				c.close(2)
				time.Sleep(3 * time.Second)
				want := add(t, c.hosts[1], 1, 10)
				c.close(3)
				c.close(1)
				c.restoreImage(3, image, tc.part)
				c.open(2)
				c.open(3)
				c.wantNoLeaders()

				c.open(1)
				wantFailure(t, c.hosts[3], flotilla.ErrSuperseded)
				c.close(3)
				// a restart names neither node nor cluster
				c.change = func(cfg *flotilla.Config) { *cfg = withoutFlags(*cfg) }
				c.open(3)
				c.awaitReady(3)
				if got := sum(t, c.hosts[3], 1); got != want {
					t.Errorf("sum %d, want %d", got, want)
				}
			})
		})
	}
}

// TestCloneStaysOut: a copy at another address never takes the place of its node, however often it
// starts, and even while the node is down.
func TestCloneStaysOut(t *testing.T) {
	withSmallLogs(t, func(t *testing.T, c *testCluster) {
		image, generation := c.image(3), c.registered(3)
		c.Add(4)
		for boot := range 3 {
			if boot == 2 {
				c.close(3)
			}
			cfg := withoutFlags(c.config(4))
			cfg.Dir, cfg.TLS = image, c.source(3)
			clone, err := flotilla.Open(t.Context(), cfg)
			check(t, err)
			c.hosts[4] = clone
			wantFailure(t, clone, flotilla.ErrReverted)
			c.close(4)
		}

		delete(c.Addrs, 4)
		c.open(3)
		c.awaitReady(3)
		if add(t, c.hosts[3], 1, 1) != 2 || c.registered(3) != generation {
			t.Error("the clone has displaced node 3")
		}
	})
}

// TestLoneNodeRefusesAnOlderLog: without peers nothing can be repaired, so the operator decides.
func TestLoneNodeRefusesAnOlderLog(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.close(1)
		image := c.image(1)
		c.openAll()
		add(t, c.hosts[1], 1, 1)
		c.close(1)
		c.restoreImage(1, image, "log")
		h, err := flotilla.Open(t.Context(), c.config(1))
		if err == nil {
			c.hosts[1] = h
		}
		_, unsafe := errors.AsType[*flotilla.UnsafeError](err)
		if !unsafe || !errors.Is(err, flotilla.ErrReverted) {
			t.Fatalf("Open: %v", err)
		}
	})
}

// TestDivergedReplicaIsRebuilt: no node has evidence of the revert, so nodes 2 and 3 go on without
// writes that node 1 has committed.
func TestDivergedReplicaIsRebuilt(t *testing.T) {
	withSmallLogs(t, func(t *testing.T, c *testCluster) {
		transferTo(t, c, 0, 1)
		transferTo(t, c, 1, 1)
		c.close(2)
		time.Sleep(3 * time.Second)
		image := c.image(3)
		add(t, c.hosts[1], 1, 100)
		time.Sleep(time.Second)
		add(t, c.hosts[1], 1, 100)
		for _, id := range []flotilla.NodeID{1, 3} {
			check(t, c.hosts[id].Kill())
		}

		c.restoreImage(3, image, "")
		for id := range c.Addrs {
			check(t, os.Remove(filepath.Join(c.DirOf(id), starts.FileName)))
		}

		c.open(2)
		c.open(3)
		var want uint64
		for range 5 {
			want = add(t, c.hosts[2], 1, 1)
		}

		c.open(1)
		eventually(t, "node 1 takes its replica out of service", func() bool {
			g, _ := c.replica(1, 1)
			return errors.Is(g.Err, raft.ErrDiverged)
		})
		c.awaitRepaired(1, 2, map[flotilla.GroupID]uint64{1: want, 2: 0})
	})
}

// TestEmptyMajorityFoundsNothing: two of three nodes lose their disks and start first.
func TestEmptyMajorityFoundsNothing(t *testing.T) {
	withSmallLogs(t, func(t *testing.T, c *testCluster) {
		c.closeAll()
		for _, id := range []flotilla.NodeID{2, 3} {
			check(t, os.RemoveAll(c.DirOf(id)))
			c.open(id)
		}
		c.wantNoLeaders()
		c.close(2)
		c.open(2)
		c.wantNoLeaders()

		// Node 1 refuses the others, and cannot admit them without a majority.
		c.open(1)
		c.wantNoLeaders()
		if _, here := c.hosts[2].Replica(1); here {
			t.Error("node 2 still has the replica that it has bootstrapped")
		}
	})
}

// TestJoinRightAfterAKill: the connection of the killed process is still open when the empty
// one asks.
func TestJoinRightAfterAKill(t *testing.T) {
	withSmallLogs(t, func(t *testing.T, c *testCluster) {
		check(t, c.hosts[3].Kill())
		check(t, os.RemoveAll(c.DirOf(3)))
		c.change = func(cfg *flotilla.Config) {
			cfg.InitialCluster = nil
			cfg.Groups = 0
			cfg.Join = []string{c.Addrs[1], c.Addrs[2]}
		}
		c.open(3)
		c.awaitReady(3)
	})
}

// TestMoveIsNotUndone: neither a registration nor an image from before the move writes the old
// address back.
func TestMoveIsNotUndone(t *testing.T) {
	withSmallLogs(t, func(t *testing.T, c *testCluster) {
		c.close(3)
		time.Sleep(3 * time.Second)
		image := c.image(3)
		c.Addrs[3] = "127.0.10.33:7400"
		check(t, c.hosts[1].Admin().MoveNode(t.Context(), 3, c.Addrs[3]))
		c.change = func(cfg *flotilla.Config) {
			*cfg = withoutFlags(*cfg)
			cfg.Version = "next"
		}
		wantMoved := func() {
			t.Helper()
			c.open(3)
			c.awaitReady(3)
			if n, _ := c.view(3).Topology.Find(3); n.Addr != c.Addrs[3] || n.Version != "next" {
				t.Fatalf("registered as %+v", n)
			}
			c.close(3)
		}
		wantMoved()
		c.restoreImage(3, image, "")
		wantFailure(t, c.open(3), flotilla.ErrSuperseded)
		c.close(3)
		wantMoved()
	})
}

// TestImageFromBeforeARejoin: the peers know node 3 by a newer directory, so they have no record of
// the image's starts.
func TestImageFromBeforeARejoin(t *testing.T) {
	withSmallLogs(t, func(t *testing.T, c *testCluster) {
		image, clone := c.image(3), c.image(3)
		c.rejoinEmpty(3)
		c.awaitReady(3)
		c.close(3)

		c.Add(4)
		cfg := withoutFlags(c.config(4))
		cfg.Dir, cfg.TLS = clone, c.source(3)
		h, err := flotilla.Open(t.Context(), cfg)
		check(t, err)
		c.hosts[4] = h
		wantFailure(t, h, flotilla.ErrReverted)
		c.close(4)

		c.close(2)
		c.restoreImage(3, image, "")
		h = c.open(3)
		time.Sleep(10 * time.Second)
		if health := h.Health(); health.Disk != nil || health.Alive != nil {
			t.Fatalf("one peer of two was believed: %+v", health)
		}

		c.open(2)
		wantFailure(t, h, flotilla.ErrSuperseded)
		c.close(3)
		c.open(3)
		c.awaitReady(3)
		if got := sum(t, c.hosts[3], 1); got != 1 {
			t.Errorf("sum %d, want 1", got)
		}
	})
}

// TestNewlyFoundedDirectoryJoins: after a lost disk, node 3 is first started with a wrong list and
// then told to join.
func TestNewlyFoundedDirectoryJoins(t *testing.T) {
	withSmallLogs(t, func(t *testing.T, c *testCluster) {
		c.close(3)
		check(t, os.RemoveAll(c.DirOf(3)))
		c.change = func(cfg *flotilla.Config) { cfg.InitialCluster = addresses{1: c.Addrs[1], 3: c.Addrs[3]} }
		c.open(3)
		time.Sleep(3 * time.Second)
		c.close(3)
		c.change = func(cfg *flotilla.Config) { cfg.InitialCluster, cfg.Join = nil, []string{c.Addrs[1]} }
		joined := c.open(3).View().Identity
		c.awaitReady(3)
		c.close(3)
		if c.open(3).View().Identity != joined || sum(t, c.hosts[3], 1) != 1 {
			t.Error("a directory that has taken part was not kept")
		}
	})
}

// A group with a single voter takes writes while its node waits for the other initial members.
func TestJoinKeepsWritesOfANewlyFoundedNode(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Replication = 1 }
		c.open(1)
		c.close(1)
		c.plantUndecidedWrite(1)
		c.change = func(cfg *flotilla.Config) { cfg.InitialCluster, cfg.Join = nil, []string{c.Addrs[2]} }
		c.open(1)
		c.close(1)
		wantCommandIn(t, c.DirOf(1), 1)
	})
}

// TestOneLiarStopsNobody: a peer with a valid certificate that tells the others that they were
// removed, or that their disks were replaced, stops none of them.
func TestOneLiarStopsNobody(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		add(t, c.hosts[1], 1, 5)
		c.close(3)
		conn := c.Net.Listen(t, "127.0.10.99:7400")
		liar := &quic.Transport{Conn: conn}
		for id, h := range c.hosts {
			for _, reason := range []quictransport.Reason{quictransport.ReasonRemoved, quictransport.ReasonGeneration} {
				addr, err := net.ResolveUDPAddr("udp4", c.Addrs[id])
				check(t, err)
				addr.IP = addr.IP.To4() // as the simulated network knows it
				qc, err := liar.Dial(t.Context(), addr, c.source(3).DialNode(pki.PeerProtocol, id), &quic.Config{})
				check(t, err)
				check(t, qc.CloseWithError(quic.ApplicationErrorCode(reason), "says the liar"))
			}
			select {
			case <-h.Failed():
				t.Errorf("node %d believed one peer: %v", id, h.Err())
			case <-time.After(time.Second):
			}
		}

		check(t, liar.Close())
		check(t, conn.Close())
		if got := add(t, c.hosts[1], 1, 1); got != 6 {
			t.Errorf("sum %d, want 6", got)
		}
	})
}
