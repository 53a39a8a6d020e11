package purge

import (
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/server/backup"
)

func TestAFollowerCountsForEachTenantThatItMayHave(t *testing.T) {
	const shop, twin, other = 11, 13, 15
	past := func(name string, tenant uint64, hasUnknownFollowers bool, copyOf ...uint64) backup.PastKeyspace {
		origin := ops.Origin{OwnName: name, Tenant: tenant, Lineage: tenant, CopyOf: copyOf}
		return backup.PastKeyspace{Origin: origin, HasUnknownFollowers: hasUnknownFollowers}
	}
	for name, c := range map[string]struct {
		follows uint64
		past    []backup.PastKeyspace
		want    string
	}{
		"the tenant":     {shop, nil, "copy of shop"},
		"another tenant": {other, []backup.PastKeyspace{past("shop", shop, false), past("mail", other, true)}, ""},
		"a copy":         {twin, []backup.PastKeyspace{past("twin", twin, false, shop)}, "copy of twin"},
		"a tenant that was deleted before the record began": {
			other, []backup.PastKeyspace{past("shop", shop, true)}, "before the upgrade",
		},
		"a tenant that was only restored by then": {
			other, []backup.PastKeyspace{past("shop", shop, true), past("shop", shop, false)}, "",
		},
	} {
		s := search{
			Plan:    &Plan{request: Request{Name: "shop"}},
			purged:  []backup.Namesake{{Tenant: shop}},
			past:    c.past,
			hasPast: true,
		}
		got, err := s.adviseOnFollower(t.Context(), catalog.Follower{HistoryHash: 1, Tenants: []uint64{c.follows}})
		if err != nil || !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, c.want)
		}
	}
}
