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
)

// testCA is a CA with its key.
type testCA struct {
	*x509.Certificate
	key ed25519.PrivateKey
}

// issueCA returns a CA that parent has signed, or a root if parent is nil.
func issueCA(t testing.TB, subject pkix.Name, parent *testCA) *testCA {
	_, key, _ := ed25519.GenerateKey(nil)
	ca := &testCA{&x509.Certificate{
		Subject: subject, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}, key}
	if parent == nil {
		parent = ca
	}
	der, err := x509.CreateCertificate(rand.Reader, ca.Certificate, parent.Certificate, key.Public(), parent.key)
	if err == nil {
		ca.Certificate, err = x509.ParseCertificate(der)
	}
	if err != nil {
		t.Fatal(err)
	}
	return ca
}

// bindings is a catalog that applies this package's changes.
type bindings struct{ catalog.View }

func newBindings() *bindings { return &bindings{catalog.View{Groups: []catalog.Group{{}}}} }

func (v *bindings) apply(changes []catalog.Change) {
	all := &v.Groups[0].Access.Revoked
	for _, change := range changes {
		if revoke, ok := change.(catalog.Revoke); ok {
			*all = append(*all, revoke.Revocation)
		}
	}
	slices.SortFunc(*all, catalog.Revocation.Compare)
}

// create adds a keyspace that trusts cas.
func (v *bindings) create(name string, cas ...*testCA) {
	g := catalog.Group{ID: v.Groups[len(v.Groups)-1].ID + 1, Name: name}
	for _, ca := range cas {
		v.Topology.Version++
		v.apply(BeforeTrust(&v.View, name, ca.Certificate))
		g.Access.Authorities = append(g.Access.Authorities, catalog.Authority(ca.Raw))
	}
	v.Groups = append(v.Groups, g)
}

func (v *bindings) refusal(name string, cas ...*testCA) string {
	var certificates []*x509.Certificate
	for _, ca := range cas {
		certificates = append(certificates, ca.Certificate)
	}
	return Refusal(name, SharingIn(&v.View).Unchosen(name, certificates...))
}

func TestASecondKeyspaceForTheSameClientsNeedsAChoice(t *testing.T) {
	named := func(name string, parent *testCA) *testCA { return issueCA(t, pkix.Name{CommonName: name}, parent) }
	root, namesake := named("root", nil), named("root", nil)
	policy, sibling := named("policy", root), named("sibling", root)
	issuing := named("issuing", policy)
	anonymous := *root.Certificate
	anonymous.SubjectKeyId = nil
	withoutKeyID := named("old", &testCA{&anonymous, root.key})

	type cas = []*testCA
	const same, chain, unproven = "has already trusted", "is in one chain", "may be in one chain"
	for name, c := range map[string]struct {
		prod, staging cas
		want          string
	}{
		"the same CA":                      {cas{root}, cas{root}, same},
		"one of a bundle":                  {cas{root}, cas{namesake, root}, same},
		"an intermediate":                  {cas{root}, cas{policy}, chain},
		"the issuer":                       {cas{policy}, cas{root}, chain},
		"an intermediate without a key id": {cas{root}, cas{withoutKeyID}, chain},
		"two levels down":                  {cas{root}, cas{issuing}, unproven},
		"two levels up":                    {cas{issuing}, cas{root}, unproven},
		"another root of the same name":    {cas{root}, cas{namesake}, ""},
		"a sibling":                        {cas{policy}, cas{sibling}, ""},
		"a whole chain beside a root":      {cas{named("other", nil)}, cas{issuing, policy, root}, ""},
		"a root beside a whole chain":      {cas{issuing, policy, root}, cas{named("other", nil)}, ""},
	} {
		v := newBindings()
		v.create("prod", c.prod...)
		if got := v.refusal("staging", c.staging...); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
		if got := v.refusal("prod", slices.Concat(c.prod, c.staging)...); got != "" {
			t.Errorf("%s, in one keyspace: %s", name, got)
		}

		// A choice for either side says where the shared clients go.
		for _, chosen := range []cas{c.prod, c.staging} {
			for _, home := range []string{"prod", ""} {
				v := newBindings()
				v.create("prod", c.prod...)
				for _, ca := range chosen {
					v.apply(Choose(&v.View, home, ca.Certificate))
				}
				if got := v.refusal("staging", c.staging...); got != "" {
					t.Errorf("%s, after a choice: %s", name, got)
				}
			}
		}
	}
}

func TestAChoiceForAnIntermediateWinsInEitherOrder(t *testing.T) {
	root := issueCA(t, pkix.Name{CommonName: "root"}, nil)
	policy := issueCA(t, pkix.Name{CommonName: "policy"}, root)
	for _, lower := range []*testCA{policy, issueCA(t, pkix.Name{CommonName: "issuing"}, policy)} {
		cas := map[string]*testCA{"prod": root, "team": lower}
		for _, order := range [][]string{{"prod", "team"}, {"team", "prod"}, {"team", "prod", "prod"}} {
			v := newBindings()
			v.create("team", lower)
			v.create("prod", root)
			warnings := Warnings(&v.View, "prod", root.Certificate, MoveHere)
			if !strings.Contains(fmt.Sprint(warnings), "were bound to team, and then read and write prod") {
				t.Errorf("before a choice for %s, the warnings are %q", lower.Subject, warnings)
			}

			for _, name := range order {
				v.Topology.Version++
				v.apply(Choose(&v.View, name, cas[name].Certificate))
			}
			ofRoot, _ := Find(&v.View, IDOf(root.Certificate))
			ofLower, _ := Find(&v.View, IDOf(lower.Certificate))
			if b := ofRoot.Merge(ofLower); !b.LeadsTo("team") || !ofRoot.isChosen() {
				t.Errorf("after %v, the clients of %s go to %q, and the root has %+v", order, lower.Subject, b.home, ofRoot)
			}
		}
	}
}

func TestOnlyAHomeThatExistsIsARival(t *testing.T) {
	ca, v := issueCA(t, pkix.Name{CommonName: "company"}, nil), newBindings()
	v.create("prod", ca)
	v.Groups[1].Access.Authorities = nil
	// The trust of the home may be under way. But it may also be withdrawn, so none is advised.
	if got := v.refusal("staging", ca); !strings.Contains(got, "still bound") || strings.Contains(got, "trust prod") {
		t.Errorf("beside a home that does not trust the CA: %q", got)
	}
	v.Groups = v.Groups[:1]
	if got := v.refusal("staging", ca); got != "" {
		t.Errorf("after the home's deletion: %s", got)
	}
}

func TestTheShardsOfAResourceNeedNoChoice(t *testing.T) {
	ofResource := func() *testCA { return issueCA(t, pkix.Name{Organization: []string{ControllerOrganization}}, nil) }
	own, company, v := ofResource(), issueCA(t, pkix.Name{CommonName: "company"}, nil), newBindings()
	v.create("main", own, company)
	if got := v.refusal("shard", own); got != "" {
		t.Errorf("the resource's CA: %s", got)
	}
	v.create("shard", own)
	v.create("stranger", ofResource())
	if shard, stranger := v.refusal("shard", company), v.refusal("stranger", company); shard != "" || stranger == "" {
		t.Errorf("a shard gets %q, and another resource %q", shard, stranger)
	}
}

func BenchmarkUnchosenAmong1000CAs(b *testing.B) {
	v := newBindings()
	for i := range 1000 {
		v.create(fmt.Sprint("tenant-", i), issueCA(b, pkix.Name{CommonName: "etcd-ca"}, nil))
	}
	ca := issueCA(b, pkix.Name{CommonName: "etcd-ca"}, nil)
	b.ReportAllocs()
	for b.Loop() {
		v.refusal("new", ca)
	}
}
