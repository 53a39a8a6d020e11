package standby_test

import (
	"slices"
	"testing"
	"time"

	"flotilla/catalog"
)

// isFollowed reports whether s expects another cluster to have data of a tenant.
func (s *site) isFollowed(tenant uint64) bool {
	return slices.ContainsFunc(s.view().Followers(), func(f catalog.Follower) bool { return f.MayHave(tenant) })
}

func (s *site) tenantCalled(name string) uint64 {
	id, _ := s.view().Keyspace(name)
	return s.view().TenantOf(id)
}

func TestASourceRemembersItsStandbyUntilTheCopyIsGone(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.Create("shop")
		shop, unfollowed := a.tenantCalled("shop"), a.tenantCalled("default")
		b.apply("%s", a.declaration("keyspaces: [shop]"))
		b.awaitCopies("shop")
		if !a.isFollowed(shop) || a.isFollowed(unfollowed) {
			t.Fatalf("the followers are %+v", a.view().Followers())
		}

		b.stop()
		a.ok(nil, a.admin.DeleteKeyspace(a.ctx(), "shop"))
		a.stop()
		a.restart()
		b.restart()
		b.awaitFinding("shop", "deleted")
		settle()
		if !a.isFollowed(shop) {
			t.Fatal("the source has forgotten a standby that has the copy")
		}

		b.ok(nil, b.admin.DeleteKeyspace(b.ctx(), "shop"))
		a.within(time.Minute, "the standby's report", func() bool { return !a.isFollowed(shop) })
	})
}
