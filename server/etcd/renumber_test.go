//go:build integration

package etcd_test

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/testutil/admintest"
	"flotilla/server/etcd/etcdtest"
)

func TestRevisionsStayShortAndLongOnesComeDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{})
		node, id, conn := c.Node(1), c.Create("a"), c.Dial(1, "a")
		admin, kv := admintest.Of(node.Host), pb.NewKVClient(conn)
		restore := func(saved []byte, o flotilla.RestoreOptions, long bool) int64 {
			t.Helper()
			restored := mustValue(admin.Lifecycle.Restore(ctx, "a", bytes.NewReader(saved), o))
			id = restored.Group
			if (restored.Revision >= 1e14) != long || slices.Contains(restored.Notes, revisions.Warning) != long {
				t.Fatalf("%+v gives %+v", o, restored)
			}
			return restored.Revision
		}
		put := func(key string) { eventuallyEquals(t, nil, func() error { return tryPut(ctx, conn, key, key) }) }
		bumping := flotilla.RestoreOptions{State: true, Replace: true, Bump: 1e15}
		put("a")
		short := restore(savedState(t, node, id), replaceOptions, false)
		restore(savedState(t, node, id), bumping, true)
		put("b")
		put("c")
		restore(savedState(t, node, id), bumping, true)
		put("b")
		restore(savedState(t, node, id), replaceOptions, true) // it drops the record that created b
		put("deleted")
		mustValue(kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("deleted")}))
		lease := mustValue(pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 1000})).ID
		mustValue(kv.Put(ctx, &pb.PutRequest{Key: []byte("d"), Lease: lease}))
		mustValue(pb.NewAuthClient(conn).RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: "kept"}))
		old := savedState(t, node, id)
		wantRenumbered := func(above int64) {
			t.Helper()
			wantValue(t, conn, "b", "b")
			all := mustValue(kv.Range(ctx, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z")}))
			k := all.Kvs
			order := []int64{
				above, k[1].CreateRevision, k[2].CreateRevision, k[1].ModRevision, k[3].ModRevision,
				all.Header.Revision,
			}
			if len(k) != 4 || k[0].ModRevision != 2 || k[1].Version != 2 || k[3].Lease != lease ||
				!slices.IsSorted(order) || len(slices.Compact(order)) != 6 {
				t.Errorf("above %d: %v", above, all)
			}
			mustValue(pb.NewAuthClient(conn).RoleGet(ctx, &pb.AuthRoleGetRequest{Role: "kept"}))
		}

		// These are the steps of docs/reference/recovery.md.
		var file bytes.Buffer
		wantError(t, admin.Lifecycle.SetSuspended(ctx, "a", true), nil)
		mustValue(admin.Lifecycle.Export(ctx, "a", &file))
		lowered := restore(file.Bytes(), flotilla.RestoreOptions{Replace: true, Renumber: true}, false)
		wantError(t, admin.Lifecycle.SetSuspended(ctx, "a", false), nil)
		wantRenumbered(short)

		wantError(
			t,
			errOf(admin.Lifecycle.Restore(ctx, "a", bytes.NewReader(old[:len(old)-1]), replaceOptions)),
			flotilla.ErrBadFile,
		)
		restore(old, replaceOptions, false)
		wantRenumbered(lowered)
	})
}

func TestARevisionFallsOnlyOnRequestAndWithANote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		node := c.Node(1)
		restore := func(name string, saved []byte, o flotilla.RestoreOptions) flotilla.Imported {
			return mustValue(node.Host.Admin().RestoreKeyspace(t.Context(), name, bytes.NewReader(saved), o))
		}
		id := c.Create("fresh")
		wantError(t, tryPut(t.Context(), c.Dial(1, "fresh"), "k", "v"), nil)
		short := savedState(t, node, id)
		lost := restore("lost", short, flotilla.RestoreOptions{State: true, Bump: 1e15})
		if restored := restore(
			"fresh", savedState(t, node, lost.Group), replaceOptions,
		); restored.Revision <= lost.Revision {
			t.Errorf("a restore over a new keyspace falls from %d to %d", lost.Revision, restored.Revision)
		}

		restored := restore("lost", short, flotilla.RestoreOptions{State: true, Replace: true, Renumber: true})
		if revisions.Long(restored.Revision) || !strings.Contains(strings.Join(restored.Notes, " "), "restart") {
			t.Errorf("a short state over a long one gives %+v", restored)
		}
	})
}
