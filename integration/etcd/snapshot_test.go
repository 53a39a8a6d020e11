package etcd

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"flotilla/integration/etcd/rig"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// everything lists what a client can see: the keys at the last revisions, the events since revision
// from, the leases and the users. It first makes one write, whose event ends the watch.
func everything(t *testing.T, c *clientv3.Client, from int64) (lines []string) {
	ctx := testContext(t)
	put, err := c.Put(ctx, "k1", "last")
	must(t, err)
	last := put.Header.Revision
	for at := max(1, from-1); at <= last; at++ {
		if r, err := c.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(at)); err != nil {
			lines = append(lines, fmt.Sprint(at, err))
		} else {
			lines = append(lines, fmt.Sprint(at, r.Kvs))
		}
	}

	for r := range c.Watch(ctx, "k", clientv3.WithPrefix(), clientv3.WithRev(from), clientv3.WithPrevKV()) {
		must(t, r.Err())
		for _, e := range r.Events {
			lines = append(lines, fmt.Sprint(e.Type, e.Kv, e.PrevKv))
			from = e.Kv.ModRevision
		}
		if from == last {
			break
		}
	}

	leases, err := c.Leases(ctx)
	must(t, err)
	for _, l := range leases.Leases {
		r, err := c.TimeToLive(ctx, l.ID, clientv3.WithAttachedKeys())
		must(t, err)
		lines = append(lines, fmt.Sprint(r.ID, r.GrantedTTL, r.Keys))
	}
	users, err := c.UserList(ctx)
	must(t, err)
	return append(lines, users.Users...)
}

// writeHistory brings a new etcd to revision 43, with a lease and a user.
func writeHistory(t *testing.T, c *clientv3.Client) {
	ctx := testContext(t)
	lease, err := c.Grant(ctx, 3600)
	must(t, err)
	_, err = c.Put(ctx, "k-leased", "", clientv3.WithLease(lease.ID))
	must(t, err)
	for i := range 40 {
		writes := c.Txn(ctx).Then(
			clientv3.OpPut(fmt.Sprint("k", i%7), strings.Repeat("v", i*20)),
			clientv3.OpDelete(fmt.Sprint("k", 7+i%3)),
			clientv3.OpPut(fmt.Sprint("k", 7+(i+1)%3), ""),
		)
		_, err = writes.Commit()
		must(t, err)
	}

	_, err = c.Delete(ctx, "k2", clientv3.WithRange("k5"))
	must(t, err)
	_, err = c.UserAdd(ctx, "somebody", "secret")
	must(t, err)
}

// restoreEtcd replaces the data of a stopped etcd of one node.
func restoreEtcd(t *testing.T, m *rig.Member, file string, flags ...string) {
	must(t, os.RemoveAll(m.Data))
	_, err := rig.Etcdutl.Run(testContext(t), append(
		[]string{"snapshot", "restore", file, "--data-dir", m.Data}, flags...,
	)...)
	must(t, err)
}

func TestSnapshotsGoInAndOut(t *testing.T) {
	t.Parallel()
	onlyFlotilla(t)
	// The number is the first revision that can be read.
	for name, from := range map[string]int64{
		"empty":           1,
		"history":         1,
		"compacted":       20,
		"compacted-fully": 43,
		"bumped":          1043,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			snapshotRoundTrip(t, name, from)
		})
	}
}

func snapshotRoundTrip(t *testing.T, name string, from int64) {
	etcd := startOne(t, rig.Etcd)
	fleet := startOne(t, rig.Flotilla)
	dir := t.TempDir()
	member, in, out := etcd.Members[0], filepath.Join(dir, "in"), filepath.Join(dir, "out")
	admin := func(args ...string) string {
		out, err := fleet.Admin(testContext(t), append([]string{"keyspace"}, args...)...)
		must(t, err)
		return out
	}
	if name != "empty" {
		writeHistory(t, connect(t, rig.Default, member.Addr))
	}
	if strings.HasPrefix(name, "compacted") {
		etcdctl(t, etcd, "compact", "--physical", fmt.Sprint(from))
	}

	etcdctl(t, etcd, "snapshot", "save", in)
	must(t, member.Kill())
	if name == "bumped" { // a bare database whose compaction is only scheduled
		restoreEtcd(t, member, in, "--bump-revision", "1000", "--mark-compacted")
		in = filepath.Join(member.Data, "member", "snap", "db")
	}

	admin("delete", rig.Default, "--yes")
	admin("reuse", rig.Default, "--keep-certificates")
	admin("import", rig.Default, in)
	admin("export", rig.Default, out+"1")
	etcdctl(t, fleet, "snapshot", "save", out+"2")
	ours := everything(t, connect(t, rig.Default, fleet.Endpoints()...), from)
	for _, file := range []string{in, out + "1", out + "2"} {
		status, err := rig.Etcdutl.Run(testContext(t), "snapshot", "status", file, "-w", "json")
		must(t, err)
		if name != "empty" && !strings.Contains(status, fmt.Sprintf(`"revision":%d,`, max(43, from))) {
			t.Errorf("%s: %s", file, status)
		}
		if file != in {
			restoreEtcd(t, member, file)
		}
		must(t, member.Start())
		must(t, etcd.Wait(testContext(t)))
		if theirs := everything(t, connect(t, rig.Default, member.Addr), from); !slices.Equal(ours, theirs) {
			t.Errorf("etcd on %s:\n%.200q\nthe keyspace:\n%.200q", file, theirs, ours)
		}
		must(t, member.Kill())
	}
}
