package disaster_test

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd/etcdtest"
)

// lagging is three nodes with a backup. Node 1 is cut off, and then outlives the other two.
type lagging struct {
	*etcdtest.Cluster
	t      *testing.T
	bucket string
	// admin reaches the nodes that have a quorum, or the survivor.
	admin *client.Client
	// admins has all clients that have been admin.
	admins []*client.Client
	// revisions has the last one of each keyspace.
	revisions map[string]int64
}

// simulateLagging calls test once node 1 is cut off. The keyspaces default and shop then have
// one key.
func simulateLagging(t *testing.T, settings catalog.Backup, before func(*lagging), test func(*testing.T, *lagging)) {
	synctest.Test(t, func(t *testing.T) {
		c := &lagging{
			Cluster:   etcdtest.Simulate(t, etcdtest.Options{Nodes: 3}),
			t:         t,
			bucket:    t.TempDir(),
			revisions: map[string]int64{},
		}
		c.Create("shop")
		c.setAdmin(c.Client())
		settings.To = c.bucket
		testenv.Must(t, c.admin.ConfigureBackup(t.Context(), settings))
		c.put(1, "default", "early")
		c.put(1, "shop", "early")
		if before != nil {
			before(c)
		}

		c.wait(11)
		c.Isolate(1)
		c.wait(5)
		c.setAdmin(c.dialAdmin(2))
		test(t, c)
	})
}

func (c *lagging) setAdmin(admin *client.Client) {
	c.admin = admin
	c.admins = append(c.admins, admin)
}

func (c *lagging) dialAdmin(node flotilla.NodeID) *client.Client {
	admin, err := client.Dial(c.t.Context(), c.NativeConfig(node, pki.AllRights()))
	testenv.Must(c.t, err)
	c.t.Cleanup(func() { _ = admin.Close() })
	return admin
}

func (c *lagging) wait(seconds time.Duration) { _ = syncutil.Sleep(c.t.Context(), seconds*time.Second) }

func (c *lagging) put(node flotilla.NodeID, name, key string) {
	c.t.Helper()
	r, err := pb.NewKVClient(c.Dial(node, name)).Put(c.t.Context(), &pb.PutRequest{Key: []byte(key)})
	testenv.Must(c.t, err)
	c.revisions[name] = r.Header.Revision
}

// loseOthers lets nodes 2 and 3 ship, and kills them.
func (c *lagging) loseOthers() {
	c.wait(16)
	c.Kill(2)
	c.Kill(3)
	c.wait(3)
	c.setAdmin(c.Client())
}

func (c *lagging) recover(ctx context.Context, o disaster.BackupOptions, dryRun bool) (disaster.Result, error) {
	o.Source.TempDir = c.t.TempDir()
	b := disaster.NewBackup(c.admin, o)
	defer b.Close()
	return disaster.Recover(ctx, c.admin, disaster.Request{
		Gone:          []flotilla.NodeID{2, 3},
		DryRun:        dryRun,
		WithoutBackup: o.WithoutBackup,
		Backup:        b,
	})
}

// expect checks the keys of a keyspace at the survivor, and that its revision has not fallen.
func (c *lagging) expect(name string, want ...string) {
	c.t.Helper()
	r, err := pb.NewKVClient(c.Dial(1, name)).Range(c.t.Context(), &pb.RangeRequest{
		Key:      []byte{0},
		RangeEnd: []byte{0},
	})
	testenv.Must(c.t, err)
	var keys []string
	for _, kv := range r.Kvs {
		keys = append(keys, string(kv.Key))
	}
	if !slices.Equal(keys, want) || r.Header.Revision <= c.revisions[name] {
		c.t.Errorf("%s has %q at revision %d; want %q above %d", name, keys, r.Header.Revision, want, c.revisions[name])
	}
}

func (c *lagging) expectKeyspaces(want ...string) {
	c.t.Helper()
	var names []string
	for g := range c.Node(1).Host.View().Live() {
		if g.Name != "" {
			names = append(names, g.Name)
		}
	}
	slices.Sort(names)
	if !slices.Equal(names, want) {
		c.t.Errorf("the keyspaces are %q, not %q", names, want)
	}
}

func (c *lagging) expectBackupFindings(want ...string) {
	c.t.Helper()
	c.wait(30)
	st, err := c.admin.Survey(c.t.Context())
	testenv.Must(c.t, err)
	var codes []string
	for _, f := range st.Findings {
		if strings.HasPrefix(f.Code, "backup") {
			codes = append(codes, f.Code)
		}
	}
	if !slices.Equal(codes, want) {
		c.t.Errorf("the findings are %q, not %q: %+v", codes, want, st.Findings)
	}
}

func (c *lagging) expectNotes(r disaster.Result, want ...string) {
	c.t.Helper()
	for _, text := range want {
		if !strings.Contains(strings.Join(r.Notes, "\n"), text) {
			c.t.Errorf("the notes lack %q: %q", text, r.Notes)
		}
	}
}

func sourcesOf(r disaster.Result) (sources []string) {
	for _, g := range r.Groups {
		if g.Keyspace != "" {
			sources = append(sources, g.Keyspace+" from "+g.From)
		}
	}
	slices.Sort(sources)
	return sources
}

func TestRecoveryTakesWhatOnlyTheBackupHas(t *testing.T) {
	revoked := catalog.Revocation{Kind: catalog.RevokedSerial, Name: "abc"}
	before := func(c *lagging) {
		c.Create("mail")
		c.Create("doomed")
		c.Create("passed-on")
		c.SetOpen("shop", true)
		c.Trust("shop", etcdtest.NewAuthority(c.t, "old"))
	}
	simulateLagging(t, catalog.Backup{EverySeconds: 10}, before, func(t *testing.T, c *lagging) {
		ctx := t.Context()
		must := func(err error) {
			t.Helper()
			testenv.Must(t, err)
		}
		for _, name := range []string{"newcomer", "brief"} {
			_, err := c.admin.CreateKeyspace(ctx, name)
			must(err)
			c.put(2, name, "late")
		}

		c.put(2, "shop", "late")
		_, err := c.admin.Put(ctx, []byte("late"), []byte("v"))
		must(err)
		var file bytes.Buffer
		_, err = c.admin.ExportKeyspace(ctx, "newcomer", &file)
		must(err)
		ofOtherTenant := client.RestoreOptions{Replace: true, Provenance: &catalog.Provenance{OtherTenant: true}}
		_, err = c.admin.RestoreKeyspace(ctx, "mail", &file, ofOtherTenant)
		must(err)
		c.put(2, "mail", "restored")
		c.wait(11)
		must(errors.Join(
			c.admin.SetKeyspaceOpen(ctx, "shop", false),
			c.admin.DistrustAuthorities(ctx, "shop"),
			c.admin.Revoke(ctx, revoked),
			c.admin.SetKeyspaceOpen(ctx, "newcomer", true),
			c.admin.SetKeyspaceOpen(ctx, "mail", true),
			c.admin.SetKeyspaceSuspended(ctx, "default", true),
			c.admin.DeleteKeyspace(ctx, "brief"),
			c.admin.DeleteKeyspace(ctx, "doomed"),
			c.admin.DeleteKeyspace(ctx, "passed-on"),
			c.admin.ReuseKeyspaceName(ctx, "passed-on", client.ReuseOptions{}),
		))
		c.loseOthers()
		lostAt := time.Now()

		plan, err := c.recover(ctx, disaster.BackupOptions{}, true)
		must(err)
		r, err := c.recover(ctx, disaster.BackupOptions{}, false)
		must(err)
		// The backup has one more command of the deleted keyspace, which is its seal.
		want := []string{
			"default from survivor", "doomed from backup", "mail from backup", "newcomer from backup",
			"passed-on from backup", "shop from backup",
		}
		if !slices.Equal(sourcesOf(plan), want) || !slices.Equal(sourcesOf(r), want) {
			t.Errorf("planned %q, and done %q", sourcesOf(plan), sourcesOf(r))
		}

		c.expect("shop", "early", "late")
		c.expect("newcomer", "late")
		c.expect("mail", "late", "restored")
		c.expectKeyspaces("default", "doomed", "mail", "newcomer", "passed-on", "shop")
		c.expectNotes(r, "the deletion of keyspace doomed", "the deletion of keyspace passed-on",
			"the opening of keyspace mail", "keyspace brief was created and deleted")
		if item, err := c.admin.Get(ctx, []byte("late")); err != nil || string(item.Value) != "v" {
			t.Errorf("kv has %+v, %v", item, err)
		}

		view := c.Node(1).Host.View()
		for name, want := range map[string]catalog.Access{
			"shop":     {},
			"mail":     {},
			"default":  {Suspended: true},
			"newcomer": {Open: true},
		} {
			id, _ := view.Keyspace(name)
			if g, _ := view.FindGroup(id); !g.Access.Equal(want) {
				t.Errorf("%s has the access %+v", name, g.Access)
			}
		}

		if _, found := view.FindRevocation(revoked.Kind, revoked.Name); !found {
			t.Error("the revocation is lost")
		}
		// The survivor has no reservation for brief. doomed is back with its tenant.
		for name, want := range map[string]bool{"brief": true, "passed-on": true, "doomed": false, "newcomer": false} {
			if r, _ := view.FindRevocation(catalog.RevokedKeyspace, name); (int64(r.At) >= lostAt.Unix()) != want {
				t.Errorf("%s has the revocation %+v", name, r)
			}
		}
		c.expectBackupFindings()

		// What the operator does afterwards stands.
		must(errors.Join(c.admin.SetKeyspaceSuspended(ctx, "default", false), c.admin.DeleteKeyspace(ctx, "newcomer")))
		r, err = c.recover(ctx, disaster.BackupOptions{}, false)
		if err != nil || r.Groups != nil || r.Notes != nil {
			t.Errorf("the second run: %+v, %v", r, err)
		}
		c.expect("default", "early")
	})
}

// objects returns the content of the keyspaces' objects in the bucket, by path.
func (c *lagging) objects() map[string]string {
	all := map[string]string{}
	testenv.Must(c.t, filepath.WalkDir(c.bucket, func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() && (strings.Contains(path, "/packs/") || strings.Contains(path, "/keyspaces/")) {
			content, err := os.ReadFile(path)
			all[path] = string(content)
			return err
		}
		return err
	}))
	return all
}
