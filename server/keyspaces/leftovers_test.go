//go:build integration

package keyspaces_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/recovery/asidesave"
	"flotilla/internal/replica/kept"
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
		}, flotilla.KeyspaceDir, "log", "snap")
		time.Sleep(2 * time.Minute)

		c.wantValue("shop", "only here")
		if items, err := c.Node(1).Host.ListAside(t.Context()); err != nil || len(items) > 0 {
			t.Errorf("the node keeps %+v, %v", items, err)
		}
	})
}
