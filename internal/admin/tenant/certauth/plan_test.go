package certauth

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/quictransport/pki"
)

func TestOnlyTheOldestUnusedBindingsAreDropped(t *testing.T) {
	ca, err := pki.CreateCA("theirs")
	if err != nil {
		t.Fatal(err)
	}

	record := func(id ID, rank int) catalog.Revocation {
		return store(
			&catalog.View{},
			caPrefix+string(id),
			Binding{home: "a", rank: inheritedRank + uint64(rank)},
		)[0].(catalog.Revoke).Revocation
	}
	all := []catalog.Revocation{
		{Kind: catalog.RevokedForeign, Name: strings.Repeat("7", 64)},
		record(IDOf(ca.Certificate), 1),
	}
	for i := range maxUnused + 1 {
		all = append(all, record(hash(fmt.Append(nil, i)), 2+i))
	}

	want := drop(all[2:3])
	slices.SortFunc(all, func(a, b catalog.Revocation) int { return strings.Compare(a.Name, b.Name) })
	var v catalog.View
	v.Groups = []catalog.Group{
		{Access: catalog.Access{Revoked: all}},
		{ID: 1, Name: "a", Access: catalog.Access{Authorities: []catalog.Authority{catalog.Authority(ca.Certificate.Raw)}}},
	}
	if got := BeforeDistrust(&v, &v.Groups[1]); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// A moved binding has a low rank, and an inherited one the same rank at any time.
func TestANewBindingIsNotDroppedWhateverItsRank(t *testing.T) {
	ca, err := pki.CreateCA("theirs")
	if err != nil {
		t.Fatal(err)
	}
	trusting := catalog.Group{ID: 1, Name: "a"}
	trusting.Access.Authorities = []catalog.Authority{catalog.Authority(ca.Certificate.Raw)}
	var before catalog.View
	before.Topology.Version = 1000
	before.Groups = []catalog.Group{{}, trusting}

	moved := Choose(&before, "a", ca.Certificate)[0].(catalog.Revoke).Revocation
	movedByVersion05 := moved
	movedByVersion05.At = 0
	for name, newest := range map[string]catalog.Revocation{
		"moved":                moved,
		"moved by version 0.5": movedByVersion05,
		"inherited":            BeforeDistrust(&before, &trusting)[0].(catalog.Revoke).Revocation,
	} {
		all := []catalog.Revocation{newest}
		for i := range uint64(maxUnused) {
			key := caPrefix + string(hash(fmt.Append(nil, i)))
			all = append(all, nextRecord(key, Binding{home: "b", rank: inheritedRank + 1 + i}))
		}
		want := drop(all[1:2])
		slices.SortFunc(all, catalog.Revocation.Compare)

		v := catalog.View{Topology: before.Topology}
		v.Groups = []catalog.Group{{Access: catalog.Access{Revoked: all}}}
		if got := pruneUnused(&v); !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
}

// viewWithBindings returns a catalog that has n bindings of CAs.
func viewWithBindings(n int) *catalog.View {
	var all []catalog.Revocation
	for i := range n {
		key := caPrefix + string(hash(fmt.Append(nil, i)))
		all = append(all, nextRecord(key, Binding{home: "other", rank: inheritedRank + 1}))
	}
	slices.SortFunc(all, catalog.Revocation.Compare)
	v := &catalog.View{Groups: []catalog.Group{{Access: catalog.Access{Revoked: all}}}}
	v.Topology.Version = 1000
	return v
}

// The two CAs stand for a root and its intermediate, in either order. A client of both goes by
// their merged bindings.
func TestALaterTrustYieldsHoweverManyBindingsThereAre(t *testing.T) {
	for _, others := range []int{0, maxEagerRecords - 1, maxEagerRecords} {
		v := viewWithBindings(others)
		var cas []*x509.Certificate
		for _, keyspace := range []string{"prod", "staging"} {
			ca, err := pki.CreateCA(keyspace)
			if err != nil {
				t.Fatal(err)
			}
			cas = append(cas, ca.Certificate)
			cluster := &v.Groups[0].Access
			for _, change := range BeforeTrust(v, keyspace, ca.Certificate) {
				cluster.Revoked = append(cluster.Revoked, change.(catalog.Revoke).Revocation)
			}
			slices.SortFunc(cluster.Revoked, catalog.Revocation.Compare)
			g := catalog.Group{ID: v.Groups[len(v.Groups)-1].ID + 1, Name: keyspace}
			g.Access.Authorities = []catalog.Authority{catalog.Authority(ca.Certificate.Raw)}
			v.Groups = append(v.Groups, g)
			v.Topology.Version++
		}

		first, _ := effectiveBinding(v, cas[0])
		second, _ := effectiveBinding(v, cas[1])
		if b := first.Merge(second); !b.LeadsTo("prod") {
			t.Errorf("with %d other bindings, the clients of prod land in %q", others, b.home)
		}
	}
}

func TestOnlyTheControllersCAsGoWithoutARecord(t *testing.T) {
	few := viewWithBindings(maxEagerRecords - 1)
	many := viewWithBindings(maxEagerRecords)
	for name, c := range map[string]struct {
		view    *catalog.View
		edit    func(*x509.Certificate)
		records int
	}{
		"among few":            {few, func(*x509.Certificate) {}, 1},
		"among many":           {many, func(*x509.Certificate) {}, 0},
		"of an operator":       {many, func(ca *x509.Certificate) { ca.Subject.Organization = nil }, 1},
		"with a parent":        {many, func(ca *x509.Certificate) { ca.RawIssuer = []byte("parent") }, 1},
		"allows intermediates": {many, func(ca *x509.Certificate) { ca.MaxPathLenZero = false }, 1},
	} {
		ca := &x509.Certificate{
			Subject:        pkix.Name{Organization: []string{ControllerOrganization}},
			MaxPathLenZero: true,
		}
		c.edit(ca)
		if got := len(BeforeTrust(c.view, "a", ca)); got != c.records {
			t.Errorf("%s: %d records, want %d", name, got, c.records)
		}
	}
}

// rootAndIntermediate returns a root CA, and a CA that it has signed.
func rootAndIntermediate(t *testing.T) (root, intermediate *x509.Certificate) {
	_, rootKey, _ := ed25519.GenerateKey(nil)
	issue := func(name string, key any, issuer *x509.Certificate) *x509.Certificate {
		template := &x509.Certificate{Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true}
		if issuer == nil {
			issuer = template
		}
		der, err := x509.CreateCertificate(rand.Reader, template, issuer, key, rootKey)
		if err != nil {
			t.Fatal(err)
		}
		ca, _ := x509.ParseCertificate(der)
		return ca
	}
	root = issue("root", rootKey.Public(), nil)
	key, _, _ := ed25519.GenerateKey(nil)
	return root, issue("intermediate", key, root)
}

// The clients of the intermediate CA belong to the keyspace that was the first to trust either CA.
// The other keyspace is restored first, into a cluster with a younger catalog.
func TestAChainIsBoundAsSavedWhateverTheOrderOfRestores(t *testing.T) {
	root, intermediate := rootAndIntermediate(t)
	record := func(v *catalog.View, r catalog.Revocation) {
		all := &v.Groups[0].Access.Revoked
		*all = append(*all, r)
		slices.SortFunc(*all, catalog.Revocation.Compare)
	}
	trust := func(v *catalog.View, name string, ca *x509.Certificate) {
		v.Topology.Version++
		for _, change := range BeforeTrust(v, name, ca) {
			record(v, change.(catalog.Revoke).Revocation)
		}
		g := catalog.Group{ID: v.Groups[len(v.Groups)-1].ID + 1, Name: name}
		g.Access.Authorities = []catalog.Authority{catalog.Authority(ca.Raw)}
		v.Groups = append(v.Groups, g)
	}

	for _, cas := range [][2]*x509.Certificate{{root, intermediate}, {intermediate, root}} {
		var saved, restored catalog.View
		saved.Groups, restored.Groups = []catalog.Group{{}}, []catalog.Group{{}}
		saved.Topology.Version = 100
		trust(&saved, "first", cas[0])
		trust(&saved, "second", cas[1])

		for _, r := range Routes(&saved, &saved.Groups[2])[catalog.Authority(cas[1].Raw)] {
			record(&restored, r)
		}
		trust(&restored, "second", cas[1])
		trust(&restored, "first", cas[0])
		ofRoot, _ := Find(&restored, IDOf(root))
		ofIntermediate, _ := Find(&restored, IDOf(intermediate))
		if b := ofRoot.Merge(ofIntermediate); !b.LeadsTo("first") {
			t.Errorf("%s was trusted first, and the clients are bound to %q", cas[0].Subject, b.home)
		}
	}
}
