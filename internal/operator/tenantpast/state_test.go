package tenantpast

import (
	"context"
	"errors"
	"slices"
	"testing"

	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// twoTenants is the backup of a name that belonged to tenant 1, and then to tenant 2, which was
// restored once. Every moment is in tenant 1's time.
type twoTenants struct{ Backup }

func (twoTenants) Namesakes(context.Context, string) ([]backup.Namesake, error) {
	return []backup.Namesake{
		{Group: 3, Tenant: 1, HasData: true},
		{Group: 5, Tenant: 2, HasData: true},
		{Group: 7, Tenant: 2, HasData: true},
	}, nil
}

func (twoTenants) RestoreNamesake(context.Context, string, wire.GroupID, backup.Moment) (*backup.State, error) {
	return &backup.State{Group: 3}, nil
}

func TestOnlyThePresentTenantsGroupsAreRead(t *testing.T) {
	for name, c := range map[string]struct {
		r    Reader
		want []wire.GroupID
	}{
		"the live tenant":      {Reader{Live: ops.DescribedKeyspace{Group: 9, Tenant: 1}}, []wire.GroupID{3}},
		"no cluster":           {Reader{}, []wire.GroupID{5, 7}},
		"a named group":        {Reader{Group: 3}, []wire.GroupID{3}},
		"an equal group id":    {Reader{Live: ops.DescribedKeyspace{Group: 7, Tenant: 4}}, nil},
		"the same, own backup": {Reader{Live: ops.DescribedKeyspace{Group: 7, Tenant: 4}, IsOwn: true}, []wire.GroupID{7}},
	} {
		c.r.Backup, c.r.Note = twoTenants{}, func(string) {}
		got, err := c.r.groups(t.Context())
		if !slices.Equal(got, c.want) || errors.Is(err, backup.ErrOtherTenant) != (c.want == nil) {
			t.Errorf("%s: got %v, %v; want %v", name, got, err, c.want)
		}
	}
}

func TestAMomentOfAnEarlierTenantIsRefused(t *testing.T) {
	r := Reader{Backup: twoTenants{}, Live: ops.DescribedKeyspace{Group: 7, Tenant: 2}}
	if _, err := r.StateAt(t.Context(), backup.Moment{Revision: 2}, Shipping{}); !errors.Is(err, backup.ErrOtherTenant) {
		t.Errorf("got %v, want %v", err, backup.ErrOtherTenant)
	}
}
