//go:build integration

package keyspaces_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/replica/kept"
	"flotilla/internal/host/replica/owner"
	"flotilla/internal/operator/asidesave"
	"flotilla/internal/testutil/sparse"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

// revertAllBut calls meanwhile, and then restarts the node with its directory as it was before,
// except for the given parts.
func (c oneNode) revertAllBut(meanwhile func(), parts ...string) {
	dir, image := c.Node(1).Dir, filepath.Join(c.t.TempDir(), "image")
	c.Kill(1)
	c.ok(nil, os.CopyFS(image, sparse.DirFS(dir)))
	c.Restart(1)
	meanwhile()
	for _, id := range c.Node(1).Keyspaces.Store().Groups() {
		c.ok(nil, c.Node(1).Keyspaces.Store().Lookup(id).Flush())
	}
	c.Kill(1)
	for _, part := range parts {
		c.ok(nil, os.RemoveAll(filepath.Join(image, part)))
		c.ok(nil, os.Rename(filepath.Join(dir, part), filepath.Join(image, part)))
	}
	c.ok(nil, os.RemoveAll(dir))
	c.ok(nil, os.Rename(image, dir))
	c.Restart(1)
}

func (c oneNode) wantValue(keyspace, value string) {
	c.t.Helper()
	r, err := pb.NewKVClient(c.Dial(1, keyspace)).Range(c.t.Context(), &pb.RangeRequest{Key: []byte("k")})
	if err != nil || len(r.Kvs) != 1 || string(r.Kvs[0].Value) != value {
		c.t.Errorf("%s has %v, %v; want %q", keyspace, r, err, value)
	}
}

func TestFileThatNoCatalogNamesOutlivesANewKeyspaceWithItsID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := oneNode{etcdtest.Simulate(t, etcdtest.Options{}), t}, t.Context()
		var id flotilla.GroupID
		c.revertAllBut(func() {
			id = c.Create("shop")
			c.put("shop", "only here")
		}, flotilla.KeyspaceDir)
		if c.Create("mail") != id {
			t.Fatal("the old catalog has not given the id out again")
		}
		c.put("mail", "another tenant's")
		time.Sleep(2 * time.Minute)

		items, err := c.Node(1).Host.ListAside(ctx)
		want := flotilla.AsideGroup{ID: id, Keyspace: "group-" + id.String(), Standing: string(ops.AsideUnknown)}
		if err != nil || len(items) != 1 || len(items[0].Groups) != 1 || items[0].Groups[0] != want {
			t.Fatalf("the node keeps %+v, %v", items, err)
		}
		request := asidesave.Request{Node: 1, Path: items[0].Path, File: filepath.Join(t.TempDir(), "saved")}
		saved, err := asidesave.Save(ctx, kept.Client{Sender: c.Client()}, request)
		if err != nil || len(saved.Saved) != 1 || saved.Saved[0] != (ops.AsideGroup{ID: want.ID, Keyspace: want.Keyspace, Status: ops.AsideUnknown}) {
			t.Errorf("the save gives %+v, %v", saved, err)
		}
		c.wantValue("mail", "another tenant's")
	})
}

func TestKeyspaceServesOnceAnOldCatalogHasAppliedItsLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := oneNode{etcdtest.Simulate(t, etcdtest.Options{}), t}
		c.revertAllBut(func() {
			c.Create("shop")
			c.put("shop", "only here")
		}, flotilla.KeyspaceDir, "log", "snap", owner.ProofFile)
		time.Sleep(2 * time.Minute)

		c.wantValue("shop", "only here")
		if items, err := c.Node(1).Host.ListAside(t.Context()); err != nil || len(items) > 0 {
			t.Errorf("the node keeps %+v, %v", items, err)
		}
	})
}

// putAndStop puts the values, writes the keyspace's file, and kills the node.
func (c oneNode) putAndStop(keyspace string, id flotilla.GroupID, values ...string) {
	for _, value := range values {
		c.put(keyspace, value)
	}
	testenv.Must(c.t, c.Node(1).Keyspaces.Store().Lookup(id).Flush())
	c.Kill(1)
}

// runClone starts a copy of the stopped node's directory, and calls use, which must stop it. It
// returns a function that exchanges the keyspaces' folders of the two.
func (c oneNode) runClone(dir string, use func()) (exchangeVolumes func()) {
	image, other := filepath.Join(c.t.TempDir(), "image"), filepath.Join(c.t.TempDir(), "other")
	volume := filepath.Join(dir, flotilla.KeyspaceDir)
	testenv.Must(c.t, os.CopyFS(image, sparse.DirFS(dir)))
	c.Restart(1)
	use()
	testenv.Must(c.t, errors.Join(os.Rename(volume, other), os.RemoveAll(dir), os.Rename(image, dir)))
	return func() {
		testenv.Must(c.t, errors.Join(os.Rename(volume, image), os.Rename(other, volume), os.Rename(image, other)))
	}
}

// The clone's file is behind the node's log, so that nothing else shows it to be foreign.
func TestKeyspaceFileOfACloneIsSetAside(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := oneNode{etcdtest.Simulate(t, etcdtest.Options{}), t}
		shop, idle, dir := c.Create("shop"), c.Create("idle"), c.Node(1).Dir
		c.putAndStop("idle", idle, "from before the clone")
		exchangeVolumes := c.runClone(dir, func() { c.putAndStop("shop", shop, "lab", "lab", "lab") })
		c.Restart(1)
		c.putAndStop("shop", shop, "real", "real", "real")

		exchangeVolumes()
		c.Restart(1)
		c.wantValue("shop", "real")
		c.wantValue("idle", "from before the clone")
		if items, err := c.Node(1).Host.ListAside(t.Context()); err != nil || len(items) != 1 || items[0].Kind != "foreign" {
			t.Errorf("the node keeps %+v, %v", items, err)
		}
	})
}

// At the first wrong mount the clone's file is ahead of the log, and stays.
func TestVolumeOfACloneStaysForeignAfterAStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := oneNode{etcdtest.Simulate(t, etcdtest.Options{}), t}
		shop, dir := c.Create("shop"), c.Node(1).Dir
		c.putAndStop("shop", shop, "first")
		exchangeVolumes := c.runClone(dir, func() { c.putAndStop("shop", shop, slices.Repeat([]string{"lab"}, 9)...) })
		exchangeVolumes()
		c.Restart(1)
		c.Kill(1)

		exchangeVolumes()
		c.Restart(1)
		c.putAndStop("shop", shop, slices.Repeat([]string{"real"}, 9)...)
		exchangeVolumes()
		c.Restart(1)
		c.wantValue("shop", "real")
		if files, _ := filepath.Glob(fileOf(c.Node(1), shop) + ".foreign-*"); len(files) != 1 {
			t.Errorf("the foreign files are %q", files)
		}
	})
}

// The volume is another cluster's, whose keyspace has the id of one that this cluster has deleted.
func TestForeignFileIsNotTakenForThatOfADeletedKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := oneNode{etcdtest.Simulate(t, etcdtest.Options{}), t}
		other := oneNode{c.Beside(etcdtest.Options{}), t}
		other.Create("first") // c has the keyspace "default" under that id
		id := other.Create("shop")
		other.put("shop", "only here")
		testenv.Must(t, other.Node(1).Keyspaces.Store().Lookup(id).Flush())
		content, err := os.ReadFile(fileOf(other.Node(1), id))
		testenv.Must(t, err)

		if c.Create("gone") != id {
			t.Fatal("the keyspaces have different ids")
		}
		testenv.Must(t, c.Client().DeleteKeyspace(t.Context(), "gone"))
		time.Sleep(time.Minute)
		path := fileOf(c.Node(1), id)
		c.Kill(1)
		testenv.Must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		testenv.Must(t, os.WriteFile(path, content, 0o600))
		c.Restart(1)
		if items, err := c.Node(1).Host.ListAside(t.Context()); err != nil || len(items) != 1 || items[0].Kind != "foreign" {
			t.Errorf("the node keeps %+v, %v", items, err)
		}
	})
}

func TestFileOfAKeyspaceThatHasMovedAwayWaitsForItsQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := oneNode{etcdtest.Simulate(t, etcdtest.Options{Nodes: 3}), t}, t.Context()
		id := c.Create("shop")
		c.put("shop", "old")
		time.Sleep(2 * time.Minute) // the files are written
		contents := map[flotilla.NodeID][]byte{}
		for _, n := range c.Running() {
			contents[n], _ = os.ReadFile(fileOf(c.Node(n), id))
		}
		testenv.Must(t, c.Client().SetKeyspace(ctx, "shop", "replication", "1"))
		time.Sleep(time.Minute)
		g, _ := c.Node(1).Host.View().FindGroup(id)
		member := g.Members.Voters[0]
		former := member%3 + 1
		path := fileOf(c.Node(former), id)

		c.Kill(member)
		c.Kill(former)
		testenv.Must(t, os.WriteFile(path, contents[former], 0o600))
		c.Restart(former)
		time.Sleep(2 * time.Minute)
		if _, err := os.Stat(path); err != nil {
			t.Fatalf("what may be the last copy: %v", err)
		}

		c.Restart(member)
		time.Sleep(time.Minute)
		items, err := c.Node(former).Host.ListAside(ctx)
		if _, missing := os.Stat(path); missing == nil || err != nil || len(items) > 0 {
			t.Errorf("beside a quorum the file gives %v, and the node keeps %+v, %v", missing, items, err)
		}
	})
}

func fileOf(n *etcdtest.Node, id flotilla.GroupID) string {
	return filepath.Join(n.Dir, flotilla.KeyspaceDir, id.String()+".tree")
}
