//go:build integration || e2e

package source_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/pem"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link/source"
)

func TestAKeyspaceAsASource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		ca := etcdtest.NewAuthority(t, "clients")
		dir := t.TempDir()
		cluster.Create("prod")
		cluster.Trust("prod", ca)
		cluster.Trust("default", ca)
		ca.WriteDir(dir, "tls", ca.Issue("root"))
		c := connect(t, source.Config{Endpoints: []string{cluster.URL(1)}, Credentials: dir, Dial: cluster.DialTCP})
		wantError(t, errOf(c.Identify(t.Context())), source.Credentials, "ca.crt")

		serverCA := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cluster.CA.Certificate.Raw})
		writeFiles(t, dir, "etcd-ca.crt", string(serverCA), "server-name", "prod."+etcdtest.Domain)
		time.Sleep(3 * time.Second)
		if info, err := c.Identify(t.Context()); !info.Flotilla {
			t.Fatalf("got %v, %v", info, err)
		}

		checkHistory(t, c)
		checkLeases(t, c, 130)
		checkFence(t, c)
		checkSettings(t, c)
		if stops, err := c.FenceStopsRenewals(t.Context()); !stops {
			t.Errorf("its fence does not stop renewals: %v", err)
		}

		writeFiles(t, dir, "server-name", "default."+etcdtest.Domain)
		time.Sleep(3 * time.Second)
		wantError(t, c.Fence(t.Context(), 1), source.Replaced, "cluster id")
	})
}

// checkHistory needs a source at revision 1.
func checkHistory(t *testing.T, c *source.Client) {
	ctx := t.Context()
	for _, key := range []string{"a", "b", "c"} {
		check(t, put(ctx, c, key, 40<<10).Err)
	}
	if r := put(ctx, c, "large", 3<<20); r.Outcome != source.Rejected {
		t.Errorf("a request that is too large: %+v", r)
	}

	before, err := c.CompactRevision(ctx)
	check(t, err)
	check(t, forward(ctx, c, pb.KV_Compact_FullMethodName, &pb.CompactionRequest{Revision: 3}).Err)
	if after, err := c.CompactRevision(ctx); before != 0 || after != 3 {
		t.Errorf("compacted at %d, then at %d, %v", before, after, err)
	}
	if hash, err := c.HashKV(ctx, 4); hash.Compacted != 3 {
		t.Errorf("got %+v, %v", hash, err)
	}

	w, err := c.Watch(ctx, 2)
	if err == nil {
		_, err = w.Next()
	}

	wantError(t, err, source.Compacted, "revision 3")
	w, err = c.Watch(ctx, 4)
	check(t, err)
	defer w.Close()
	if events, err := w.Next(); len(events) != 1 || string(events[0].Kv.Key) != "c" {
		t.Errorf("got %d events, %v", len(events), err)
	}

	snapshot, err := c.Snapshot(ctx)
	check(t, err)
	defer snapshot.Close()
	file, err := io.ReadAll(snapshot)
	check(t, err)
	if sum := sha256.Sum256(file[:len(file)-sha256.Size]); !bytes.HasSuffix(file, sum[:]) {
		t.Error("the snapshot does not end with its checksum")
	}
}

func checkLeases(t *testing.T, c *source.Client, n int64) {
	ctx := t.Context()
	var ids, ttls []int64
	for id := int64(1); id <= n; id++ {
		check(t, forward(ctx, c, pb.Lease_LeaseGrant_FullMethodName, &pb.LeaseGrantRequest{ID: id, TTL: 5000 - id}).Err)
		ids, ttls = append(ids, id), append(ttls, 5000-id)
	}
	if got, _, err := c.Leases(ctx); !slices.Equal(got, ids) {
		t.Errorf("listed %v, %v", got, err)
	}

	began := time.Now()
	if got, err := c.Renew(ctx, append(ids, n+1)...); err != nil || !slices.Equal(got, append(ttls, 0)) {
		t.Errorf("renewed %v, %v", got, err)
	}

	t.Logf("renewed %d leases in %v", n, time.Since(began))
	if got, err := c.TimeToLive(ctx, n+1, 1); err != nil || got[0].Granted != 0 || got[1].Granted != ttls[0] {
		t.Errorf("got %+v, %v", got, err)
	}
}

// checkSettings needs a source with the default flags.
func checkSettings(t *testing.T, c *source.Client) {
	ctx := t.Context()
	bytes, err := c.RequestBytes(ctx)
	check(t, err)
	ops, err := c.TxnOps(ctx, 1)
	check(t, err)
	space, err := c.Space(ctx)
	if bytes != 3<<19 || ops != 128 || space.Quota != 2<<30 {
		t.Errorf("requests of %d bytes and %d operations, and %+v, %v", bytes, ops, space, err)
	}
	check(t, c.MayFence(ctx))
}

func checkFence(t *testing.T, c *source.Client) {
	ctx := t.Context()
	check(t, c.Fence(ctx, 1<<63+1))
	check(t, c.Fence(ctx, 2))
	check(t, c.Lift(ctx, 2))
	check(t, c.Lift(ctx, 2))
	if alarms, err := c.Alarms(ctx); len(alarms) != 1 || alarms[0].MemberID != 1<<63+1 {
		t.Errorf("got %v, %v", alarms, err)
	}

	final, err := c.Revision(ctx)
	check(t, err)
	check(t, errOf(c.Auth(ctx)))
	if r := put(ctx, c, "k", 1); r.Outcome != source.Fenced {
		t.Errorf("under the fence: %+v", r)
	}

	fenced, err := c.RefusesWrites(ctx, time.Second)
	check(t, err)
	check(t, c.Lift(ctx, 1<<63+1))
	if still, err := c.RefusesWrites(ctx, time.Second); !fenced || still || err != nil {
		t.Errorf("it refuses writes under the fence: %v, and after it: %v, %v", fenced, still, err)
	}
	if r := put(ctx, c, "k", 1); r.Revision != final+1 {
		t.Errorf("after revision %d: %+v", final, r)
	}
}
