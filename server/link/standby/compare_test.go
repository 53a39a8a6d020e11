//go:build integration

package standby

import (
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/format/linkwire"
	"flotilla/raft/wire"
)

// siteWithProd describes a cluster whose only keyspace is prod.
func siteWithProd(group wire.GroupID, tenant ops.Tenant) *ops.Site {
	return &ops.Site{
		Description: ops.Description{Keyspaces: []ops.DescribedKeyspace{{Name: "prod", Group: group}}},
		Tenants:     []ops.Tenant{tenant},
	}
}

// declarationOf declares a source at the hosts, which spaces separate.
func declarationOf(hosts string) (d catalog.Standby) {
	for host := range strings.FieldsSeq(hosts) {
		d.Of = append(d.Of, "https://"+host+":2379")
	}
	return d
}

// compareWith compares a source with a standby whose only keyspace, prod, follows the source's
// group 5.
func compareWith(there *ops.Site) *comparison {
	return compareThrough("https://a:2379/keyspace/prod", there)
}

// compareThrough is compareWith for a link that has the given URL.
func compareThrough(url string, there *ops.Site) *comparison {
	d := catalog.Standby{Of: []string{"https://a:2379"}}
	l := linkwire.Link{
		State:     linkwire.Following,
		Endpoints: []string{url},
		ClusterID: catalog.EtcdClusterID(there.Cluster, 5),
	}
	here := siteWithProd(9, ops.Tenant{Known: true, Link: l.Append(nil)})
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

// The link has pinned no tenant id. A keyspace that is restored in its source's place then has that
// source's cluster id as its tenant id.
func TestOnlyARestoredOriginalKeepsItsCopy(t *testing.T) {
	restored := ops.Tenant{Known: true, ID: catalog.EtcdClusterID(ops.Site{}.Cluster, 5)}
	silent := ops.Tenant{ID: restored.ID}
	recreated := ops.Tenant{Known: true, ID: 77}
	for _, c := range []struct {
		name, url             string
		there                 ops.Tenant
		takesPolicy, conflict bool
	}{
		{"restored", "https://a:2379/keyspace/prod", restored, true, false},
		{"restored, and no replica answers", "https://a:2379/keyspace/prod", silent, true, false},
		{"restored, and the credentials choose the keyspace", "https://a:2379", restored, true, false},
		{"created again", "https://a:2379/keyspace/prod", recreated, false, false},
		{"the credentials choose another keyspace", "https://a:2379", recreated, false, true},
		{"a stranger at other addresses", "https://b:2379/keyspace/prod", recreated, false, true},
	} {
		got := compareThrough(c.url, &ops.Site{
			Description: ops.Description{Keyspaces: []ops.DescribedKeyspace{{Name: "prod", Group: 6}}},
			Tenants:     []ops.Tenant{c.there},
		})
		if takes := len(got.copies) > 0; takes != c.takesPolicy {
			t.Errorf("%s: the copy gets the policy: %t", c.name, takes)
		}
		if len(got.needLink) > 0 {
			t.Errorf("%s: the link is set up again, which may replace the copy", c.name)
		}
		// A failover and the warnings of `apply` know the copies from the plan.
		plan := got.plan([]string{"prod"})
		if (len(plan.Conflicts) > 0) != c.conflict || (len(plan.Update) > 0) != c.takesPolicy {
			t.Errorf("%s: the plan is %+v", c.name, plan)
		}
	}
}

func TestAnOriginalIsKnownByItsTenantAtOtherAddresses(t *testing.T) {
	const oldURL = "https://b:2379/keyspace/prod"
	there := &ops.Site{
		Description: ops.Description{Keyspaces: []ops.DescribedKeyspace{{Name: "prod", Group: 6}}},
		Tenants:     []ops.Tenant{{Known: true, ID: catalog.EtcdClusterID(ops.Site{}.Cluster, 5)}},
	}
	got := compareThrough(oldURL, there)
	if !slices.Equal(got.needLink, []string{"prod"}) || len(got.copies) != 1 || got.problems.findings() != nil {
		t.Errorf("restored: %q get new URLs, and the findings are %+v", got.needLink, got.problems.findings())
	}

	// The original was restored from a time when it was a follower itself.
	there.Tenants[0].Link = linkwire.Link{State: linkwire.Following, ClusterID: 7}.Append(nil)
	got = compareThrough(oldURL, there)
	if len(got.needLink) > 0 || got.problems.names[bothFollow] == nil {
		t.Errorf("a follower: %q get new URLs, and the findings are %+v", got.needLink, got.problems.findings())
	}
}

func TestAKeyspaceThatNeitherSiteServesIsAFault(t *testing.T) {
	follower := ops.Tenant{Known: true, Link: linkwire.Link{
		State:     linkwire.Following,
		Endpoints: []string{"https://a:2379/keyspace/prod"},
		ClusterID: 7,
	}.Append(nil)}
	for name, c := range map[string]struct {
		atBothSites ops.Tenant
		verdict     string
	}{
		"both follow":      {follower, protocol.Degraded},
		"both are fenced":  {ops.Tenant{Known: true, Fenced: true}, protocol.Degraded},
		"both take writes": {ops.Tenant{Known: true}, protocol.Healthy},
	} {
		here, there := siteWithProd(9, c.atBothSites), siteWithProd(5, c.atBothSites)
		found := compare(declarationOf("a"), here, there, func(string) bool { return true }).problems.findings()
		if len(found) != 1 || found[0].Code != "standby_conflict" || survey.Verdict(found) != c.verdict {
			t.Errorf("%s: the findings are %+v, and should make the verdict %s", name, found, c.verdict)
		}
	}
}

// Both sites take writes until the fence stands, and only the old source may be told to give way.
func TestASourceThatIsRebuiltAfterASwitchIsFenced(t *testing.T) {
	tenant := catalog.EtcdClusterID(ops.Site{}.Cluster, 5)
	rebuilt := siteWithProd(6, ops.Tenant{Known: true, ID: tenant})
	elsewhere := linkwire.Source{Endpoints: []string{"https://old:2379/keyspace/prod"}}
	inPlace := linkwire.Source{Endpoints: []string{"https://other:2379/keyspace/prod"}, Credentials: "old"}
	for name, l := range map[string]linkwire.Link{
		"it was lost":                        {Promoted: true, Source: elsewhere},
		"its backup is older than its fence": {Fenced: true, Source: elsewhere},
		"only its credentials are new":       {Fenced: true, Source: inPlace},
	} {
		t.Run(name, func(t *testing.T) {
			l.State, l.ClusterID = linkwire.Switched, tenant
			primary := siteWithProd(9, ops.Tenant{Known: true, Link: l.Append(nil)})
			d := catalog.Standby{Of: []string{"https://other:2379"}}

			got := compare(d, primary, rebuilt, nil)
			if !slices.Equal(got.needLink, []string{"prod"}) || got.problems.findings() != nil {
				t.Errorf("at the primary, %q get new URLs, and the findings are %+v", got.needLink, got.problems.findings())
			}
			got = compare(d, rebuilt, primary, nil)
			if got.problems.names[notFencedYet] == nil {
				t.Errorf("at the rebuilt site, the findings are %+v", got.problems.findings())
			}
		})
	}
}

// The source's disks have come back from images that are older than the fence.
func TestASourceThatReturnsElsewhereWithItsOldIDsIsFenced(t *testing.T) {
	tenant := catalog.EtcdClusterID(ops.Site{}.Cluster, 5)
	l := linkwire.Link{
		State: linkwire.Switched, Fenced: true, ClusterID: tenant,
		Endpoints: []string{"https://old:2379/keyspace/prod"},
	}
	primary := siteWithProd(9, ops.Tenant{Known: true, Link: l.Append(nil)})
	returned := siteWithProd(5, ops.Tenant{Known: true, ID: tenant})

	for hosts, want := range map[string][]string{"old": nil, "other": {"prod"}, "old other": {"prod"}} {
		if got := compare(declarationOf(hosts), primary, returned, nil).needLink; !slices.Equal(got, want) {
			t.Errorf("with the source at %s, %q get new URLs", hosts, got)
		}
	}
}

// A drill that has taken over from a restored source has an ordinary link. Production has the same
// tenant, so the site's usual file would move that link there.
func TestAPlanNamesAFenceAtOtherAddresses(t *testing.T) {
	tenant := catalog.EtcdClusterID(ops.Site{}.Cluster, 5)
	l := linkwire.Link{
		State: linkwire.Switched, Fenced: true, ClusterID: tenant,
		Endpoints: []string{"https://drill:2379/keyspace/prod"},
	}
	here := siteWithProd(9, ops.Tenant{Known: true, Link: l.Append(nil)})

	for hosts, want := range map[string][]string{
		"drill": nil, "production": {"prod"}, "production drill": {"prod"}, "drill production": {"prod"},
	} {
		// The first address answers, and the drill's source is fenced.
		there := siteWithProd(6, ops.Tenant{Known: true, ID: tenant, Fenced: strings.HasPrefix(hosts, "drill")})
		if got := compare(declarationOf(hosts), here, there, nil).plan(nil).Fences; !slices.Equal(got, want) {
			t.Errorf("a declaration of %s is said to fence %q", hosts, got)
		}
	}
}

// The loop adopts these links once it can, so the plan must ask for --not-a-drill now.
func TestAPlanNamesLaterAdoptions(t *testing.T) {
	copying := linkwire.Link{
		State: linkwire.Copying, Inherited: true,
		Endpoints: []string{"https://production:2379/keyspace/prod"},
	}
	founded, restored := &catalog.View{}, &catalog.View{Routing: catalog.Routing{Version: 2_000_000}}
	for name, c := range map[string]struct {
		tenant ops.Tenant
		view   *catalog.View
		want   []string
	}{
		"busy with a copy":          {ops.Tenant{Known: true, Link: copying.Append(nil)}, restored, []string{"prod"}},
		"no answer":                 {ops.Tenant{}, restored, []string{"prod"}},
		"no answer, never restored": {ops.Tenant{}, founded, nil},
	} {
		here := sidesOf(siteWithProd(9, c.tenant))
		if got := withLaterAdoptions(nil, declarationOf("production"), here, c.view); !slices.Equal(got, c.want) {
			t.Errorf("%s: the plan adopts %q", name, got)
		}
	}
}

// A copy that has diverged keeps its addresses, whatever is declared. The declared source is a
// clone of production's disks.
func TestADivergedLinkToAnUndeclaredAddressIsNotAdopted(t *testing.T) {
	tenant := catalog.EtcdClusterID(ops.Site{}.Cluster, 5)
	l := linkwire.Link{
		State: linkwire.Diverged, Inherited: true, ClusterID: tenant,
		Endpoints: []string{"https://production:2379/keyspace/prod"},
	}
	here := siteWithProd(9, ops.Tenant{Known: true, Link: l.Append(nil)})
	clone := siteWithProd(5, ops.Tenant{Known: true, ID: tenant})

	c := compare(declarationOf("drill"), here, clone, nil)
	if got := c.adoptableNow(); len(got) > 0 {
		t.Errorf("%q are adopted, and would fence production", got)
	}
}

// In a drill of both sites, the old address is that of production.
func TestALinkIsAdoptedOnlyWithADeclaredAddress(t *testing.T) {
	tenant := catalog.EtcdClusterID(ops.Site{}.Cluster, 5)
	rebuilt := siteWithProd(6, ops.Tenant{Known: true, ID: tenant})
	for host, want := range map[string][]string{"production": nil, "drill": {"prod"}} {
		l := linkwire.Link{
			State: linkwire.Switched, Promoted: true, Inherited: true, ClusterID: tenant,
			Endpoints: []string{"https://" + host + ":2379/keyspace/prod"},
		}
		here := siteWithProd(9, ops.Tenant{Known: true, Link: l.Append(nil)})
		c := compare(catalog.Standby{Of: []string{"https://drill:2379"}}, here, rebuilt, nil)
		if got := c.adoptableNow(); !slices.Equal(got, want) || len(c.plan(nil).Fences) != 1 {
			t.Errorf("with a link to %s, %q are adopted now, and the plan is %+v", host, got, c.plan(nil))
		}
	}
}

// A rebuilt source must not be accepted before it has the original again. Its access rules would
// then be copied unchecked.
func TestAnOriginalIsMissedAlthoughTheURLsNameNoKeyspace(t *testing.T) {
	missing := compareThrough("https://a:2379", &ops.Site{})
	if missing.seesAllOriginals() || missing.problems.names[missingThere] == nil {
		t.Errorf("a source without the original would be accepted, or has no finding: %+v", missing.problems.findings())
	}

	deleted := compareThrough("https://a:2379", &ops.Site{Former: []string{"prod"}})
	if got := deleted.plan(nil).Orphans; !slices.Equal(got, []string{"prod"}) {
		t.Errorf("after the deletion of the original, the orphans are %q", got)
	}

	underAnotherName := compareThrough("https://a:2379", &ops.Site{
		Description: ops.Description{Keyspaces: []ops.DescribedKeyspace{{Name: "staging", Group: 5}}},
		Tenants:     []ops.Tenant{{Known: true}},
	})
	if !underAnotherName.seesAllOriginals() {
		t.Error("the follower of staging counts as a copy of prod")
	}
}
