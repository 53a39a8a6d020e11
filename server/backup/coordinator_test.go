//go:build integration

package backup_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/saved"
	"flotilla/internal/host/recovery"
	"flotilla/internal/testutil/testenv"
	"flotilla/kv"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

// twoOfFive starts five nodes with a backup. It returns keyspace "a", two of its voters, and the
// three other nodes.
func (c *cluster) twoOfFive(b catalog.Backup) (g flotilla.GroupID, stay, gone []flotilla.NodeID) {
	c.startAll()
	g = c.create("a")
	c.configure(b)
	r, _ := c.leader(g).Host.Replica(g)
	for id := range c.Addrs {
		stay = r.Voters[:2]
		if !slices.Contains(stay, id) {
			gone = append(gone, id)
		}
	}
	return g, stay, gone
}

func each(ids []flotilla.NodeID, do func(flotilla.NodeID)) {
	for _, id := range ids {
		do(id)
	}
}

func (c *cluster) recoverWithout(gone []flotilla.NodeID) {
	c.t.Helper()
	c.retry(func(ctx context.Context, s *ship.Shipper) error {
		_, err := recovery.Run(ctx, s.Host, ops.LostNodes{Nodes: gone})
		return err
	})
	c.wait(6 * contents.ShipInterval)
}

// dial returns a client of one node, which the caller must close.
func (c *cluster) dial(at flotilla.NodeID) *client.Client {
	c.t.Helper()
	testenv.EmptyPools()
	cl, err := client.Dial(c.t.Context(), client.Config{
		Endpoints: []string{c.Addrs[at]},
		TLS:       c.nodes[at].Host.TLS().DialNode(protocol.ALPN, 0),
		Conn:      c.Net.Listen(c.t, "127.0.10.99:7400"),
	})
	check(c.t, err)
	return cl
}

// expectPartialArchive saves keyspace g as `snapshot save --partial` does when group 0 and the only
// group of kv have no leader.
func (c *cluster) expectPartialArchive(at flotilla.NodeID, g flotilla.GroupID) {
	c.t.Helper()
	host := c.nodes[at].Host
	cl := c.dial(at)
	defer cl.Close()

	m := archive.Manifest{
		ClusterID: host.View().Identity.ClusterID,
		Cluster:   "test",
		Epoch:     host.Epoch(),
		Saved:     time.Now().UTC().Truncate(time.Second),
	}
	hollow, err := archive.Create(filepath.Join(c.Dir, "hollow.snap"), m, archive.Fresh)
	check(c.t, err)
	_, err = cl.SaveWithout(c.t.Context(), hollow, []flotilla.GroupID{0, 1, g}, nil)
	if e, ok := errors.AsType[*client.Error](err); !ok || e.Code != "no_leader" {
		c.t.Fatalf("saving an archive without any data returns %#v", err)
	}

	check(c.t, hollow.Abort())
	f, err := archive.Create(filepath.Join(c.Dir, "partial.snap"), m, archive.Fresh)
	check(c.t, err)
	headers, err := cl.SaveWithout(c.t.Context(), f, []flotilla.GroupID{0, 1}, nil)
	if err != nil || len(headers) != 3 || headers[2].Group != g {
		c.t.Fatalf("the archive has %+v: %v", headers, err)
	}

	var empty bytes.Buffer
	check(c.t, saved.WriteEmptyKV(&empty))
	want, err := snapshotstream.HeaderOf(headers[1].State, &empty, 256<<10)
	if err != nil || want.ID != headers[1].ID {
		c.t.Errorf("group 1 is no empty group of kv: %v", err)
	}
}

func TestBackupGoesOnWithoutGroup0(t *testing.T) {
	simulate(t, 5, func(t *testing.T, c *cluster) {
		g, stay, gone := c.twoOfFive(catalog.Backup{KeepSeconds: 300})
		each(gone, c.kill)
		past := []recordedState{c.writeAndExpect(g, "without group 0"), c.apply(g, put("k", "before the crash", 0))}
		c.killAll()
		for _, id := range stay { // this makes every group unverified
			check(t, os.RemoveAll(filepath.Join(c.DirOf(id), progress.PositionsFile)))
		}

		c.Start(stay...)
		past = append(past, c.writeAndExpect(g, "after a cold start"))
		c.expectPartialArchive(stay[0], g)
		c.wait(2 * contents.ShipInterval)
		if len(c.files("keyspaces/a/*/*changes*")) == 0 {
			t.Error("no node sorts the packs")
		}

		c.recoverWithout(gone)
		c.killAll()
		c.Start(stay...)
		past = append(past, c.writeAndExpect(g, "after the recovery"))
		c.wait(4 * contents.ShipInterval)
		c.timelines(1)
		for _, m := range past {
			c.expect("a", contents.Moment{Revision: m.revision}, m)
		}
		if marks := c.files("recoveries/[0-9]*"); len(marks) != 1 || c.findings() != nil {
			t.Errorf("marks %v, findings %v", marks, c.findings())
		}
	})
}

func TestRecoveryLeavesWhatItHasLostInTheBucket(t *testing.T) {
	for _, coldStart := range []bool{false, true} {
		simulate(t, 5, func(t *testing.T, c *cluster) {
			g, stay, gone := c.twoOfFive(catalog.Backup{})
			c.Partition(stay...)
			for _, id := range gone {
				ignoreHeartbeat(c.nodes[id]) // Or else they would stay out until the recovery.
			}
			c.wait(3 * contents.ShipInterval)
			unknown := c.apply(c.create("b"), put("k", "v", 0))
			c.wait(2 * contents.ShipInterval)
			each(gone, c.kill)
			if coldStart {
				c.killAll()
				c.Start(stay...)
			}

			c.writeAndExpect(g, "beside a keyspace that the catalog lacks")
			c.recoverWithout(gone)
			timelines := c.timelines(2)
			c.source.Timeline = timelines[1].ID
			c.writeAndExpect(g, "in the new life")
			c.source.Timeline = timelines[0].ID
			c.expect("b", contents.Moment{}, unknown)
		})
	}
}

func TestBackupFollowsAGroupThatIsRecoveredBehindIt(t *testing.T) {
	simulate(t, 3, func(t *testing.T, c *cluster) {
		ctx, command := t.Context(), kv.AppendCommand(nil, &kv.Command{Op: kv.OpOpen})
		saved := func() flotilla.Index {
			newest, err := newestSnapshots(ctx, c.reader())
			check(t, err)
			return newest[1].To
		}
		c.startAll()
		c.configure(catalog.Backup{EverySeconds: 60})
		// it leads neither group, so that the folder gets ahead of it in group 1 alone
		left := c.nodes[1]
		for left.Leads(0) || left.Leads(1) {
			left = c.nodes[left.Host.NodeID()+1]
		}

		self := left.Host.NodeID()
		gone := slices.DeleteFunc([]flotilla.NodeID{1, 2, 3}, func(id flotilla.NodeID) bool { return id == self })
		last, _, err := left.Host.Group(1).LogEnd()
		check(t, err)
		if began, err := left.Recovery.PrepareRecovery(ctx, ops.BackupLocation{}, 1, last); began || err != nil {
			t.Fatalf("a backup that is not ahead begins a life: %v, %v", began, err)
		}

		each(gone, func(id flotilla.NodeID) { c.Cut(self, id) })
		for range 20 {
			_, err := c.nodes[gone[0]].Host.Group(1).Propose(ctx, command)
			check(t, err)
		}

		c.wait(time.Minute + 2*contents.ShipInterval)
		lost := saved()
		each(gone, c.kill)
		c.recoverWithout(gone)
		c.timelines(1)
		plan, err := groupsAt(left.Host).PlanOne(ctx, 1)
		check(t, err)
		for _, want := range []bool{true, false} { // the command may be repeated
			if began, err := left.Recovery.PrepareRecovery(ctx, ops.BackupLocation{}, 1, plan.KeptUpTo); began != want || err != nil {
				t.Fatalf("a new life: %v, %v; want %v", began, err, want)
			}
		}

		check(t, recoverInPlace(ctx, groupsAt(left.Host), 1))
		c.wait(4 * contents.ShipInterval)
		timelines := c.timelines(2)
		c.source.Timeline = timelines[0].ID
		if saved() != lost {
			t.Errorf("the old life ends at %d, not at %d", saved(), lost)
		}

		c.source.Timeline = timelines[1].ID
		if saved() <= plan.KeptUpTo || saved() >= lost {
			t.Errorf("the new life ends at %d, not between %d and %d", saved(), plan.KeptUpTo, lost)
		}
	})
}

func TestNewLeaderShipsABacklogAtOnce(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.setBucketUp(false)
		m := c.apply(g, put("k", "v", 0))
		c.wait(contents.ShipInterval)
		c.kill(c.leader(g).Host.NodeID())
		c.setBucketUp(true)
		c.leader(g)
		c.wait(2 * local.PollInterval)
		c.expect("a", contents.Moment{}, m)
	})
}

func TestNextNodeSortsIfTheActingCoordinatorDoesNot(t *testing.T) {
	simulate(t, 5, func(t *testing.T, c *cluster) {
		_, stay, gone := c.twoOfFive(catalog.Backup{})
		each(gone, c.kill)
		c.wait(2 * contents.ShipInterval)
		next := c.nodes[stay[1]]
		next.Maintenance.SortIfOverdue(next.Host.View().Backup())
		packs := c.files("packs/*")
		if len(packs) == 0 {
			t.Fatal("it has sorted packs that are new")
		}
		check(t, os.Rename(packs[0], filepath.Join(c.source.URL, records.PackKey(
			next.Cluster(), 1, time.Now().Add(-2*local.SortInterval),
		))))
		next.Maintenance.SortIfOverdue(next.Host.View().Backup())
		if len(c.files("packs/*")) > 0 {
			t.Error("it has left an old pack")
		}
	})
}

// The folder has a catalog that the first recovery has lost. The second recovery alone would take
// it for the cluster's own.
func TestEveryRecoveryIsReconciledOnce(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.create("a")
		c.configure(catalog.Backup{})
		c.wait(2 * contents.ShipInterval)
		n := c.nodes[1]
		folder, err := n.Open(n.Host.View().Backup())
		check(t, err)
		agrees := func(forks ...catalog.Fork) bool {
			view, last := *n.Host.View(), forks[len(forks)-1]
			view.Groups = append([]catalog.Group(nil), view.Groups...)
			view.Groups[0].Recovery = catalog.Recovery{Index: last.Shared + 1, Epoch: last.Epoch, Forks: forks}
			check(t, n.Reconciler.Reconcile(t.Context(), folder, &view))
			return n.Reconciler.IsReconciled(&view)
		}
		if !agrees(catalog.Fork{Epoch: 10, Shared: 1000}) ||
			!agrees(catalog.Fork{Epoch: 10, Shared: 1}, catalog.Fork{Epoch: 20, Shared: 2000}) {
			t.Error("a recovery that has its mark is held against later catalogs")
		}
		if agrees(catalog.Fork{Epoch: 30, Shared: 1}, catalog.Fork{Epoch: 40, Shared: 3000}) {
			t.Error("the second recovery hides what the first has lost")
		}
	})
}

func groupsAt(h *flotilla.Host) recovery.Groups {
	return recovery.Groups{At: h}
}

// recoverInPlace recovers one group from its survivors, whatever the backup has.
func recoverInPlace(ctx context.Context, gs recovery.Groups, id flotilla.GroupID) error {
	reply, err := gs.Recover(ctx, ops.LostGroups{Groups: []flotilla.GroupID{id}, WithoutBackup: true})
	if err == nil && !reply.Groups[0].Done {
		err = fmt.Errorf("group %d is not back: %s", id, reply.Groups[0].Problem)
	}
	return err
}
