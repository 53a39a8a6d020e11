package keyspacerestore

import (
	"errors"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/mvcc/etcdfile"
	"flotilla/server/backup"
)

func exportOf(tenant, lineage uint64) func(*fake, *Request) {
	return func(_ *fake, q *Request) {
		q.Source = Source{origin: &etcdfile.Origin{Tenant: tenant, Lineage: lineage}}
	}
}

// The saved state is that of tenant 1, whose lineage is 10. Tenant 2 has the name now.
func TestRestoreInPlaceTakesOnlyTheSameTenantsState(t *testing.T) {
	for name, c := range map[string]struct {
		arrange   func(*fake, *Request)
		isRefused bool
	}{
		"another tenant":   {func(*fake, *Request) {}, true},
		"only the data":    {func(_ *fake, q *Request) { q.DataOnly = true }, true},
		"the same tenant":  {func(f *fake, _ *Request) { f.present.Tenant = 1 }, false},
		"the same lineage": {func(f *fake, _ *Request) { f.present.Lineage = 10 }, false},
		"an unreadable policy": {func(f *fake, _ *Request) {
			f.present = ops.DescribedKeyspace{Tenant: 1}
			f.policy, f.policyErr = backup.Terms{}, backup.ErrNoMoment
		}, true},
		"left to the node":     {func(_ *fake, q *Request) { q.Source = Source{} }, false},
		"a snapshot of etcd":   {exportOf(0, 0), true},
		"another's export":     {exportOf(1, 10), true},
		"its own export":       {exportOf(2, 2), false},
		"its standby's export": {exportOf(3, 2), false},
		"meant":                {func(_ *fake, q *Request) { q.OtherTenant = true }, false},
	} {
		f := &fake{live: 7, present: ops.DescribedKeyspace{Tenant: 2, Lineage: 2}}
		f.policy = backup.Terms{Tenant: 1, Provenance: catalog.Provenance{Tenant: 1, Lineage: 10}}
		q := f.request()
		q.Source = FromBackup(f, "a", &backup.State{Group: 3}, true)
		c.arrange(f, &q)

		_, err := Keyspace(t.Context(), f, q)
		_, isRefused := errors.AsType[*OtherTenantError](err)
		if isRefused != c.isRefused || (err == nil) == isRefused || (len(f.changes) == 0) != isRefused {
			t.Errorf("%s: the changes are %v: %v", name, f.changes, err)
		}
	}
}
