package declared_test

import (
	"context"
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/client/declared"
	"flotilla/raft/wire"
)

// fill writes 64 KiB to a keyspace.
func (c cluster) fill(name string) {
	c.t.Helper()
	put := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 64<<10)}
	_, err := pb.NewKVClient(c.Dial(1, name)).Put(c.t.Context(), put)
	check(c.t, err)
}

func TestQuotaBelowTheSizeIsLeftOutUnlessForced(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c cluster) {
		ctx := t.Context()
		c.apply(`keyspaces: [{name: a, quota: 1Mi}, {name: b, quota: 1Mi}, {name: empty, quota: 1Mi}]`)
		c.fill("a")
		c.fill("b")

		f, err := declared.Parse("f", `keyspaces: [{name: a, quota: 8Ki, settings: {compaction: 1h}},
			{name: b, quota: 8Ki}, {name: empty, quota: 8Ki}]`, "")
		check(t, err)
		f.Keyspaces[1].ForceQuota = true
		plan, err := declared.Prepare(ctx, c.client, f)
		check(t, err)
		refused, _ := errors.AsType[declared.QuotaError](plan.Apply(ctx, c.client, declared.Options{}))
		if len(refused) != 1 || refused[0].Keyspace != "a" {
			t.Fatalf("refused: %v, want only a", refused)
		}
		c.wantNoChange(`keyspaces: [{name: a, quota: 1Mi, settings: {compaction: 1h}},
			{name: b, quota: 8Ki}, {name: empty, quota: 8Ki}]`)

		// A quota may rise, even if it stays below the size.
		c.apply(`keyspaces: [{name: b, quota: 16Ki}]`)
	})
}

func TestNodeRefusesAQuotaThatTheKeyspaceHasOutgrownSinceThePlan(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c cluster) {
		plan := c.plan(`keyspaces: [{name: default, quota: 8Ki}]`)
		c.fill("default")
		if err := plan.Apply(t.Context(), c.client, declared.Options{}); flotilla.CodeOf(err) != wire.CodeUnsafe {
			t.Fatalf("got %v, want a refusal", err)
		}
		c.wantNoChange(`keyspaces: [{name: default, quota: 2Gi}]`)
	})
}

func TestQuotaIsNotLoweredWhileTheSizeIsUnknown(t *testing.T) {
	simulate(t, 3, func(t *testing.T, c cluster) {
		c.apply(`keyspaces: [{name: a, settings: {replication: 3}}]`)
		c.fill("a")
		c.Kill(2)
		c.Kill(3)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if err := c.client.SetKeyspaceQuota(ctx, "a", 8<<10); err == nil {
			t.Error("the quota was set without a leader")
		}
		c.Restart(2)
		c.Leader("a")
		c.wantNoChange(`keyspaces: [{name: a, quota: 2Gi}]`)
	})
}
