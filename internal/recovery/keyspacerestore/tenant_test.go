//go:build integration

package keyspacerestore

import (
	"errors"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// The saved state is that of tenant 1, which trusted the CA "first". Tenant 2 has the name now.
func TestRestoreInPlaceOpensKeysToNobodyNew(t *testing.T) {
	began := time.Unix(1000, 0)
	trusts := func(ca string) func(*fake, *Request) {
		return func(f *fake, _ *Request) { f.present.Trust = []ops.TrustedCA{{DER: []byte(ca)}} }
	}
	revokedAt := func(at uint64) func(*fake, *Request) {
		return func(f *fake, _ *Request) {
			f.revoked = []catalog.Revocation{{Kind: catalog.RevokedKeyspace, Name: "a", At: at}}
		}
	}
	archive := func(k undatedKeyspace) func(*fake, *Request) {
		return func(_ *fake, q *Request) { q.Source.undated = k }
	}
	elsewhere := wire.ClusterID{1}
	type steps = []func(*fake, *Request)
	for name, c := range map[string]struct {
		arrange   steps
		isRefused bool
	}{
		"no further clients":       {nil, false},
		"the same CA":              {steps{trusts("first")}, false},
		"another CA":               {steps{trusts("second")}, true},
		"open":                     {steps{func(f *fake, _ *Request) { f.present.Open = true }}, true},
		"an issuer":                {steps{func(f *fake, _ *Request) { f.present.Issuers = []catalog.Issuer{{Cluster: "b"}} }}, true},
		"revoked since":            {steps{revokedAt(1000)}, true},
		"revoked before":           {steps{revokedAt(999)}, false},
		"revoked before a save":    {steps{revokedAt(999), archive(undatedKeyspace{"a", elsewhere, true})}, true},
		"a late save of old files": {steps{revokedAt(999), archive(undatedKeyspace{name: "a"})}, true},
		"another cluster's file":   {steps{revokedAt(999), archive(undatedKeyspace{name: "a", cluster: elsewhere})}, false},
		"another name's file":      {steps{revokedAt(999), archive(undatedKeyspace{name: "b"})}, false},
		"suspended":                {steps{trusts("second"), func(f *fake, _ *Request) { f.present.Suspended = true }}, true},
		"the same tenant":          {steps{trusts("second"), revokedAt(1000), func(f *fake, _ *Request) { f.present.Tenant = 1 }}, false},
		"an unreadable policy":     {steps{trusts("first"), func(f *fake, _ *Request) { f.policy, f.policyErr = backup.Terms{}, backup.ErrNoMoment }}, true},
		"a snapshot of etcd":       {steps{trusts("second"), func(_ *fake, q *Request) { q.Source = Source{} }}, false},
		"below level 5":            {steps{trusts("second"), func(f *fake, _ *Request) { f.level = level.Numbered }}, false},
		"meant":                    {steps{trusts("second"), func(_ *fake, q *Request) { q.OtherTenant = true }}, false},
		"only the data":            {steps{trusts("second"), func(_ *fake, q *Request) { q.DataOnly = true }}, true},
	} {
		f := &fake{live: 7, level: level.Top, present: ops.DescribedKeyspace{Tenant: 2}}
		f.policy = backup.Terms{Tenant: 1, Access: catalog.Access{Authorities: []catalog.Authority{"first"}}}
		q := f.request()
		q.Source = FromBackup(f, "a", &backup.State{Group: 3, Began: began, Time: began.Add(time.Hour)}, true)
		for _, step := range c.arrange {
			step(f, &q)
		}

		_, err := Keyspace(t.Context(), f, q)
		_, isRefused := errors.AsType[*OtherTenantError](err)
		if isRefused != c.isRefused || (err == nil) == isRefused || (len(f.changes) == 0) != isRefused {
			t.Errorf("%s: the changes are %v: %v", name, f.changes, err)
		}
	}
}
