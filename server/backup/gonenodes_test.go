//go:build integration

package backup_test

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/recovery"
	"flotilla/internal/inside"
	"flotilla/internal/testutil/sparse"
	"flotilla/raft/wire"
	"flotilla/server/backup"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
	"flotilla/server/backup/internal/timeline"
)

// giveUpRunning recovers node 1 and all its groups without nodes 2 and 3, which go on as a cluster
// that is cut off from it. It returns the keyspace "a" and those nodes.
func (c *cluster) giveUpRunning() (flotilla.GroupID, *cluster) {
	c.t.Helper()
	g := c.createBackedUp("a")
	c.writeAndExpect(g, "shared")
	c.wait(2 * contents.ShipInterval)
	lost := *c
	lost.nodes = map[flotilla.NodeID]*ship.Shipper{2: c.nodes[2], 3: c.nodes[3]}
	lost.Cluster = new(*c.Cluster)
	lost.Nodes = lost.nodes
	for id := range lost.nodes {
		delete(c.nodes, id)
		c.Cut(1, id)
	}
	// Only the markers are to stop the lost nodes.
	for _, s := range lost.nodes {
		ignoreHeartbeat(s)
	}
	c.wait(contents.HeartbeatLapse + contents.ShipInterval)

	_, err := recovery.Run(c.t.Context(), c.nodes[1].Host, ops.LostNodes{Nodes: []flotilla.NodeID{2, 3}})
	check(c.t, err)
	_, err = groupsAt(c.nodes[1].Host).Recover(c.t.Context(), ops.LostGroups{Groups: []flotilla.GroupID{1, g}})
	check(c.t, err)
	c.wait(4 * contents.ShipInterval)
	return g, &lost
}

// ignoreMarkers keeps the nodes from looking for markers, as if their uploads were under way.
func (c *cluster) ignoreMarkers() {
	for _, s := range c.nodes {
		s.Gate.Turn <- struct{}{}
		// A node that has not uploaded anything yet would list the markers once.
		view := s.Host.View()
		s.Gate.Location = local.FolderOf(view.Backup())
		s.Gate.Members = timeline.MembersOf(view)
		s.Gate.CheckedAt = time.Now().Add(time.Hour)
		<-s.Gate.Turn
	}
}

// sortBeforeNextSearch lets the lost nodes save a catalog with save, and has node 1 sort before it
// looks for their uploads again. The sorting deletes the catalog's intent.
func (c *cluster) sortBeforeNextSearch(save func()) {
	c.t.Helper()
	gone := c.nodes[1].Gone
	markers := gone.Marked.Load()
	// Old markers make the pause between two searches as long as it gets.
	aged := *markers
	aged.ReadAt = time.Now().Add(-timeline.GoneWatchShare * local.MarkerCheckInterval)
	gone.Marked.Store(&aged)
	defer gone.Marked.Store(markers)

	save()
	c.wait(3 * contents.ShipInterval)
	c.sort()
	if intents := c.files("intents/*"); len(intents) > 0 {
		c.t.Fatalf("the sorting has left the intents %q", intents)
	}
}

func TestGoneNodesChangeNothing(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g, lost := c.giveUpRunning()
		defer lost.killAll()
		objects := func() []string { return slices.Concat(c.files("*/*"), c.files("*/*/*"), c.files("*/*/*/*")) }
		before := objects()

		lost.apply(g, put("k", "lost", 0))
		lost.create("b")
		lost.wait(2 * contents.ShipInterval)
		s := lost.leader(g)
		for _, task := range []func() error{
			func() error { return s.Maintenance.RunMaintenanceWork(s.Host.View().Backup(), s.Sorter.SortPacks) },
			func() error { return s.Gate.RunWork(local.WorkAuditing, s.Host.View().Backup(), s.Auditor.Audit) },
		} {
			if err := task(); !errors.Is(err, timeline.ErrShutOut) {
				t.Errorf("a task of a lost coordinator ends with %v", err)
			}
		}
		if after := objects(); !slices.Equal(before, after) {
			t.Errorf("the lost nodes have changed the folder from\n%q to\n%q", before, after)
		}
		if !slices.Contains(lost.findings(), "backup_failing") {
			t.Errorf("the lost nodes have the findings %v", lost.findings())
		}

		c.writeAndExpect(g, "recovered")
		c.timelines(1)
	})
}

// If group 0 keeps its quorum, no epoch tells the lost nodes from the others.
func TestGoneMarkerStopsOnlyItsNode(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		to := c.openTarget()
		check(t, to.Bucket.Put(t.Context(), records.GoneMarker{Node: 12}.Key(to.TimelineID), strings.NewReader("")))
		for node, want := range map[flotilla.NodeID]error{1: nil, 12: timeline.ErrShutOut} {
			if err := timeline.CheckNotShutOut(t.Context(), to, c.nodes[1].Host.View(), node); !errors.Is(err, want) {
				t.Errorf("node %d gets %v", node, err)
			}
		}
	})
}

func TestClusterLeavesAFolderThatGoneNodesWriteTo(t *testing.T) {
	changeCatalog := func(lost *cluster) {
		for i := range 20 {
			check(lost.t, inside.Admin(lost.nodes[2].Host).SetKeyspaceOpen(lost.t.Context(), "a", i%2 == 1))
		}
	}
	for name, write := range map[string]func(c, lost *cluster, g flotilla.GroupID){
		"a pack":    func(_, lost *cluster, g flotilla.GroupID) { lost.apply(g, put("k", "lost", 0)) },
		"a catalog": func(_, lost *cluster, _ flotilla.GroupID) { changeCatalog(lost) },
		"a catalog before a sorting": func(c, lost *cluster, _ flotilla.GroupID) {
			c.sortBeforeNextSearch(func() { changeCatalog(lost) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 3, func(t *testing.T, c *cluster) {
				g, lost := c.giveUpRunning()
				defer lost.killAll()
				lost.ignoreMarkers()
				write(c, lost, g)
				c.wait(5 * contents.ShipInterval)

				c.source.Timeline = c.timelines(2)[1].ID
				// The new timeline gets the group of kv only once that has a leader again.
				err := recoverInPlace(t.Context(), groupsAt(c.nodes[1].Host), 1)
				check(t, err)
				c.writeAndExpect(g, "recovered")
				// The lost nodes have acknowledged what they have uploaded.
				if _, faults := c.verify(); faults != nil || !slices.Equal(c.findings(), []string{"backup_left_behind"}) {
					t.Errorf("verify finds %v, and status %v", faults, c.findings())
				}
			})
		})
	}
}

// growCatalogLog adds empty entries to group 0, as each export does, until it has the index to.
func (c *cluster) growCatalogLog(to wire.Index) {
	s := c.leader(wire.MetadataGroup)
	for meta, _ := s.Host.Replica(wire.MetadataGroup); meta.Applied < to; {
		header, err := s.Host.Group(wire.MetadataGroup).Export(c.t.Context(), io.Discard)
		check(c.t, err)
		meta.Applied = header.Index
	}
}

// The lost nodes open a keyspace, and save that at an index which the survivors have reached. All
// indexes count from the survivors' saved position, which is one above the key of their catalog.
func TestCatalogOfGoneNodesDoesNotStayTheNewest(t *testing.T) {
	for name, at := range map[string]struct {
		// commands of the survivors leave nothing to save, and empty entries follow them.
		commands int
		// lost is the index of the lost nodes' catalog.
		lost wire.Index
		// sorted puts a sorting between that catalog and the next search.
		sorted bool
	}{
		"at the saved position":   {0, 0, false},
		"before the last command": {4, 2, false},
		"after the last command":  {4, 8, false},
		"before a sorting":        {4, 8, true},
	} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 3, func(t *testing.T, c *cluster) {
				_, lost := c.giveUpRunning()
				defer lost.killAll()
				lost.ignoreMarkers()
				s, ctx := c.nodes[1], t.Context()
				saved, _, _ := s.Positions.Position(wire.MetadataGroup)
				for i := range at.commands {
					check(t, inside.Admin(s.Host).SetKeyspaceOpen(ctx, "a", i%2 == 0))
				}
				c.growCatalogLog(saved.Index + 10)
				lost.growCatalogLog(saved.Index + at.lost - 1)
				save := func() { check(t, inside.Admin(lost.nodes[2].Host).SetKeyspaceOpen(ctx, "a", true)) }
				if at.sorted {
					c.sortBeforeNextSearch(save)
				} else {
					save()
				}
				c.wait(6 * contents.ShipInterval)

				r := c.reader()
				catalogs, err := r.Stored().FindSnapshots(ctx, wire.MetadataGroup, contents.WholeHistory)
				check(t, err)
				if !slices.ContainsFunc(catalogs, func(p contents.Piece) bool { return p.To == saved.Index+at.lost }) {
					t.Fatalf("the lost nodes have saved nothing: %+v", catalogs)
				}
				newest, _, err := r.Stored().LastCatalog(ctx, catalogs)
				check(t, err)
				if len(newest.Recovery().Gone) == 0 {
					t.Errorf("the newest catalog, at index %d, is that of the lost nodes", newest.State.Index)
				}

				c.wait(6 * contents.ShipInterval)
				later, err := c.reader().Stored().FindSnapshots(ctx, wire.MetadataGroup, contents.WholeHistory)
				check(t, err)
				if len(later) != len(catalogs) {
					t.Errorf("the survivors keep saving: %d catalogs after %d", len(later), len(catalogs))
				}
				c.timelines(1)
			})
		})
	}
}

func TestCloneThatRunsBesideItsOriginalIsNotTheLatest(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.create("a")
		c.configure(catalog.Backup{})
		c.killAll()
		clone := newCluster(t, 1)
		defer clone.killAll()
		clone.CA, clone.source = c.CA, c.source
		check(t, os.CopyFS(clone.DirOf(1), sparse.DirFS(c.DirOf(1))))

		c.startAll()
		c.writeAndExpect(g, "before the clone starts")
		// An original of version 0.9 has no heartbeat.
		ignoreHeartbeat(c.nodes[1])
		check(t, os.RemoveAll(filepath.Join(c.source.URL, "heartbeats")))
		clone.startAll()
		// The original is to write within handOverTime, which is no excuse after a revert.
		for waited := time.Duration(0); len(c.files("groups/0")) < 2 && waited < time.Minute; waited += time.Second {
			c.wait(time.Second)
		}
		c.timelines(2)
		latest := backup.Source{Location: c.source.Location, Timeline: contents.LatestTimeline}
		r, err := backup.Open(t.Context(), latest)
		check(t, err) // So far this looks like a revert of the disks.
		r.Close()

		c.apply(g, put("k", "beside the clone", 0))
		c.wait(contents.ShipInterval)
		if _, err := backup.Open(t.Context(), latest); !errors.Is(err, contents.ErrNoMoment) {
			t.Errorf("the choice of the latest life ends with %v", err)
		}
		c.sort()
		if _, err := backup.Open(t.Context(), latest); !errors.Is(err, contents.ErrNoMoment) {
			t.Errorf("after a sorting, the choice of the latest life ends with %v", err)
		}
	})
}

// A recovery that is rehearsed on a clone of one disk leaves such markers, while all members
// answer.
func TestStatusShowsThatACloneWasRecovered(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		to := c.openTarget()
		check(t, to.Bucket.Put(t.Context(), records.ReconciledKey(to.TimelineID, wire.MaxNumber), strings.NewReader("")))
		c.wait(timeline.ShutOutListingLasts)
		packs := c.files("packs/*")
		c.apply(g, put("k", "v", 0))
		c.wait(2 * contents.ShipInterval)
		if !slices.Contains(c.findings(), "backup_failing") || !slices.Equal(packs, c.files("packs/*")) {
			t.Errorf("the findings are %v, and the packs have gone from %q to %q", c.findings(), packs, c.files("packs/*"))
		}
	})
}
