package released_test

import (
	"crypto/x509"
	"maps"
	"slices"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"flotilla/client"
	"flotilla/integration/released"
)

// origin says how a cluster has got its state.
type origin int

const (
	// opened is the fixture's own cluster. Its keyspaces have their revisions and their history.
	opened origin = iota
	// restored is a new cluster. Its keyspaces go on from a higher revision, without history.
	restored
)

func (w *world) equal(what string, want, got any) {
	w.Helper()
	if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
		w.Errorf("%s (-released +today):\n%s", what, diff)
	}
}

// compare checks that the cluster of m answers as the released program has.
func (w *world) compare(m *member, c *client.Client, want released.State, from origin) {
	w.Helper()
	var kv []string
	for it, err := range c.Scan(w.ctx(), nil, client.ScanOptions{}) {
		must(w.T, err)
		kv = append(kv, released.KVLine(string(it.Key), string(it.Value), uint64(it.Revision), uint64(it.Group)))
	}
	w.equal("kv", want.KV, kv)

	w.compareKeyspaces(m, c, want, from)
	view := m.Host.View()
	for _, k := range view.Keyspaces() {
		if _, expected := want.Keyspaces[k.Name]; !expected && !view.IsSuspended(k.Group) {
			w.Errorf("keyspace %s serves, and did not in the release", k.Name)
		}
	}

	settings, err := c.Settings(w.ctx())
	must(w.T, err)
	w.compareSettings("the cluster", want.Settings, settings)
	revocations, err := c.Revocations(w.ctx())
	must(w.T, err)
	var revoked []string
	for _, r := range revocations {
		revoked = append(revoked, r.String())
	}
	w.equal("revocations", slices.Sorted(slices.Values(want.Revoked)), slices.Sorted(slices.Values(revoked)))
	for _, caller := range want.Clients {
		admitted, err := m.port.Admits(w.ctx(), caller)
		must(w.T, err)
		w.equal("certificate "+caller.Certificate+" is admitted", caller.Admitted, admitted)
	}
}

func (w *world) compareKeyspaces(m *member, c *client.Client, want released.State, from origin) {
	w.Helper()
	for name, k := range want.Keyspaces {
		w.compareContent(m, name, k.Content, from)
		w.comparePolicy(c, name, k)
	}
}

func (w *world) compareContent(m *member, name string, want released.Content, from origin) {
	w.Helper()
	var got released.Content
	w.eventually(func() (err error) { // The keyspace may have no leader yet.
		got, err = m.port.Read(w.ctx(), name, true)
		return err
	})
	if from == restored {
		if got.Revision <= want.Revision {
			w.Errorf("keyspace %s is at revision %d, and the release has given out %d", name, got.Revision, want.Revision)
		}
		got.Revision, got.History = want.Revision, want.History
	}
	w.equal("keyspace "+name, want, got)
}

func (w *world) comparePolicy(c *client.Client, name string, want released.Keyspace) {
	w.Helper()
	access, err := c.KeyspaceAccess(w.ctx(), name)
	must(w.T, err)
	w.equal("the CAs of "+name, want.Trusted, subjects(access.Authorities))
	w.equal(name+" is open", want.Open, access.Open)
	settings, err := c.KeyspaceSettings(w.ctx(), name)
	must(w.T, err)
	w.compareSettings(name, want.Settings, settings)
}

// compareSettings ignores the settings that the release did not know.
func (w *world) compareSettings(of string, want, got map[string]string) {
	w.Helper()
	maps.DeleteFunc(got, func(name, _ string) bool {
		_, known := want[name]
		return !known
	})
	w.equal("the settings of "+of, want, got)
}

func subjects(certificates []*x509.Certificate) (all []string) {
	for _, c := range certificates {
		all = append(all, c.Subject.String())
	}
	return all
}
