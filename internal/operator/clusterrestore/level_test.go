package clusterrestore

import (
	"testing"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/format/property"
)

// The restored cluster has no upgrade left to finalize, so nothing else would take its past tenants
// out of the list of revocations.
func TestRaisingTheLevelMovesPastTenants(t *testing.T) {
	past := catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "past", At: 1}
	leaked := catalog.Revocation{Kind: catalog.RevokedSerial, Name: "1f"}
	meta := catalog.Group{Access: catalog.Access{Revoked: []catalog.Revocation{past, leaked}}}
	p := plan{
		sources:    &sources{},
		newCatalog: &catalog.View{Upgraded: true, Finalized: level.Numbered, Groups: []catalog.Group{meta}},
	}
	p.recordMissing([]catalog.Missing{{Keyspace: "a", Name: property.Keys}})
	got, _ := p.newCatalog.FindRevocation(past.Kind, past.Name)
	if list := p.newCatalog.ClusterAccess().Revoked; got != past || len(list) != 1 || list[0] != leaked {
		t.Errorf("the past tenant is %+v, and the list %v", got, list)
	}
}
