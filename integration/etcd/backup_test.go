package etcd

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

var fullBackup = flag.Bool("backup", false, "measure the continuous backup, and judge the figures")

// A tenant writes numbered keys until all nodes are killed. A new cluster gets the keyspace from
// the directory alone.
func TestLossOfAllNodes(t *testing.T) {
	t.Parallel()
	const interval = 10 * time.Millisecond
	bucket := filepath.Join(t.TempDir(), "bucket")
	f := startFleet(t, rig.Options{Nodes: 3}, 1)
	f.admin("backup", "configure", "--to", bucket)
	f.admin("backup", "verify")
	writers, disconnect := f.connect(f.names, f.Members)
	defer disconnect()

	var acknowledged []time.Time
	for began := time.Now(); time.Since(began) < 14*time.Second; testbed.Sleep(t.Context(), interval) {
		must(t, rig.Eventually(t.Context(), func(ctx context.Context) error {
			_, err := writers[0].kv.Put(ctx, &pb.PutRequest{Key: fmt.Appendf(nil, "n%06d", len(acknowledged))})
			return err
		}))
		acknowledged = append(acknowledged, time.Now())
	}

	for _, m := range f.Members {
		must(t, m.Kill())
	}

	fresh := startFleet(t, rig.Options{Nodes: 1}, 0)
	fresh.admin("keyspace", "restore", "k0", "--from", bucket)
	readers, disconnect := fresh.connect(f.names, fresh.Members)
	defer disconnect()

	back, err := readers[0].kv.Range(testContext(t), &pb.RangeRequest{Key: []byte("n"), RangeEnd: []byte("o")})
	must(t, err)
	for i, kv := range back.Kvs {
		if string(kv.Key) != fmt.Sprintf("n%06d", i) {
			t.Fatalf("key %d is %s", i, kv.Key)
		}
	}
	if len(back.Kvs) == 0 {
		t.Fatal("no write is back")
	}

	lost := acknowledged[len(acknowledged)-1].Sub(acknowledged[len(back.Kvs)-1])
	t.Logf("%d of %d writes are back; those of the last %v are lost", len(back.Kvs), len(acknowledged), lost)
	if *fullBackup && lost > 10*time.Second {
		t.Error("that is over 10 s")
	}
}

// total returns by how much some metric grows at all nodes together within d.
func (f *fleet) total(d time.Duration, names ...string) (sums []float64) {
	measure := func(sign float64) {
		for i, name := range names {
			for _, n := range f.counters(name) {
				sums[i] += sign * n
			}
		}
	}
	sums = make([]float64, len(names))
	measure(-1)
	testbed.Sleep(f.t.Context(), d)
	measure(1)
	return sums
}

const requestsMetric = "flotilla_backup_requests_total"

// A keyspace loses two of its three voters. The others are backed up nevertheless, and it comes
// back from its last replica.
func TestKeyspaceWithoutAMajorityComesBack(t *testing.T) {
	t.Parallel()
	f := startFleet(t, rig.Options{Nodes: 5, FastElections: true}, 1)
	dir := t.TempDir()
	voters := f.awaitStable(f.Members[0], nil)["k0"].Voters
	left := f.Members[voters[0]-1 : voters[0]]
	writers, disconnect := f.connect(f.names, left)
	defer disconnect()

	// so the last replica has applied the put
	before, err := writers[0].kv.Range(testContext(t), &pb.RangeRequest{Key: []byte("key")})
	must(t, err)
	must(t, errors.Join(f.Members[voters[1]-1].Kill(), f.Members[voters[2]-1].Kill()))

	// group 0 may have lost its leader
	must(t, rig.Eventually(t.Context(), func(ctx context.Context) error {
		_, err := f.Admin(ctx, "keyspace", "create", "other")
		return err
	}))
	f.admin("snapshot", "save", "--partial", filepath.Join(dir, "partial"))
	saved, err := rig.Flotilla.Run(t.Context(), "snapshot", "inspect", filepath.Join(dir, "partial"))
	must(t, err)
	if strings.Contains(saved, `"k0"`) || !strings.Contains(saved, `"other"`) {
		t.Errorf("the partial file has %s", saved)
	}

	f.admin("keyspace", "export", "k0", filepath.Join(dir, "k0"), "--stale")
	f.admin("keyspace", "restore", "k0", "--from", filepath.Join(dir, "k0"), "--yes")
	f.putEverywhere(writers)
	after, err := writers[0].kv.Range(testContext(t), &pb.RangeRequest{Key: []byte("key")})
	must(t, err)
	if after.Kvs[0].Version <= before.Kvs[0].Version {
		t.Errorf("the key was %v, and after one more put is %v", before.Kvs[0], after.Kvs[0])
	}
}
