//go:build integration

package standby_test

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/link/source"
	"flotilla/server/etcd/etcdtest"
)

// row returns what the catalog says of the keyspace that has a name.
func (s *site) row(name string) catalog.Group {
	id, _ := s.view().Keyspace(name)
	g, _ := s.view().FindGroup(id)
	return g
}

func (s *site) revokeName(name string) {
	s.t.Helper()
	s.ok(nil, s.admin.Revoke(s.ctx(), catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: name}))
	time.Sleep(2 * time.Second) // a revocation covers its whole second
}

// passOn gives the name of a keyspace to another tenant, whose value is "next".
func (s *site) passOn(name string) {
	s.t.Helper()
	s.ok(nil, s.admin.DeleteKeyspace(s.ctx(), name))
	s.revokeName(name)
	s.Create(name)
	s.ok(nil, s.put(s.certificate(ofKeyspace(name)), name, "next"))
}

// No declaration corrects the access of a link that was made by hand.
func TestANewCopyOfAnotherTenantInheritsNoAccess(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("shop")
		from := ops.Source{
			Endpoints:   source.OfKeyspace([]string{a.URL(1)}, "shop"),
			Credentials: a.StandbyCredentials(),
		}
		follow := func(anew bool) (notes string) {
			followed, err := ops.Follow.Call(b.ctx(), b.admin, ops.FollowRequest{Keyspace: "shop", Source: from, Anew: anew})
			b.ok(followed, err)
			return fmt.Sprint(followed.Notes)
		}
		follow(false)
		b.apply("keyspaces: [{name: shop, trust: [{pem: %q}]}]", pemOf(etcdtest.NewAuthority(t, "first")))
		first := b.row("shop")

		// A restore at the source keeps the tenant.
		var file bytes.Buffer
		a.ok(a.admin.ExportKeyspace(a.ctx(), "shop", &file))
		a.ok(a.admin.RestoreKeyspace(a.ctx(), "shop", &file, client.RestoreOptions{Replace: true}))
		settle()
		notes := follow(true)
		same := b.row("shop")
		if same.Tenant != first.Tenant || !same.Access.Equal(first.Access) || strings.Contains(notes, "another tenant") {
			t.Fatalf("a copy of the same tenant is %+v, with the notes %s", same, notes)
		}

		a.passOn("shop")
		notes = follow(true)
		next := b.row("shop")
		if next.Tenant == first.Tenant || !next.Access.IsZero() || !strings.Contains(notes, "another tenant") {
			t.Errorf("a copy of another tenant has the id %x after %x, %d CAs, and the notes %s",
				next.Tenant, first.Tenant, len(next.Access.Authorities), notes)
		}
		b.wantValue(b.certificate(ofKeyspace("shop")), "shop", "next")
		old, _ := b.view().FindGroup(same.ID)
		if !old.IsKept() || old.Tenant != first.Tenant || !old.Last.Access.Equal(first.Access) {
			t.Errorf("the old copy is %+v", old)
		}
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
		a.ok(a.Node(1).Host.Admin().SetKeyspaceAside(a.ctx(), "shop"))
		a.revokeName("shop")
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

		from := ops.Source{
			Endpoints:   source.OfKeyspace([]string{a.URL(1)}, "shop"),
			Credentials: a.StandbyCredentials(),
		}
		b.ok(ops.Follow.Call(b.ctx(), b.admin, ops.FollowRequest{Keyspace: "shop", Source: from, Anew: true}))
		b.awaitCopies("shop")
		b.wantValue(ofShop, "shop", "next")

		a.stop()
		b.switchOver(ops.SwitchRequest{SourceLost: true}, "lost")
		b.wantRefusal(ofLost, "lost", "")
		b.wantValue(b.certificate(ofKeyspace("lost")), "lost", "lost")
	})
}

// The source is lost before the standby has seen that three names have new tenants. The operator
// has dealt with two of the old copies.
func TestACopyThatIsDeletedOrSetAsideAdmitsNoNextTenant(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		names := []string{"aside", "deleted", "left"}
		a.fill(names...)
		b.apply("%s", a.declaration("except: [default]"))
		b.awaitCopies(names...)
		for _, name := range names {
			a.ok(nil, a.admin.DeleteKeyspaceAndRevoke(a.ctx(), name))
		}
		b.ok(nil, b.admin.DeleteKeyspace(b.ctx(), "deleted"))
		kept, err := b.Node(1).Host.Admin().SetKeyspaceAside(b.ctx(), "aside")
		b.ok(kept, err)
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
		// This is the known gap: the next tenant reads the former one's value.
		b.wantValue(a.certificate(ofKeyspace("left")), "left", "left")
	})
}
