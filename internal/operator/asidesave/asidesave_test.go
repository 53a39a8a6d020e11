package asidesave_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/host/replica/kept"
	"flotilla/internal/inside"
	"flotilla/internal/operator/asidesave"
	"flotilla/server/etcd/etcdtest"
	"flotilla/snapshotstream/archive"
)

const orders = 20

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// rejoined returns a cluster whose node 3 has set its whole directory aside, without the files in
// lost, and has joined again. That folder has the keyspace shop.
func rejoined(t *testing.T, lost ...string) *etcdtest.Cluster {
	c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
	c.Create("shop")
	kv := pb.NewKVClient(c.Dial(3, "shop"))
	for n := range orders {
		_, err := kv.Put(t.Context(), &pb.PutRequest{Key: fmt.Append(nil, "order-", n)})
		must(t, err)
	}
	time.Sleep(time.Second)

	dir := c.Node(3).Dir
	c.Kill(3)
	for _, name := range lost {
		must(t, os.Remove(filepath.Join(dir, name)))
	}
	entries, err := os.ReadDir(dir)
	must(t, err)
	var names []string
	for _, e := range entries {
		names = append(names, e.Name())
	}
	_, err = aside.Move(dir, aside.Superseded, names...)
	must(t, err)
	c.Restart(3)
	must(t, c.Node(3).Host.WaitReady(t.Context()))
	return c
}

func findingsOf(t *testing.T, native *client.Client) []protocol.Finding {
	status, err := native.Survey(t.Context())
	must(t, err)
	return slices.DeleteFunc(status.Findings, func(f protocol.Finding) bool { return f.Code != "data_set_aside" })
}

// restore makes the keyspace "copy" of shop in the archive, and returns its number of keys.
func restore(t *testing.T, c *etcdtest.Cluster, native *client.Client, file string) int64 {
	f, err := os.Open(file)
	must(t, err)
	defer f.Close()
	saved, err := archive.NewReader(f)
	must(t, err)
	id, found := saved.Catalog().Keyspace("shop")
	if !found {
		t.Fatalf("the archive has %v", saved.Catalog().Keyspaces())
	}
	for {
		g, err := saved.Next()
		must(t, err)
		if g.Group == id {
			_, err := native.RestoreKeyspace(t.Context(), "copy", g, client.RestoreOptions{State: true})
			must(t, err)
			break
		}
	}
	all := &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}
	keys, err := pb.NewKVClient(c.Dial(1, "copy")).Range(t.Context(), all)
	must(t, err)
	return keys.Count
}

func TestFindingLeadsToAKeyspaceWithTheKeys(t *testing.T) {
	for name, lost := range map[string][]string{"whole": nil, "without a catalog": {"catalog.db"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := rejoined(t, lost...)
				native := c.Client()
				found := findingsOf(t, native)
				const advice = "`flotilla aside save aside/1 aside-3-1.snap --node 3` and `flotilla keyspace restore "
				if len(found) != 1 || !strings.Contains(found[0].Text, "shop") || !strings.Contains(found[0].Next, advice) {
					t.Fatalf("the findings are %v", found)
				}

				// This is what a deletion of the keyspace asks.
				nodes := kept.Client{Sender: native}
				places, err := kept.AskAll(t.Context(), nodes, ops.AsideQuery{Keyspaces: []string{"shop"}})
				must(t, err)
				if len(places.Items) != 1 || places.Items[0].Node != 3 || len(places.Unasked) > 0 {
					t.Fatalf("the places are %+v", places)
				}
				file := filepath.Join(t.TempDir(), "saved.snap")
				_, err = asidesave.Save(t.Context(), nodes, asidesave.Request{Node: 3, Path: "aside/1", File: file})
				must(t, err)
				if keys := restore(t, c, native, file); keys != orders {
					t.Errorf("the copy has %d keys, want %d", keys, orders)
				}
				if left, _ := os.ReadDir(filepath.Dir(file)); len(left) != 1 {
					t.Errorf("the save has left %v", left)
				}

				_, err = nodes.Discard(t.Context(), ops.AsideRequest{Node: 3, Path: "aside/1", Stamp: places.Items[0].Stamp})
				must(t, err)
				time.Sleep(5 * time.Second)
				if found := findingsOf(t, native); len(found) > 0 {
					t.Errorf("after the discard, the findings are %v", found)
				}
			})
		})
	}
}

func TestFolderIsSavedAndDiscardedWithoutAQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := rejoined(t)
		c.Kill(1)
		c.Kill(2)
		time.Sleep(30 * time.Second)
		native := c.Client()
		if found := findingsOf(t, native); len(found) != 1 {
			t.Errorf("the findings are %v", found)
		}
		nodes := kept.Client{Sender: native}
		all, err := kept.AskAll(t.Context(), nodes, ops.AsideQuery{})
		must(t, err)
		if len(all.Items) != 1 || len(all.Unasked) != 2 {
			t.Fatalf("got %+v", all)
		}
		file := filepath.Join(t.TempDir(), "saved.snap")
		saved, err := asidesave.Save(t.Context(), nodes, asidesave.Request{Node: 3, Path: "aside/1", File: file})
		must(t, err)
		if !slices.Equal(saved.Saved, all.Items[0].Groups) {
			t.Errorf("saved %v of %v", saved.Saved, all.Items[0].Groups)
		}

		host, copied := c.Node(3).Host, filepath.Join(t.TempDir(), "copy")
		must(t, host.SaveAside(t.Context(), "aside/1", copied))
		_, err = os.Stat(filepath.Join(copied, "catalog.db"))
		must(t, err)
		if err := inside.Host(host).DiscardAside(t.Context(), ops.Aside{Node: 1, Path: "aside/1", Stamp: all.Items[0].Stamp}); err == nil {
			t.Error("a folder was discarded for that of another node")
		}
		must(t, inside.Host(host).DiscardAside(t.Context(), all.Items[0]))
		if left, err := host.ListAside(t.Context()); err != nil || len(left) > 0 {
			t.Errorf("%v is left: %v", left, err)
		}
	})
}
