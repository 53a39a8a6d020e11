//go:build integration

package standby_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/testutil/admintest"
	"flotilla/raft/wire"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link/source"
)

// row returns what the catalog says of the keyspace that has a name.
func (s *site) row(name string) catalog.Group {
	id, _ := s.view().Keyspace(name)
	g, _ := s.view().FindGroup(id)
	return g
}

func (s *site) reuse(name string) {
	s.t.Helper()
	s.ok(nil, s.admin.ReuseKeyspaceName(s.ctx(), name, client.ReuseOptions{}))
}

func (s *site) setAside(name string) (kept string) {
	s.t.Helper()
	kept, err := admintest.Of(s.Node(1).Host).Lifecycle.SetAside(s.ctx(), name)
	s.ok(kept, err)
	return kept
}

// passOn gives the name of a keyspace to another tenant, whose value is "next".
func (s *site) passOn(name string) {
	s.t.Helper()
	s.ok(nil, s.admin.DeleteKeyspace(s.ctx(), name))
	s.reuse(name)
	s.Create(name)
	s.ok(nil, s.put(s.certificate(ofKeyspace(name)), name, "next"))
}

// follow makes the keyspace name follow that of another site, without a declaration.
func (s *site) follow(other *site, name string, anew bool) error {
	from := ops.Source{Endpoints: source.OfKeyspace([]string{other.URL(1)}, name), Credentials: other.StandbyCredentials()}
	_, err := ops.Follow.Call(s.ctx(), s.admin, ops.FollowRequest{Keyspace: name, Source: from, Anew: anew})
	return err
}

func TestAFollowerGetsOnlyTheNameOfItsOwnTenant(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		wantReserved := func(err error) {
			t.Helper()
			if wire.CodeOf(err) != wire.CodeUnsafe || !strings.Contains(err.Error(), "keyspace reuse shop") {
				t.Fatalf("a follower of another tenant: %v", err)
			}
		}
		a.fill("shop")
		b.ok(nil, b.follow(a, "shop", false))
		b.ok(nil, b.admin.DeleteKeyspace(b.ctx(), "shop"))
		b.ok(nil, b.follow(a, "shop", false))
		b.apply("keyspaces: [{name: shop, trust: [{pem: %q}]}]", pemOf(etcdtest.NewAuthority(t, "first")))
		first, ofFirst := b.row("shop"), b.certificate(ofKeyspace("shop"))

		// A restore at the source keeps the tenant.
		var file bytes.Buffer
		a.ok(a.admin.ExportKeyspace(a.ctx(), "shop", &file))
		a.ok(a.admin.RestoreKeyspace(a.ctx(), "shop", &file, client.RestoreOptions{Replace: true}))
		settle()
		b.ok(nil, b.follow(a, "shop", true))
		if same := b.row("shop"); same.Tenant != first.Tenant || !same.Access.Equal(first.Access) {
			t.Fatalf("a copy of the same tenant is %+v", same)
		}

		a.passOn("shop")
		wantReserved(b.follow(a, "shop", true))
		b.wantValue(ofFirst, "shop", "shop")
		b.setAside("shop")
		wantReserved(b.follow(a, "shop", false))
		b.reuse("shop")
		b.ok(nil, b.follow(a, "shop", false))
		if next := b.row("shop"); next.Tenant == first.Tenant || !next.Access.IsZero() {
			t.Errorf("a copy of another tenant is %+v", next)
		}
		b.wantRefusal(ofFirst, "shop", "")
		b.wantValue(b.certificate(ofKeyspace("shop")), "shop", "next")
	})
}

// The source's tenant has older certificates than the standby's former one, and keeps them through
// a failover and the way back.
func TestAStandbyCopiesNoOtherTenantUnderAReservedName(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("blog")
		b.fill("blog")
		ofSource, ofFormer := a.certificate(ofKeyspace("blog")), b.certificate(ofKeyspace("blog"))
		b.ok(nil, b.admin.DeleteKeyspace(b.ctx(), "blog"))
		plan := b.apply("%s", a.declaration("except: [default]")).Standby
		if !slices.Equal(plan.Conflicts, []string{"blog"}) || len(plan.Copy) > 0 ||
			!strings.Contains(fmt.Sprint(plan.Problems), "`flotilla keyspace reuse blog`") {
			t.Errorf("the plan is %+v", plan)
		}
		a.apply("%s", b.declaration("except: [default]"))
		b.awaitFinding("standby_conflict", "blog: the name is reserved")

		b.reuse("blog")
		b.awaitCopies("blog")
		settle()
		wantOnlyTheSourcesTenant := func() {
			t.Helper()
			for _, s := range []*site{a, b} {
				s.wantValue(ofSource, "blog", "blog")
				s.wantRefusal(ofFormer, "blog", "")
			}
		}
		wantOnlyTheSourcesTenant()
		b.switchOver(ops.SwitchRequest{}, "blog")
		a.awaitCopies("blog")
		settle()
		wantOnlyTheSourcesTenant()
		a.wantValue(b.certificate(ofKeyspace("blog")), "blog", "blog")

		// A restore into another cluster with b's CA must keep the former tenant out too.
		if !certauth.IsRevoked(certauth.RevocationsToRestore(b.view(), "blog"), ofFormer.Leaf) {
			t.Error("a restore would admit the former tenant")
		}
	})
}

func TestAStandbyCopiesItsTenantAgainWithoutAStep(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("aside", "deleted")
		b.apply("%s", a.declaration("except: [default]"))
		b.awaitCopies("aside", "deleted")
		b.setAside("aside")
		b.ok(nil, b.admin.DeleteKeyspace(b.ctx(), "deleted"))
		settle()
		b.awaitCopies("aside", "deleted")

		// After a failover, the former original's name is reserved for the keyspace that has taken
		// over.
		b.switchOver(ops.SwitchRequest{}, "deleted")
		a.ok(nil, a.admin.DeleteKeyspace(a.ctx(), "deleted"))
		a.ok(nil, a.follow(b, "deleted", false))
	})
}

// A source that was rebuilt has other tenant ids too, but the old clients then need the copies.
func TestACopyKeepsItsClientsIfTheSourceHasDeletedNothing(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("shop")
		b.apply("%s", a.declaration("except: [default]"))
		b.awaitCopies("shop")
		ofShop := a.certificate(ofKeyspace("shop"))
		a.stop()
		rebuilt := newSite(t, 1, func(o etcdtest.Options) *etcdtest.Cluster {
			o.Replaces = a.Cluster
			return a.Beside(o)
		})
		rebuilt.Create("shop")
		b.awaitFinding("source_replaced", "shop")
		settle()
		b.wantValue(ofShop, "shop", "shop")
	})
}

func TestACopyKeepsItsClientsIfTheNameWasNotRevoked(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("shop")
		b.apply("%s", a.declaration("except: [default]"))
		b.awaitCopies("shop")
		a.ok(nil, a.admin.DeleteKeyspace(a.ctx(), "shop"))
		a.Create("shop")
		b.awaitFinding("source_replaced", "shop")
		settle()
		b.wantValue(a.certificate(ofKeyspace("shop")), "shop", "shop")
	})
}

func TestACopyDoesNotAdmitTheNextTenantOfItsName(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("lost", "shop")
		b.apply("%s", a.declaration("except: [default]"))
		b.awaitCopies("lost", "shop")
		a.passOn("lost")
		a.setAside("shop")
		a.reuse("shop")
		a.Create("shop")
		ofShop, ofLost := a.certificate(ofKeyspace("shop")), a.certificate(ofKeyspace("lost"))
		a.ok(nil, a.put(ofShop, "shop", "next"))
		b.awaitFinding("source_replaced", "lost", "shop")
		settle()
		b.wantRefusal(ofShop, "shop", "")
		warnings := fmt.Sprint(b.apply("%s", a.declaration("except: [default]")).Standby.Warnings)
		if !strings.Contains(warnings, "no certificate of the source opens the copy of shop") {
			t.Errorf("the warnings are %s", warnings)
		}
		b.wantValue(b.certificate(ofKeyspace("shop")), "shop", "shop")

		b.setAside("shop")
		b.reuse("shop")
		settle()
		b.awaitCopies("shop")
		b.wantValue(ofShop, "shop", "next")

		a.stop()
		b.switchOver(ops.SwitchRequest{SourceLost: true}, "lost")
		b.wantRefusal(ofLost, "lost", "")
		b.wantValue(b.certificate(ofKeyspace("lost")), "lost", "lost")
	})
}

// The source is lost before the standby has seen that three names have new tenants. It has seen
// their revocations.
func TestACopyOfARevokedTenantAdmitsNoNextOne(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		names := []string{"aside", "deleted", "left"}
		a.fill(names...)
		b.apply("%s", a.declaration("except: [default]"))
		b.awaitCopies(names...)
		for _, name := range names {
			a.ok(nil, a.admin.DeleteKeyspaceAndRevoke(a.ctx(), name))
		}
		b.ok(nil, b.admin.DeleteKeyspace(b.ctx(), "deleted"))
		kept := b.setAside("aside")
		settle()

		b.stop()
		for _, name := range names {
			a.Create(name)
		}
		a.stop()
		b.restart()
		settle()

		b.wantRefusal(a.certificate(ofKeyspace("deleted")), "deleted", "")
		ofAside := a.certificate(ofKeyspace("aside"))
		b.wantRefusal(ofAside, "aside", "")
		b.wantRefusal(ofAside, kept, "")
		b.wantRefusal(a.certificate(ofKeyspace("left")), "left", "")
	})
}

func TestAStandbyLearnsWhichKeyspacesAreCopies(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("shop")
		a.ok(a.admin.CopyKeyspace(a.ctx(), "shop", "test", 0))
		b.apply("%s", a.declaration("except: [default]"))
		b.awaitCopies("shop", "test")
		if shop, test := b.row("shop"), b.row("test"); shop.Lineage == 0 || !slices.Contains(test.CopyOf, shop.Lineage) {
			t.Errorf("shop has the lineage %x, and its copy the sources %x", shop.Lineage, test.CopyOf)
		}
	})
}

func TestAStandbyWithItsSourcesCAReservesTheSourcesNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newSite(t, 1, func(o etcdtest.Options) *etcdtest.Cluster { return etcdtest.Simulate(t, o) })
		b := newSite(t, 1, a.Beside)
		a.fill("shop", "old")
		a.ok(nil, a.admin.DeleteKeyspace(a.ctx(), "old"))
		b.apply("%s", a.declaration("except: [default]"))
		b.awaitCopies("shop")
		settle()

		admin := b.Node(1).Host.Admin()
		if _, err := admin.CreateKeyspace(b.ctx(), "old"); !errors.Is(err, flotilla.ErrNameReserved) {
			t.Fatalf("the former tenant's certificates would open the keyspace: %v", err)
		}
		b.ok(nil, admin.ReuseKeyspaceName(b.ctx(), "old", flotilla.ReuseOptions{KeepCertificates: true}))
		settle()
		b.ok(admin.CreateKeyspace(b.ctx(), "old"))
	})
}

func TestAKeyspaceThatHasTakenOverAdmitsNoNextTenantOfItsSource(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("shop")
		ofTenant := a.certificate(ofKeyspace("shop"))
		b.apply("%s", a.declaration("except: [default]"))
		b.awaitCopies("shop")
		b.switchOver(ops.SwitchRequest{}, "shop")
		a.passOn("shop")
		settle()
		b.wantRefusal(a.certificate(ofKeyspace("shop")), "shop", "")
		b.wantValue(ofTenant, "shop", "shop")
	})
}

func TestTheWayBackAdmitsNoCertificateThatWasIssuedAfterAReuse(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("shop")
		b.apply("%s", a.declaration("except: [default]"))
		b.awaitCopies("shop")
		b.switchOver(ops.SwitchRequest{}, "shop")
		a.ok(nil, a.admin.DeleteKeyspace(a.ctx(), "shop"))
		a.reuse("shop")
		ofNext, ofTenant := a.certificate(ofKeyspace("shop")), b.certificate(ofKeyspace("shop"))
		a.apply("%s", b.declaration("except: [default]"))
		a.awaitCopies("shop")
		settle()
		a.wantRefusal(ofNext, "shop", "")
		a.wantValue(ofTenant, "shop", "shop")
	})
}
