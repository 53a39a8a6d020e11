package standby

import (
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
)

// compareWith compares a source with a standby whose only keyspace, prod, follows the source's
// group 5.
func compareWith(there *ops.Site) *comparison {
	d := catalog.Standby{Of: []string{"https://a:2379"}}
	l := linkwire.Link{
		State:     linkwire.Following,
		Source:    linkwire.Source{Endpoints: source.OfKeyspace(d.Of, "prod")},
		ClusterID: catalog.EtcdClusterID(there.Cluster, 5),
	}
	here := &ops.Site{
		Description: ops.Description{Keyspaces: []ops.DescribedKeyspace{{Name: "prod", Group: 9}}},
		Tenants:     []ops.Tenant{{Known: true, Link: l.Append(nil)}},
	}
	return compare(d, here, there, func(string) bool { return false })
}

func TestOnlyTheSourcesOwnRevocationShowsADeletion(t *testing.T) {
	for origin, want := range map[uint64][]string{0: {"prod"}, 7: nil} {
		c := compareWith(&ops.Site{
			Revocations: []catalog.Revocation{{Kind: catalog.RevokedKeyspace, Name: "prod", Origin: origin}},
		})
		if got := c.plan(nil).Orphans; !slices.Equal(got, want) {
			t.Errorf("with the origin %d, a failover skips %q, want %q", origin, got, want)
		}
	}
}

func TestKeyspacesWhoseReplicasDoNotAnswer(t *testing.T) {
	c := compareWith(&ops.Site{
		Description: ops.Description{
			Keyspaces: []ops.DescribedKeyspace{{Name: "new", Group: 6}, {Name: "prod", Group: 5}},
		},
		Tenants: make([]ops.Tenant, 2),
	})
	if got := c.plan(nil).Copy; !slices.Equal(got, []string{"new"}) {
		t.Errorf("a failover is told that %q lack a copy", got)
	}
	if len(c.copies) != 1 {
		t.Errorf("a suspension would reach %d copies", len(c.copies))
	}
	if c.seesAllOriginals() {
		t.Error("a restored source would be accepted")
	}
}
