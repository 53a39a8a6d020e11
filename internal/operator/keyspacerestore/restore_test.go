package keyspacerestore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/preflight"
	"flotilla/internal/format/level"
	"flotilla/internal/format/property"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// fake is a cluster that records the changes which it is asked for, and a backup of its
// keyspace "a".
type fake struct {
	// live is the revision of the keyspace, or 0 if its name is free.
	live    int64
	revoked []catalog.Revocation
	bound   bool
	// options are those of the restore.
	options client.RestoreOptions
	// refused is the change that fails.
	refused   string
	changes   []string
	bump      int64
	policy    backup.Terms
	policyErr error
	// present describes the keyspace that has the name.
	present ops.DescribedKeyspace
	// missing is what is recorded now, and missingAtData what was when the data arrived.
	missing       []catalog.Missing
	missingAtData []string
}

func (f *fake) change(what string) error {
	f.changes = append(f.changes, what)
	if what == f.refused {
		return errors.New("refused")
	}
	return nil
}

// settle ends the record of a property that is set, as a cluster does.
func (f *fake) settle(name string, err error) error {
	if err == nil {
		f.missing = slices.DeleteFunc(f.missing, func(m catalog.Missing) bool { return m.Name == name })
	}
	return err
}

func (f *fake) missingNames() (names []string) {
	for _, m := range f.missing {
		names = append(names, m.Name)
	}
	return names
}

func (f *fake) Command(_ context.Context, name string, request []byte) ([]byte, error) {
	if name == ops.RepeatRevocation.Name {
		q, _ := ops.RepeatRevocation.DecodeRequest(request)
		reply, _ := ops.RepeatRevocation.EncodeReply(ops.None{})
		return reply, f.change(fmt.Sprintf("keyspace:%s@%d", q.Keyspace, q.At))
	}
	if name == ops.NoteMissing.Name {
		q, err := ops.NoteMissing.DecodeRequest(request)
		for _, back := range q.Back {
			err = f.settle(back, err)
		}
		f.missing = catalog.WithMissing(f.missing, q.Missing...)
		reply, _ := ops.NoteMissing.EncodeReply(ops.None{})
		return reply, err
	}
	if name == ops.ShowUpgrade.Name {
		return ops.ShowUpgrade.EncodeReply(ops.Upgrade{Level: level.Top})
	}
	if name == ops.Describe.Name {
		return ops.Describe.EncodeReply(ops.Description{Keyspaces: []ops.DescribedKeyspace{f.present}})
	}
	return ops.PlanTrust.EncodeReply(ops.TrustPlan{Bound: f.bound})
}

func (f *fake) Preflight(context.Context) preflight.Answers { return nil }

func (f *fake) Survey(context.Context) (client.Status, error) {
	return client.Status{
		ClusterID: wire.ClusterID{}.String(),
		Keyspaces: []protocol.KeyspaceStatus{{Name: "b", Revision: 99}, {Name: "a", Revision: f.live}},
	}, nil
}

func (f *fake) KeyspaceSettings(context.Context, string) (map[string]string, error) {
	if f.live == 0 {
		return nil, client.ErrNotFound
	}
	return nil, nil
}

// Keyspaces takes the revision for the group.
func (f *fake) Keyspaces(context.Context) ([]protocol.KeyspaceStatus, error) {
	return []protocol.KeyspaceStatus{{Name: "a", Group: wire.GroupID(f.live)}}, nil
}

func (f *fake) RestoreKeyspace(
	_ context.Context,
	_ string,
	_ io.Reader,
	o client.RestoreOptions,
) (client.Imported, error) {
	f.bump, f.missingAtData, f.options = o.Bump, f.missingNames(), o
	if err := f.change("data"); err != nil || o.Policy == nil {
		return client.Imported{}, err
	}
	// The access comes together with the name.
	if o.Policy.Access.Suspended {
		_ = f.settle(property.Suspension, f.change("suspend"))
	}
	if len(o.Policy.Access.Authorities) > 0 {
		_ = f.settle(property.Trust, f.change("trust"))
	}
	if o.Policy.Access.Open {
		_ = f.settle(property.Open, f.change("open"))
	}
	return client.Imported{}, nil
}

func (f *fake) Revocations(context.Context) ([]catalog.Revocation, error) { return f.revoked, nil }
func (f *fake) Revoke(_ context.Context, r catalog.Revocation) error      { return f.change(r.String()) }

func (f *fake) SetKeyspace(_ context.Context, _, name, value string) error {
	if value == "" {
		return errors.New("no such setting")
	}
	return f.settle(name, f.change(name))
}

func (f *fake) Terms(context.Context, string, wire.GroupID) (backup.Terms, error) {
	return f.policy, f.policyErr
}

// RevisionBump returns a number that shows its arguments.
func (f *fake) RevisionBump(_ context.Context, _ string, saved, live int64) (int64, error) {
	return 100*saved + live, nil
}

// request returns a restore of revision 3 that replaces keyspace "a", with everything confirmed.
func (f *fake) request() Request {
	return Request{
		Name:          "a",
		Options:       client.RestoreOptions{Replace: true},
		Timeout:       time.Minute,
		Source:        FromBackup(f, "a", &backup.State{Revision: 3}, false),
		Confirm:       func(bool) error { return nil },
		ConfirmAccess: func(backup.Terms) error { return nil },
		Data:          func() io.Reader { return nil },
	}
}

func TestRestoredRevisionRisesAboveTheBackup(t *testing.T) {
	for options, want := range map[client.RestoreOptions]int64{
		{Replace: true}: 307, {Replace: true, Bump: 900}: 900, {Replace: true, Renumber: true}: 0, {}: 0,
	} {
		f := &fake{live: 7}
		q := f.request()
		q.Options = options
		if _, err := Keyspace(t.Context(), f, q); err != nil || f.bump != want {
			t.Errorf("%+v: the bump is %d, want %d: %v", options, f.bump, want, err)
		}
	}
}

func TestWhichSavedTermsReturn(t *testing.T) {
	ca, err := pki.CreateCA("tenant")
	if err != nil {
		t.Fatal(err)
	}

	trusted, declined := []catalog.Authority{catalog.Authority(ca.Certificate.Raw)}, errors.New("declined")
	now := uint64(time.Now().Unix())
	revocation := func(kind, name string, at uint64) catalog.Revocation {
		return catalog.Revocation{Kind: kind, Name: name, At: at, Until: now + 3600}
	}
	serial := revocation(catalog.RevokedSerial, "1f", now-100)
	routes := map[catalog.Authority][]catalog.Revocation{trusted[0]: {{Kind: catalog.RevokedForeign, Name: "62"}}}
	const all = "serial:1f data suspend trust open audit-writes"
	const restricting = "serial:1f data suspend audit-writes"
	const untrusted = "serial:1f data suspend open audit-writes"
	for name, c := range map[string]struct {
		arrange  func(*fake, *Request)
		changes  string
		withheld int
		fails    bool
	}{
		"the name is free":      {func(*fake, *Request) {}, all, 0, false},
		"the keyspace lives":    {func(f *fake, _ *Request) { f.live = 7 }, "data", 0, false},
		"a copy":                {func(_ *fake, q *Request) { q.Options.Replace = false }, "data", 0, false},
		"data only":             {func(_ *fake, q *Request) { q.DataOnly = true }, "data", 0, false},
		"a snapshot of etcd":    {func(_ *fake, q *Request) { q.Source = Source{} }, "data", 0, false},
		"a damaged catalog":     {func(f *fake, _ *Request) { f.policyErr = backup.ErrNoMoment }, "data", 1, false},
		"an unreadable catalog": {func(f *fake, _ *Request) { f.policyErr = context.DeadlineExceeded }, "", 0, true},
		"restore declined":      {func(_ *fake, q *Request) { q.Confirm = func(bool) error { return declined } }, "", 0, true},
		"access declined": {
			func(_ *fake, q *Request) { q.ConfirmAccess = func(backup.Terms) error { return declined } },
			restricting,
			2,
			false,
		},
		"a revocation fails":  {func(f *fake, _ *Request) { f.refused = "serial:1f" }, "serial:1f", 1, true},
		"the data is refused": {func(f *fake, _ *Request) { f.refused = "data" }, "serial:1f data", 0, true},
		"a shared CA":         {func(f *fake, _ *Request) { f.policy.Shared = trusted }, untrusted, 1, false},
		"a shared CA with routes": {func(f *fake, _ *Request) {
			f.policy.Shared, f.policy.Routes = trusted, routes
		}, strings.Replace(all, "data", "foreign:62 data", 1), 0, false},
		"a route fails": {func(f *fake, _ *Request) {
			f.policy.Shared, f.policy.Routes, f.refused = trusted, routes, "foreign:62"
		}, strings.Replace(untrusted, "data", "foreign:62 data", 1), 1, false},
		"a shared, bound CA": {func(f *fake, _ *Request) { f.policy.Shared, f.bound = trusted, true }, all, 0, false},
		"certificates revoked since": {func(f *fake, _ *Request) {
			f.revoked = []catalog.Revocation{revocation(catalog.RevokedKeyspace, "a", now)}
		}, restricting, 2, false},
		"an old revocation of the keyspace": {func(f *fake, _ *Request) {
			f.policy.Revoked = append(f.policy.Revoked, revocation(catalog.RevokedKeyspace, "a", 7))
		}, strings.Replace(all, "data", "keyspace:a@7 data", 1), 0, false},
		"the cluster's own backup": {func(f *fake, q *Request) {
			q.Source = FromBackup(f, "a", &backup.State{}, true)
		}, strings.TrimPrefix(all, "serial:1f "), 0, false},
		"revocations that are known, ended or of others": {func(f *fake, _ *Request) {
			f.revoked = []catalog.Revocation{revocation(catalog.RevokedSerial, "2f", now)}
			f.policy.Revoked = append(
				f.policy.Revoked,
				f.revoked[0],
				catalog.Revocation{Kind: catalog.RevokedSerial, Name: "3f", Until: now - 1},
				revocation(catalog.RevokedKeyspace, "b", now),
				catalog.Revocation{
					Kind:  catalog.RevokedSerial,
					Name:  "4f",
					Until: now + 3600,
					Node:  1,
				},
			)
		}, all, 0, false},
	} {
		f := &fake{policy: backup.Terms{
			Policy: catalog.Policy{
				Access:   catalog.Access{Open: true, Suspended: true, Authorities: trusted},
				Settings: catalog.GroupSettings{AuditWrites: true},
			},
			Saved:   time.Now().Add(-time.Minute),
			Revoked: []catalog.Revocation{serial},
		}}
		q := f.request()
		c.arrange(f, &q)
		r, err := Keyspace(t.Context(), f, q)
		got := strings.Join(f.changes, " ")
		if got != c.changes || len(r.Withheld) != c.withheld || (err != nil) != c.fails {
			t.Errorf("%s: changed %q, want %q; withheld %q; error %v", name, got, c.changes, r.Withheld, err)
		}
	}
}

func TestWhatIsNotGivenBackStaysMissing(t *testing.T) {
	ca, err := pki.CreateCA("tenant")
	if err != nil {
		t.Fatal(err)
	}

	policy := backup.Terms{
		Access: catalog.Access{
			Open:        true,
			Suspended:   true,
			Authorities: []catalog.Authority{catalog.Authority(ca.Certificate.Raw)},
		},
		Settings: catalog.GroupSettings{
			AuditWrites:      true,
			Replication:      5,
			ReadReplicas:     1,
			LeaderZones:      []string{"z"},
			HistoryRevisions: 9,
			WriteRate:        catalog.Never,
			MaxTxnOps:        1024,
			MaxRequestBytes:  3 << 20,
		},
	}
	var all []string
	for _, p := range property.Tenant {
		if p.Rules[property.FreeName] == property.Saved && !p.Bookkeeping && len(p.Fields) > 0 &&
			strings.HasPrefix(p.Fields[0], "Group.") {
			all = append(all, p.Name)
		}
	}

	for name, c := range map[string]struct {
		arrange         func(*fake, *Request)
		atData, missing []string
		note            string
	}{
		"all comes back":  {func(*fake, *Request) {}, all, nil, "replication=5"},
		"a setting fails": {func(f *fake, _ *Request) { f.refused = "replication" }, all, []string{"replication"}, "not restored: replication=5"},
		"one of two CAs fails": {
			func(f *fake, _ *Request) {
				f.policy.Access.Authorities = append([]catalog.Authority{"bad"}, policy.Access.Authorities...)
			},
			all,
			[]string{property.Trust},
			"not restored: trust",
		},
		"the data is refused": {func(f *fake, _ *Request) { f.refused = "data" }, all, nil, ""},
		"a damaged catalog": {
			func(f *fake, _ *Request) { f.policyErr = backup.ErrNoMoment },
			[]string{property.Terms},
			[]string{property.Terms},
			"any trust",
		},
		"a copy":    {func(_ *fake, q *Request) { q.Options.Replace = false }, nil, nil, "original: " + strings.Join(all, ", ")},
		"data only": {func(_ *fake, q *Request) { q.DataOnly = true }, nil, nil, "original: " + strings.Join(all, ", ")},
		"access declined": {
			func(_ *fake, q *Request) { q.ConfirmAccess = func(backup.Terms) error { return errors.New("no") } },
			all[:len(all)-2],
			nil,
			"certificate: no",
		},
	} {
		f := &fake{policy: policy}
		q := f.request()
		c.arrange(f, &q)
		r, _ := Keyspace(t.Context(), f, q)
		if !slices.Equal(f.missingAtData, slices.Sorted(slices.Values(c.atData))) ||
			!slices.Equal(f.missingNames(), c.missing) ||
			!strings.Contains(strings.Join(r.Notes, "\n"), c.note) {
			t.Errorf("%s: missing with the data %q, in the end %q; notes %q",
				name, f.missingAtData, f.missingNames(), r.Notes)
		}
	}
}

func TestThePolicyComesWithTheName(t *testing.T) {
	ca, err := pki.CreateCA("tenant")
	if err != nil {
		t.Fatal(err)
	}
	trusted := []catalog.Authority{catalog.Authority(ca.Certificate.Raw)}
	saved := catalog.Access{Suspended: true, Open: true, Authorities: trusted}
	for refusal, want := range map[error]catalog.Access{nil: saved, errors.New("declined"): {Suspended: true}} {
		f := &fake{}
		f.policy = backup.Terms{Access: saved, Tenant: 7, Shared: trusted}
		f.policy.Routes = map[catalog.Authority][]catalog.Revocation{trusted[0]: {{Kind: catalog.RevokedForeign, Name: "62"}}}
		q := f.request()
		q.ConfirmAccess = func(backup.Terms) error { return refusal }
		result, err := Keyspace(t.Context(), f, q)
		if err != nil || !f.options.Free || f.options.Policy.Tenant != 7 || !f.options.Policy.Access.Equal(want) {
			t.Fatalf("the options are %+v: %v", f.options, err)
		}
		// Only the routes of the shared CA are set apart from the swap, and before it.
		if (slices.Index(f.changes, "data") == 1) != (refusal == nil) {
			t.Errorf("the changes are %q", f.changes)
		}
		if len(result.Applied)+len(result.Withheld) != 3 || (len(result.Withheld) == 0) != (refusal == nil) {
			t.Errorf("it reports %+v", result)
		}
	}
}
