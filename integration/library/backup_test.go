package library_test

import (
	"bytes"
	"path/filepath"
	"testing"
	"time"

	"flotilla"
	"flotilla/snapshotstream/archive"
)

func withDurableCounters(cfg *flotilla.Config) {
	cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &durableCounter{} }
}

// save has every group exported into one archive, and returns its path and the epoch when it began.
func (c *testCluster) save() (path string, epoch flotilla.Epoch) {
	c.t.Helper()
	st := c.hosts[1].Status()
	path, epoch = filepath.Join(c.Dir, "backup"), st.Epoch
	f, err := archive.Create(path, archive.Manifest{
		ClusterID: c.hosts[1].View().Identity.ClusterID,
		Cluster:   st.Cluster,
		Epoch:     epoch,
		Saved:     time.Unix(time.Now().Unix(), 0).UTC(),
	}, archive.Fresh)
	check(c.t, err)
	for id, more := f.Next(); more; id, more = f.Next() {
		var b bytes.Buffer
		exportAnywhere(c.t, c, id, &b)
		_, err := f.Add(&b)
		check(c.t, err)
	}
	check(c.t, f.Commit())
	return path, epoch
}

// restoredFrom is a cluster of n nodes that were made from an archive of c, and are opened without
// an initial cluster.
func (c *testCluster) restoredFrom(path string, n int) *testCluster {
	c.t.Helper()
	b := c.another(n)
	b.change = withDurableCounters
	b.CA = c.CA
	b.restore(path)
	return b
}

func (c *testCluster) restore(path string) {
	c.t.Helper()
	now := time.Now()
	for id := range c.Addrs {
		_, err := flotilla.Restore(c.t.Context(), flotilla.RestoreConfig{
			BumpTime: now,
			Archive:  path,
			Dir:      c.DirOf(id),
			NodeID:   id,
			Nodes:    c.Addrs,
			TLS:      c.source(id),
		})
		check(c.t, err)
	}
	change := c.change
	c.change = func(cfg *flotilla.Config) {
		change(cfg)
		cfg.InitialCluster, cfg.Groups = nil, 0
	}
}

// A restore onto any number of nodes has the saved data. It can be read at each node and written,
// is replicated as the settings say, and survives a restart. Writes after the save are absent. The
// epoch is above all that the old cluster has used, and keeps rising.
func TestRestoredCluster(t *testing.T) { simulated(t, 3, testRestoredCluster) }

func testRestoredCluster(t *testing.T, a *testCluster) {
	a.change = withDurableCounters
	a.openAll()
	want := map[flotilla.GroupID]uint64{}
	for id := range a.hosts {
		want[1], want[2] = add(t, a.hosts[id], 1, 5), add(t, a.hosts[id], 2, 700)
	}

	path, saved := a.save()
	add(t, a.hosts[1], 1, 1000)
	last := a.hosts[1].Epoch()
	a.closeAll()
	for _, n := range []int{1, 3, 5} {
		b := a.restoredFrom(path, n)
		b.openAll()
		for id := range b.hosts {
			for g, sumOf := range want {
				if got := sum(t, b.hosts[id], g); got != sumOf {
					t.Errorf("%d nodes: node %d reads %d of group %d, %d was saved", n, id, got, g, sumOf)
				}
			}
			if e := b.hosts[id].Epoch(); e <= saved || e <= last {
				t.Errorf("epoch %d after %d", e, last)
			}
		}

		if got := add(t, b.hosts[1], 1, 1); got != want[1]+1 {
			t.Errorf("the first write makes %d of %d", got, want[1])
		}
		for _, g := range b.hosts[1].Status().Groups {
			if g.ID != 0 && len(g.Voters) != min(3, n) {
				t.Errorf("%d nodes: %+v", n, g)
			}
		}

		before := b.hosts[1].Epoch()
		b.closeAll()
		b.openAll()
		if got := sum(t, b.hosts[1], 1); got != want[1]+1 {
			t.Errorf("after a restart: %d", got)
		}

		// an election was needed, and its epoch is on its way
		often.Wait(t.Context(), func() bool { return b.hosts[1].Epoch() > before })
		b.closeAll()
	}
}
