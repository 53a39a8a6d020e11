//go:build integration

package etcd_test

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/level"
	"flotilla/internal/host/probe"
	"flotilla/internal/host/steward"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/quictransport/pki"
	"flotilla/server/backup"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// probed gives its probe to the node of a cluster.
type probed struct {
	testing.TB
	node *probe.Node
}

func (p probed) Context() context.Context { return probe.With(p.TB.Context(), p.node) }

// beforeAndAfterFinalizing runs a test with the keyspaces shop and other, at the last two levels.
func beforeAndAfterFinalizing(t *testing.T, test func(*testing.T, namedKeyspaces)) {
	for _, at := range []level.Level{level.Version10, level.Version11} {
		t.Run(fmt.Sprint("level ", at), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				node := &probe.Node{TopLevel: at}
				c := asNamed(t, etcdtest.Simulate(probed{t, node}, etcdtest.Options{TLS: true, Complete: true}))
				// A node that lacks the top level begins at the minimum serving level.
				mustValue(node.ProposeMeta(t.Context(), catalog.RaiseLevel{To: at}.Append(nil)))
				wantError(t, equal(c.Node(1).Host.View().Level(), at), nil)
				c.add("shop", "other")
				test(t, c)
			})
		})
	}
}

func (c namedKeyspaces) tenantOf(name string) uint64 {
	id, _ := c.Node(1).Host.View().Keyspace(name)
	return c.Node(1).Host.View().TenantOf(id)
}

var ofShop = pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "shop"}

func TestNoWayGivesAUsedNameToAnotherTenant(t *testing.T) {
	beforeAndAfterFinalizing(t, func(t *testing.T, c namedKeyspaces) {
		ctx := t.Context()
		var file bytes.Buffer
		mustValue(c.admin.Lifecycle.Export(ctx, "other", &file))
		restore := func(o flotilla.RestoreOptions) (flotilla.Imported, error) {
			return c.admin.Lifecycle.Restore(ctx, "shop", bytes.NewReader(file.Bytes()), o)
		}
		errOf := func(_ any, err error) error { return err }
		for way, give := range map[string]func() error{
			"create": func() error { return errOf(c.admin.CreateKeyspace(ctx, "shop")) },
			"import": func() error {
				return errOf(c.admin.Lifecycle.Restore(ctx, "shop", bytes.NewReader(file.Bytes()), flotilla.RestoreOptions{}))
			},
			"copy":    func() error { return errOf(c.admin.Lifecycle.Copy(ctx, "other", "shop", 0)) },
			"restore": func() error { return errOf(restore(flotilla.RestoreOptions{})) },
			"replace": func() error { return errOf(restore(flotilla.RestoreOptions{Replace: true})) },
		} {
			former, formerTenant := c.ClientTLS(ofShop), c.tenantOf("shop")
			must(t, c.admin.DeleteKeyspace(ctx, "shop"))
			must(t, c.admin.ForgetKeyspaceName(ctx, "shop"))
			if err := give(); !errors.Is(err, flotilla.ErrNameReserved) {
				t.Fatalf("%s: %v", way, err)
			}

			must(t, c.admin.ReuseKeyspaceName(ctx, "shop", flotilla.ReuseOptions{}))
			must(t, give())
			must(t, tryPut(ctx, c.Dial(1, "shop"), etcdcaller.NameKey, "shop"))
			c.wantKeyspace(former, "", "", "")
			c.wantKeyspace(c.ClientTLS(ofShop), "", "", "shop")
			err := c.admin.Unrevoke(ctx, catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "shop"})
			if flotilla.CodeOf(err) != flotilla.CodeUnsafe || c.tenantOf("shop") == formerTenant {
				t.Errorf("%s: the former tenant can come back: %v", way, err)
			}
		}

		kept, keep := c.ClientTLS(ofShop), flotilla.ReuseOptions{KeepCertificates: true}
		if err := c.admin.ReuseKeyspaceName(ctx, "shop", flotilla.ReuseOptions{}); !errors.Is(err, flotilla.ErrKeyspaceExists) {
			t.Errorf("a name that is taken: %v", err)
		}
		must(t, c.admin.DeleteKeyspace(ctx, "shop"))
		must(t, c.admin.ReuseKeyspaceName(ctx, "shop", keep))
		c.add("shop")
		c.wantKeyspace(kept, "", "", "shop")
	})
}

func TestATenantGetsItsNameBackWithoutAStep(t *testing.T) {
	beforeAndAfterFinalizing(t, func(t *testing.T, c namedKeyspaces) {
		ctx, native, place := t.Context(), c.Client(), t.TempDir()
		must(t, native.ConfigureBackup(ctx, catalog.Backup{To: place}))
		restore := func(at backup.Moment) error {
			time.Sleep(time.Minute) // The backup gets the last changes.
			reader := mustValue(backup.Open(ctx, backup.Source{URL: place}))
			defer reader.Close()
			state := mustValue(reader.Restore(ctx, "shop", at))
			defer state.Close()
			var data bytes.Buffer
			mustValue(state.WriteTo(&data))
			_, err := keyspacerestore.Keyspace(ctx, native, keyspacerestore.Request{
				Name:          "shop",
				Options:       client.RestoreOptions{State: true, Replace: true},
				Source:        keyspacerestore.FromBackup(reader, "shop", state, true),
				Timeout:       time.Minute,
				Confirm:       func(bool) error { return nil },
				ConfirmAccess: func(backup.Terms) error { return nil },
				Data:          func() io.Reader { return &data },
			})
			return err
		}
		own, tenant := c.ClientTLS(ofShop), c.tenantOf("shop")
		wantBack := func() {
			t.Helper()
			c.wantKeyspace(own, "", "", "shop")
			wantError(t, equal(c.tenantOf("shop"), tenant), nil)
		}
		time.Sleep(time.Minute)

		kept := mustValue(c.admin.Lifecycle.SetAside(ctx, "shop"))
		mustValue(c.admin.Lifecycle.Copy(ctx, kept, "shop", 0))
		wantBack()
		time.Sleep(time.Minute)
		whileFirst := backup.Moment{Time: time.Now()}
		time.Sleep(time.Minute)
		must(t, c.admin.DeleteKeyspace(ctx, "shop"))
		must(t, restore(backup.Moment{}))
		wantBack()

		// Once a second tenant has had the name, it is reserved for that one.
		must(t, c.admin.DeleteKeyspace(ctx, "shop"))
		must(t, c.admin.ReuseKeyspaceName(ctx, "shop", flotilla.ReuseOptions{}))
		c.add("shop")
		for _, isFree := range []bool{false, true} {
			if isFree {
				must(t, c.admin.DeleteKeyspace(ctx, "shop"))
			}
			err := restore(whileFirst)
			if e, _ := errors.AsType[*keyspacerestore.OtherTenantError](err); e == nil || e.IsFree != isFree {
				t.Errorf("the first tenant's state, under a name that is free (%t): %v", isFree, err)
			}
		}
		must(t, restore(backup.Moment{}))
	})
}

func TestATenantThatGetsItsNameBackRepeatsNoRevision(t *testing.T) {
	beforeAndAfterFinalizing(t, func(t *testing.T, c namedKeyspaces) {
		ctx, view := t.Context(), c.Node(1).Host.View()
		id, _ := view.Keyspace("shop")
		provenance := view.ProvenanceOfCopy(id, "shop")
		var data bytes.Buffer
		must(t, c.Node(1).Keyspaces.Store().Lookup(id).WriteState(&data))
		options := flotilla.RestoreOptions{State: true, Provenance: &provenance}
		restore := func(name string) int64 {
			provenance.LastBelow = c.Node(1).Host.View().NextGroupID() // as the backup would tell
			state := bytes.NewReader(data.Bytes())
			return mustValue(c.Node(1).Host.Admin().RestoreKeyspace(ctx, name, state, options)).Revision
		}

		saved := restore("beside")
		kept := mustValue(c.admin.Lifecycle.SetAside(ctx, "shop"))
		if got := mustValue(c.admin.Lifecycle.Copy(ctx, kept, "copy", 0)).Revision; got != saved {
			t.Errorf("a copy under another name has revision %d, want %d", got, saved)
		}
		copied := mustValue(c.admin.Lifecycle.Copy(ctx, kept, "shop", 0)).Revision
		must(t, c.admin.DeleteKeyspace(ctx, "shop"))
		time.Sleep(time.Minute)
		if restored := restore("shop"); copied <= saved || restored <= saved {
			t.Errorf("after revision %d, the copy has %d, and the restore %d", saved, copied, restored)
		}
	})
}

func TestClientsThatKeepTheirCertificatesSeeNoRevisionTwice(t *testing.T) {
	beforeAndAfterFinalizing(t, func(t *testing.T, c namedKeyspaces) {
		ctx, lifecycle := t.Context(), c.admin.Lifecycle
		var file, data bytes.Buffer
		mustValue(lifecycle.Export(ctx, "other", &file))
		id, _ := c.Node(1).Host.View().Keyspace("other")
		must(t, c.Node(1).Keyspaces.Store().Lookup(id).WriteState(&data))
		restore := func(from []byte, o flotilla.RestoreOptions) func() (flotilla.Imported, error) {
			return func() (flotilla.Imported, error) { return lifecycle.Restore(ctx, "shop", bytes.NewReader(from), o) }
		}
		copyOther := func() (flotilla.Imported, error) { return lifecycle.Copy(ctx, "other", "shop", 0) }
		as := &catalog.Provenance{Restores: true}
		for way, test := range map[string]struct {
			give           func() (flotilla.Imported, error)
			keeps, isFresh bool
		}{
			"copy":                    {copyOther, true, true},
			"restore":                 {restore(data.Bytes(), flotilla.RestoreOptions{State: true, Provenance: as}), true, true},
			"restore of etcd's file":  {restore(file.Bytes(), flotilla.RestoreOptions{Provenance: as}), true, true},
			"import":                  {restore(file.Bytes(), flotilla.RestoreOptions{}), true, false},
			"copy for another tenant": {copyOther, false, false},
		} {
			must(t, c.admin.DeleteKeyspace(ctx, "shop"))
			must(t, c.admin.ReuseKeyspaceName(ctx, "shop", flotilla.ReuseOptions{KeepCertificates: test.keeps}))
			if got := mustValue(test.give()).Revision; revisions.FromClock(got) != test.isFresh {
				t.Errorf("%s: the revision is %d", way, got)
			}
		}
	})
}

func TestReuseRevokesOnlyForANameWithATrace(t *testing.T) {
	beforeAndAfterFinalizing(t, func(t *testing.T, c namedKeyspaces) {
		ctx, former := t.Context(), c.ClientTLS(ofShop)
		etcdcaller.AddHostNames(t, c.Cluster, 1, "balancer.test")
		for _, name := range []string{"cart", "balancer"} {
			early := c.ClientTLS(pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: name})
			for range 2 {
				must(t, c.admin.ReuseKeyspaceName(ctx, name, flotilla.ReuseOptions{}))
			}
			c.add(name)
			c.wantKeyspace(early, "", "", name)
		}

		must(t, c.admin.DeleteKeyspace(ctx, "shop"))
		must(t, c.admin.ReuseKeyspaceName(ctx, "shop", flotilla.ReuseOptions{KeepCertificates: true}))
		must(t, c.admin.ReuseKeyspaceName(ctx, "shop", flotilla.ReuseOptions{}))
		c.add("shop")
		c.wantKeyspace(former, "", "", "")
	})
}

func TestANewTenantDoesNotTakeTheClientsOfAHost(t *testing.T) {
	beforeAndAfterFinalizing(t, func(t *testing.T, c namedKeyspaces) {
		ctx := t.Context()
		c.add("default")
		etcdcaller.AddHostNames(t, c.Cluster, 1, "balancer.test", "restored.test")
		conf := c.ClientTLS(pki.AllRights())

		// Only the whole first label of the host counts.
		for _, name := range []string{"test", "balancer-2"} {
			mustValue(c.admin.CreateKeyspace(ctx, name))
		}
		_, err := c.admin.CreateKeyspace(ctx, "balancer")
		if !errors.Is(err, flotilla.ErrNameReserved) || !strings.Contains(err.Error(), "dial balancer.test") {
			t.Fatalf("a keyspace named after a host: %v", err)
		}
		must(t, c.admin.ReuseKeyspaceName(ctx, "balancer", flotilla.ReuseOptions{KeepCertificates: true}))
		c.wantKeyspace(conf, "balancer.test", "", "default")
		mustValue(c.admin.CreateKeyspace(ctx, "balancer"))

		var file bytes.Buffer
		mustValue(c.admin.Lifecycle.Export(ctx, "other", &file))
		mustValue(c.admin.Lifecycle.Restore(ctx, "restored", &file, flotilla.RestoreOptions{Replace: true}))
	})
}

func TestTheHostsOfAllNodesAndTheirClientsAreProtected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, ca := t.TempDir(), etcdtest.NewAuthority(t, "company")
		ca.WriteDir(dir, "server", ca.Issue("server", func(x *x509.Certificate) { x.DNSNames = []string{"public.example"} }))
		public := mustValue(pki.OpenServerCertificate(filepath.Join(dir, "server.crt"), filepath.Join(dir, "server.key")))
		c := asNamed(t, etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, TLS: true, Server: func(c *etcd.Config) {
			c.Certificate = public
		}}))
		c.add("shop")
		etcdcaller.AddHostNames(t, c.Cluster, 3, "third.test")
		// Only the wildcard *.etcd.test covers these hosts. The second has led to no keyspace.
		c.wantKeyspace(c.ClientTLS(ofShop), "balancer.etcd.test", "", "shop")
		early := c.ClientTLS(pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "cart"})
		c.wantKeyspace(early, "cart.etcd.test", "", "")
		time.Sleep(time.Minute)

		admin := admintest.Of(c.Node(2).Host)
		for name, host := range map[string]string{
			"public":   "public.example",
			"third":    "third.test",
			"balancer": "balancer.etcd.test",
		} {
			_, err := admin.CreateKeyspace(t.Context(), name)
			if !errors.Is(err, flotilla.ErrNameReserved) || !strings.Contains(err.Error(), "dial "+host) {
				t.Errorf("a keyspace named after %s: %v", host, err)
			}
		}
		mustValue(admin.CreateKeyspace(t.Context(), "cart"))
	})
}

func TestTheLastTenantsDataAdmitsNoCertificateOfTheNextOne(t *testing.T) {
	beforeAndAfterFinalizing(t, func(t *testing.T, c namedKeyspaces) {
		ctx := t.Context()
		kept := mustValue(admintest.Of(c.Node(1).Host).Lifecycle.SetAside(ctx, "shop"))
		must(t, c.admin.ReuseKeyspaceName(ctx, "shop", flotilla.ReuseOptions{}))
		ofNext := c.ClientTLS(ofShop)
		copied := mustValue(c.admin.Lifecycle.Copy(ctx, kept, "shop", 0))
		if !strings.Contains(strings.Join(copied.Notes, "\n"), "all its certificates are revoked") {
			t.Errorf("the notes are %q", copied.Notes)
		}
		c.wantKeyspace(ofNext, "shop.etcd.test", "", "")
		c.wantKeyspace(c.ClientTLS(ofShop), "shop.etcd.test", "", "shop")
	})
}

func TestDeletingAKeyspaceThatIsSetAsideRevokesItsOwnName(t *testing.T) {
	beforeAndAfterFinalizing(t, func(t *testing.T, c namedKeyspaces) {
		ctx, host := t.Context(), c.Node(1).Host
		for name, isTaken := range map[string]bool{"shop": false, "other": true} {
			kept := mustValue(admintest.Of(host).Lifecycle.SetAside(ctx, name))
			if isTaken {
				mustValue(c.admin.Lifecycle.Copy(ctx, kept, name, 0))
			}
			must(t, admintest.Of(host).DeleteKeyspaceAndRevoke(ctx, kept, steward.Gently))
			if _, isRevoked := host.View().FindRevocation(catalog.RevokedKeyspace, name); isRevoked == isTaken {
				t.Errorf("%s is in use: %v, and revoked: %v", name, isTaken, isRevoked)
			}
		}
	})
}
