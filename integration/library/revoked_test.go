//go:build integration

package library_test

import (
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/level"
	"flotilla/internal/inside"
	"flotilla/internal/testutil/testenv"
)

// A restore forgets the ids of removed nodes, so only the revocation keeps such a node out.
func TestRevokedCertificateEntersNoRestoredCluster(t *testing.T) {
	simulated(t, 1, func(t *testing.T, a *testCluster) {
		ctx := testenv.Context(t, time.Minute)
		wantRevoked := func(what string, err error) {
			t.Helper()
			if err == nil || !strings.Contains(err.Error(), "was revoked") {
				t.Fatalf("%s: %v", what, err)
			}
		}
		a.change = withDurableCounters
		a.openAll()
		revoked := a.source(2)
		check(t, a.hosts[1].Admin().FinalizeUpgrade(ctx))
		check(t, inside.Admin(a.hosts[1]).Revoke(ctx, certauth.RevocationOf(revoked.Current().Certificate.Leaf)))
		path, _ := a.save()
		a.closeAll()

		b := a.restoredFrom(path, 2)
		_, err := flotilla.Restore(ctx, flotilla.RestoreConfig{
			Archive:  path,
			Dir:      t.TempDir(),
			NodeID:   2,
			Nodes:    b.Addrs,
			BumpTime: time.Now(),
			TLS:      revoked,
		})
		wantRevoked("a restore", err)

		// Node 2 is an initial member, and gets the revoked certificate after its restore.
		cfg := b.config(2)
		cfg.TLS = revoked
		b.hosts[2], err = flotilla.Open(ctx, cfg)
		check(t, err)
		if b.open(1).WaitReady(testenv.Context(t, 5*time.Second)) == nil {
			t.Fatal("an initial member votes with a revoked certificate")
		}
		check(t, revoked.Swap(b.source(2).Current()))
		b.awaitReady(1)
		b.awaitReady(2)

		third := b.source(3)
		check(t, inside.Admin(b.hosts[1]).Revoke(ctx, certauth.RevocationOf(third.Current().Certificate.Leaf)))
		members := []string{b.Addrs[1], b.Addrs[2]}
		b.Add(3)
		cfg = b.config(3)
		cfg.TLS, cfg.Join = third, members
		joined, err := flotilla.Open(ctx, cfg)
		if err == nil {
			b.hosts[3] = joined
		}
		wantRevoked("a join", err)
		if _, known := b.hosts[1].View().Topology.Find(3); known {
			t.Error("the refused joiner is in the catalog")
		}
	})
}

// Below level 6 a member takes part whose certificate was revoked by serial while it was down.
func TestMinLevelShutsOutNoMemberWithARevokedCertificate(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		ctx := testenv.Context(t, time.Minute)
		c.openBelowMinLevel()
		old := c.hosts[3].TLS()
		_, err := c.probes[1].ProposeMeta(ctx, catalog.RaiseLevel{To: level.Version05}.Append(nil))
		check(t, err)
		serial := old.Current().Certificate.Leaf.SerialNumber.Text(16)
		c.restartOnly(1, 2)
		check(t, inside.Admin(c.hosts[1]).Revoke(ctx, catalog.Revocation{Kind: catalog.RevokedSerial, Name: serial}))

		c.upgradeNode(1)
		c.upgradeNode(2)
		cfg := c.config(3)
		cfg.TLS = old
		c.hosts[3], err = flotilla.Open(ctx, cfg)
		check(t, err)
		sleepFor(t, 10*time.Second)
		for id, h := range c.hosts {
			obstacle := h.Health().BelowFloor
			if obstacle == nil || !strings.Contains(obstacle.Why, "node 3, whose certificates are revoked") {
				t.Fatalf("node %d waits for %+v", id, obstacle)
			}
		}

		c.upgradeNode(3) // with a new certificate
		for id := range c.hosts {
			c.awaitReady(id)
		}
		c.wantLevel(level.MinServing)
	})
}
