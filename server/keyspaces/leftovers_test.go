//go:build integration

package keyspaces_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/recovery/asidesave"
	"flotilla/internal/replica/kept"
	"flotilla/internal/replica/owner"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

// revertAllBut calls meanwhile, and then restarts the node with its directory as it was before,
// except for the given parts.
func (c oneNode) revertAllBut(meanwhile func(), parts ...string) {
	dir, image := c.Node(1).Dir, filepath.Join(c.t.TempDir(), "image")
	c.Kill(1)
	c.ok(nil, os.CopyFS(image, os.DirFS(dir)))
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
	testenv.Bubble(t, func(t *testing.T) {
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
		want := flotilla.AsideGroup{ID: id, Keyspace: "group-" + id.String(), Standing: ops.StandingUnknown}
		if err != nil || len(items) != 1 || len(items[0].Groups) != 1 || items[0].Groups[0] != want {
			t.Fatalf("the node keeps %+v, %v", items, err)
		}
		request := asidesave.Request{Node: 1, Path: items[0].Path, File: filepath.Join(t.TempDir(), "saved")}
		saved, err := asidesave.Save(ctx, kept.Client{Sender: c.Client()}, request)
		if err != nil || len(saved.Saved) != 1 || saved.Saved[0] != want {
			t.Errorf("the save gives %+v, %v", saved, err)
		}
		c.wantValue("mail", "another tenant's")
	})
}

func TestKeyspaceServesOnceAnOldCatalogHasAppliedItsLog(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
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

// The clone's file is behind the node's log, so that nothing else shows it to be foreign.
func TestKeyspaceFileOfACloneIsSetAside(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := oneNode{etcdtest.Simulate(t, etcdtest.Options{}), t}
		shop, idle := c.Create("shop"), c.Create("idle")
		putAndStop := func(keyspace string, id flotilla.GroupID, values ...string) {
			for _, value := range values {
				c.put(keyspace, value)
			}
			testenv.Must(t, c.Node(1).Keyspaces.Store().Lookup(id).Flush())
			c.Kill(1)
		}
		dir, image, lab := c.Node(1).Dir, filepath.Join(t.TempDir(), "image"), filepath.Join(t.TempDir(), "lab")
		volume := filepath.Join(dir, flotilla.KeyspaceDir)
		putAndStop("idle", idle, "from before the clone")
		testenv.Must(t, os.CopyFS(image, os.DirFS(dir)))
		c.Restart(1)
		putAndStop("shop", shop, "lab", "lab", "lab")
		testenv.Must(t, errors.Join(os.Rename(volume, lab), os.RemoveAll(dir), os.Rename(image, dir)))

		c.Restart(1)
		putAndStop("shop", shop, "real", "real", "real")
		testenv.Must(t, errors.Join(os.RemoveAll(volume), os.Rename(lab, volume)))
		c.Restart(1)
		c.wantValue("shop", "real")
		c.wantValue("idle", "from before the clone")
		if items, err := c.Node(1).Host.ListAside(t.Context()); err != nil || len(items) != 1 || items[0].Kind != "foreign" {
			t.Errorf("the node keeps %+v, %v", items, err)
		}
	})
}

// The volume is another cluster's, whose keyspace has the id of one that this cluster has deleted.
func TestForeignFileIsNotTakenForThatOfADeletedKeyspace(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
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
	testenv.Bubble(t, func(t *testing.T) {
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
