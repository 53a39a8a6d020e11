//go:build integration

package etcd_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
	"flotilla/snapshotstream/archive"
)

func quotaOf(t *testing.T, c *etcdtest.Cluster, name string) int64 {
	t.Helper()
	time.Sleep(time.Second) // for the followers
	id := mustValue(admintest.Of(c.Node(1).Host).FindKeyspace(t.Context(), name))
	return c.Node(1).Keyspaces.Store().Lookup(id).Summary().Quota
}

func TestARestoreKeepsWhatWasSetWhileItRan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{})
		c.Create("a")
		node := c.Node(1)
		admin, maintenance := admintest.Of(node.Host), pb.NewMaintenanceClient(c.Dial(1, "a"))
		export, state := exportOf(t, admin, "a"), savedState(t, node, mustValue(admin.FindKeyspace(ctx, "a")))
		restore := func(do func()) error {
			return errOf(admin.Lifecycle.Restore(ctx, "a", meanwhile(export, do), flotilla.RestoreOptions{Replace: true}))
		}
		fence := func(action pb.AlarmRequest_AlarmAction) func() {
			return func() {
				eventuallyEquals(t, nil, func() error {
					return errOf(maintenance.Alarm(ctx, &pb.AlarmRequest{Action: action, MemberID: 7, Alarm: pb.AlarmType_CORRUPT}))
				})
			}
		}
		isFenced := func() bool {
			time.Sleep(time.Second) // for the followers
			return node.Keyspaces.Store().Lookup(mustValue(admin.FindKeyspace(ctx, "a"))).Fenced()
		}

		wantError(t, restore(func() { wantError(t, admin.SetKeyspaceQuota(ctx, "a", 5<<20), nil) }), nil)
		wantError(t, equal(quotaOf(t, c, "a"), 5<<20), nil)

		wantError(t, restore(fence(pb.AlarmRequest_ACTIVATE)), nil)
		wantError(t, equal(isFenced(), true), nil)
		wantError(t, equal(flotilla.CodeOf(restore(fence(pb.AlarmRequest_DEACTIVATE))), flotilla.CodeConflict), nil)
		wantError(t, equal(isFenced(), false), nil)

		// A restore that begins later and ends sooner has the higher revision.
		overtake := func() {
			time.Sleep(3 * time.Second)
			mustValue(admin.Lifecycle.Restore(ctx, "a", bytes.NewReader(state), replaceOptions))
		}
		_, err := admin.Lifecycle.Restore(ctx, "a", meanwhile(state, overtake), replaceOptions)
		wantError(t, equal(flotilla.CodeOf(err), flotilla.CodeConflict), nil)
	})
}

// A keyspace may get a link or a fence while the restore runs, and only its replicas could say so.
func TestARestoreWarnsOfAKeyspaceThatFellSilent(t *testing.T) {
	for _, existsAtStart := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{Nodes: 4})
			admin := admintest.Of(c.Node(1).Host)
			c.Create("original")
			export := exportOf(t, admin, "original")

			create := sync.OnceFunc(func() {
				wantError(t, admin.DrainNode(ctx, 1), nil) // it restores, and gets no replica
				c.Create("a")
				wantError(t, admin.SetKeyspace(ctx, "a", "replication", "1"), nil)
				// The answer of a replica without any command would not count.
				wantError(t, admin.SetKeyspaceQuota(ctx, "a", 5<<20), nil)
				time.Sleep(10 * time.Second) // the other replicas go
				wantError(t, admin.UndrainNode(ctx, 1), nil)
			})
			if existsAtStart {
				create()
			}
			createAndKill := func() {
				create()
				c.Kill(c.Leader("a"))
				time.Sleep(5 * time.Second) // the others notice the death
			}

			restored, err := admin.Lifecycle.Restore(ctx, "a", meanwhile(export, createAndKill), ofOtherTenant)
			if existsAtStart {
				// The operator has confirmed the replacement of a keyspace that could still be
				// stopped.
				wantError(t, equal(flotilla.CodeOf(err), flotilla.CodeConflict), nil)
				again := bytes.NewReader(exportOf(t, admin, "original"))
				restored, err = admin.Lifecycle.Restore(ctx, "a", again, ofOtherTenant)
			}
			wantError(t, err, nil)
			if notes := strings.Join(restored.Notes, "\n"); strings.Count(notes, "a link or a fence") != 1 {
				t.Errorf("with existsAtStart %v, the notes are:\n%s", existsAtStart, notes)
			}
		})
	}
}

// The quota rises without a pause, so that some change falls between any two steps of the
// restore.
func TestNoQuotaIsLostAroundTheSwap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, RoundTrip: 20 * time.Millisecond})
		c.Create("a")
		admin := admintest.Of(c.Node(1).Host)
		export := exportOf(t, admin, "a")
		quota := int64(5 << 20)
		for range 2 {
			old := mustValue(admin.FindKeyspace(ctx, "a"))
			ctx := testenv.Context(t, 20*time.Second)
			var restoring sync.WaitGroup
			restoring.Go(func() {
				_, err := admin.Lifecycle.Restore(ctx, "a", bytes.NewReader(export), flotilla.RestoreOptions{Replace: true})
				if err != nil {
					t.Error(err)
				}
			})
			for !t.Failed() && c.Node(1).Host.View().NameOf(old) == "a" {
				quota++
				wantError(t, admin.SetKeyspaceQuota(ctx, "a", quota), nil)
			}
			restoring.Wait()
			wantError(t, equal(quotaOf(t, c, "a"), quota), nil)
		}
	})
}

// createArchive begins the file into which c is to be saved.
func createArchive(t *testing.T, c *etcdtest.Cluster) (f *archive.File, path string) {
	path, identity := filepath.Join(t.TempDir(), "saved"), c.Node(1).Host.View().Identity
	f = mustValue(archive.Create(path, archive.Manifest{
		ClusterID: identity.ClusterID,
		Cluster:   identity.ClusterName,
		Saved:     time.Now().UTC().Truncate(time.Second),
	}, archive.Fresh))
	return f, path
}

// saveBeside saves the cluster, and calls do once the catalog is in the file. It returns the
// keyspaces of the archive.
func saveBeside(t *testing.T, c *etcdtest.Cluster, do func()) map[string]flotilla.GroupID {
	t.Helper()
	f, path := createArchive(t, c)
	var once sync.Once
	began := time.Now()
	headers := mustValue(c.Client().Save(t.Context(), f, func(s client.Saving) {
		if s.Saved {
			once.Do(do)
		}
	}))
	if took := time.Since(began); took > 15*time.Second {
		t.Errorf("the save took %v", took)
	}

	saved := mustValue(archive.Inspect(bytes.NewReader(mustValue(os.ReadFile(path)))))
	wantError(t, equal(len(headers), len(saved.Groups)), nil)
	wantError(t, equal(headers[0].ID, saved.Groups[0].ID), nil)
	keyspaces := map[string]flotilla.GroupID{}
	for _, k := range saved.Catalog.Keyspaces() {
		keyspaces[k.Name] = k.Group
	}
	return keyspaces
}

func TestASaveBesideADeletionSucceeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, TLS: true})
		admin := admintest.Of(c.Node(1).Host)
		c.Create("gone")
		kept := c.Create("kept")
		c.Create("also-gone")
		got := saveBeside(t, c, func() {
			wantError(t, admin.DeleteKeyspace(ctx, "gone"), nil)
			wantError(t, admin.DeleteKeyspace(ctx, "also-gone"), nil)
		})
		if len(got) != 2 || got["kept"] != kept {
			t.Errorf("the archive has %v, want only default, and kept in group %d", got, kept)
		}

		// The name has a keyspace all the time, so the archive must have one.
		var restored flotilla.Imported
		got = saveBeside(t, c, func() {
			state := savedState(t, c.Node(1), kept)
			restored = mustValue(admin.Lifecycle.Restore(ctx, "kept", bytes.NewReader(state), replaceOptions))
			wantError(t, admin.DeleteKeyspace(ctx, c.Node(1).Host.View().NameOf(kept)), nil)
		})
		if len(got) != 2 || got["kept"] != restored.Group {
			t.Errorf("the archive has %v, want only default, and kept in group %d", got, restored.Group)
		}
	})
}

func TestACommandActsOnlyOnTheTenantThatWasSeen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		host, operator := c.Node(1).Host, c.Client()
		first := c.Create("a")
		ctx := t.Context()
		operator.SetSeen(ops.Seen{Name: "a", Tenant: host.View().TenantOf(first)})

		// A restore keeps the tenant.
		export := bytes.NewReader(exportOf(t, admintest.Of(host), "a"))
		mustValue(host.Admin().RestoreKeyspace(t.Context(), "a", export, flotilla.RestoreOptions{Replace: true}))
		wantError(t, operator.DeleteKeyspace(ctx, "a"), nil)

		other := c.Create("a")
		follow := ops.FollowRequest{Keyspace: "a", Source: ops.Source{Endpoints: []string{c.URL(1)}}, Anew: true}
		for command, err := range map[string]error{
			"delete":          operator.DeleteKeyspace(ctx, "a"),
			"delete --revoke": operator.DeleteKeyspaceAndRevoke(ctx, "a"),
			"forced delete":   operator.ForceDeleteKeyspace(ctx, "a"),
			"open":            operator.SetKeyspaceOpen(ctx, "a", true),
			"set":             operator.SetKeyspace(ctx, "a", "compaction", "1h"),
			"copy":            errOf(operator.CopyKeyspace(ctx, "a", "b", 0)),
			"set-aside":       errOf(ops.SetAside.Call(ctx, operator, ops.KeyspaceRequest{Keyspace: "a"})),
			"compact":         errOf(ops.Compact.Call(ctx, operator, ops.CompactRequest{Keyspace: "a"})),
			"follow --anew":   errOf(ops.Follow.Call(ctx, operator, follow)),
			"switch":          errOf(ops.Switch.Call(ctx, operator, ops.SwitchRequest{Keyspace: "a"})),
		} {
			if !errors.Is(err, client.ErrPrecondition) || !strings.Contains(err.Error(), "passed to another keyspace") {
				t.Errorf("%s: %v", command, err)
			}
		}
		if holder, _ := host.View().Keyspace("a"); holder != other {
			t.Errorf("group %d has the name, want %d", holder, other)
		}
	})
}
