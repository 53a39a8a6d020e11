//go:build integration

package library_test

import (
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/level"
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
		check(t, a.hosts[1].Admin().RevokeCertificate(ctx, revoked.Current().Certificate.Leaf))
		path, _ := a.save()
		a.closeAll()

		b := a.restoredFrom(path, 2)
		_, err := flotilla.Restore(ctx, flotilla.RestoreConfig{
			Archive: path,
			Dir:     t.TempDir(),
			NodeID:  2,
			Nodes:   b.addrs,
			TLS:     revoked,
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
		check(t, b.hosts[1].Admin().RevokeCertificate(ctx, third.Current().Certificate.Leaf))
		members := []string{b.addrs[1], b.addrs[2]}
		b.addrs[3] = "127.1.10.3:7400"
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

// Version 0.5 lets a member take part whose certificate was revoked by serial while it was down.
func TestUpgradeShutsOutNoMemberWithARevokedCertificate(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		ctx := testenv.Context(t, time.Minute)
		c.runAs(level.Version05, 1)
		c.openAll()
		sleepFor(t, time.Second)
		check(t, c.hosts[1].Admin().RequireLevel(ctx, level.Tenants, "a revocation"))
		old := c.hosts[3].TLS()
		serial := old.Current().Certificate.Leaf.SerialNumber.Text(16)
		c.runAs(level.Top, 1)
		c.restartOnly(1, 2)
		check(t, c.hosts[1].Admin().Revoke(ctx, catalog.Revocation{Kind: catalog.RevokedSerial, Name: serial}))

		cfg := c.config(3)
		cfg.TLS = old
		revoked, err := flotilla.Open(ctx, cfg)
		check(t, err)
		c.hosts[3] = revoked
		check(t, revoked.WaitReady(testenv.Context(t, 10*time.Second)))
		sleepFor(t, 2*time.Second)
		for id, h := range c.hosts {
			err := h.Admin().FinalizeUpgrade(ctx)
			if err == nil || !strings.Contains(err.Error(), "node 3, whose certificates are revoked") {
				t.Fatalf("finalizing at node %d: %v", id, err)
			}
		}

		check(t, old.Swap(c.source(3).Current()))
		c.restartOnly(1, 2, 3)
		check(t, c.hosts[1].Admin().FinalizeUpgrade(ctx))
	})
}
