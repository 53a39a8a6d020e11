//go:build integration

package read

import (
	"slices"
	"testing"

	"flotilla/raft/wire"
)

func TestOnlyAFollowerOfTheSameTenantShowsATakeover(t *testing.T) {
	all := []Namesake{
		{Group: 1, Tenant: 7},               // an earlier tenant
		{Group: 2, Tenant: 11},              // the tenant's first keyspace
		{Group: 3, Tenant: 11},              // restored in place
		{Group: 4, Tenant: 13, Lineage: 11}, // copied back from the other site
		{Group: 5, Tenant: 13, Lineage: 11}, // restored in place
	}
	if got, want := TakenOver(all), []wire.GroupID{2, 3}; !slices.Equal(got, want) {
		t.Errorf("got the groups %v, want %v", got, want)
	}
}
