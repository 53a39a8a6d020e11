package standby_test

import (
	"crypto/tls"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/inside"
	"flotilla/quictransport/pki"
)

// newCA gives the site another CA, with which its nodes start from now on.
func (s *site) newCA() {
	ca, err := pki.CreateCA("test")
	s.ok(ca, err)
	s.CA = ca
}

// rotate replaces the site's CA in one step.
func (s *site) rotate() {
	s.stop()
	s.newCA()
	s.restart()
}

func (s *site) awaitRefusal(cert tls.Certificate, keyspace string) {
	s.t.Helper()
	s.within(30*time.Second, "a refusal", func() bool { return strings.HasPrefix(s.get(cert, keyspace), "refused") })
}

func (s *site) awaitValue(cert tls.Certificate, keyspace string) {
	s.t.Helper()
	s.within(30*time.Second, "the value", func() bool { return s.get(cert, keyspace) == keyspace })
}

// failOver lets b take over the keyspace prod, and makes a its standby.
func failOver(a, b *site) {
	a.ok(nil, a.admin.DeleteKeyspace(a.ctx(), "default"))
	a.fill("prod")
	b.apply("%s", a.declaration(""))
	a.apply("%s", b.declaration(""))
	b.awaitCopies("prod")
	b.switchOver(ops.SwitchRequest{IgnoreWriters: true}, "prod")
	a.awaitCopies("prod")
}

func TestACAThatWasRotatedOutOpensNeitherSite(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		failOver(a, b)
		for _, step := range []struct{ rotating, other *site }{{a, b}, {a, b}, {b, a}} {
			old := step.rotating.certificate(ofKeyspace("prod"))
			step.rotating.rotate()
			step.other.apply("%s", step.rotating.declaration(""))
			settle()
			for _, s := range []*site{a, b} {
				s.awaitRefusal(old, "prod")
				s.awaitValue(a.certificate(ofKeyspace("prod")), "prod")
				s.awaitValue(b.certificate(ofKeyspace("prod")), "prod")
			}
		}
	})
}

func TestARestoreBringsNoOldCABack(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		failOver(a, b)
		old, beforeRotation := a.certificate(ofKeyspace("prod")), b.saved()
		ofA := a.saved()
		a.newCA()
		a, b = a.restoredFrom(ofA), b.restoredFrom(beforeRotation)
		a.isNoDrill, b.isNoDrill = true, true
		a.apply("%s", b.declaration(""))
		plan := b.apply("%s", a.declaration(""))
		if got := fmt.Sprint(plan.Standby.Warnings); !strings.Contains(got, "neither cluster has any more") {
			t.Errorf("the warnings are %s", got)
		}
		settle()
		a.awaitRefusal(old, "prod")
		b.awaitRefusal(old, "prod")
		a.awaitValue(b.certificate(ofKeyspace("prod")), "prod")
	})
}

func TestARotationUndoesNoDistrustAndSparesAThirdSite(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		failOver(a, b)
		third, err := pki.CreateCA("third")
		a.ok(third, err)
		ofThird := catalog.Issuer{Cluster: "third", CA: catalog.Authority(third.Certificate.Raw)}
		b.ok(nil, inside.Admin(b.Node(1).Host).SetIssuers(b.ctx(), "prod", append(b.view().Issuers("prod"), ofThird)))

		// This is the first step of a rotation: the nodes trust both CAs.
		oldCA, old := a.CA, a.certificate(ofKeyspace("prod"))
		next, err := pki.CreateCA("test")
		a.ok(next, err)
		both := *a.Node(1).Host.TLS().Current()
		both.CAs = append(both.CAs, next.Certificate)
		a.ok(nil, a.Node(1).Host.TLS().Swap(&both))
		a.CA = next
		b.awaitValue(a.certificate(ofKeyspace("prod")), "prod")
		b.wantValue(old, "prod", "prod")

		b.ok(nil, b.admin.DistrustAuthorities(b.ctx(), "prod", catalog.Authority(oldCA.Certificate.Raw).Fingerprint()))
		settle()
		b.wantRefusal(old, "prod", "")
		for _, s := range []*site{a, b} {
			if !slices.Contains(s.view().Issuers("prod"), ofThird) {
				t.Error("a site does not accept the third one's certificates")
			}
		}
	})
}
