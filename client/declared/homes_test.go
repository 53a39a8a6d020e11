package declared_test

import (
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"flotilla/client"
	"flotilla/client/declared"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/server/etcd/etcdtest"
)

// trusting returns the entry of a keyspace that trusts ca. choice is "", "home" or "no-home".
func trusting(name string, ca *x509.Certificate, choice string) string {
	if choice != "" {
		choice = ", " + choice + ": true"
	}
	return fmt.Sprintf("- {name: %s, trust: [{pem: %q%s}]}\n", name, pemOf(ca), choice)
}

func fileOf(entries ...string) string { return "keyspaces:\n" + strings.Join(entries, "") }

func (c cluster) wantRefusal(text, want string) {
	c.t.Helper()
	if _, err := c.prepare(text); !errors.Is(err, declared.ErrInvalid) || !strings.Contains(err.Error(), want) {
		c.t.Errorf("got %v, want a refusal with %q", err, want)
	}
}

func TestAFileMustSayWhereTheClientsOfASharedCAGo(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c cluster) {
		root := etcdtest.NewAuthority(t, "company")
		ca, issuing := root.Certificate, root.Intermediate("issuing").Certificate
		prod, staging := trusting("prod", ca, ""), trusting("staging", ca, "")
		const shared = "keyspace prod has already trusted"
		c.wantRefusal(fileOf(prod, staging), shared)
		c.wantRefusal(fileOf(prod, trusting("staging", issuing, "")), "is in one chain with")
		c.wantRefusal(fileOf(trusting("prod", ca, "home"), trusting("staging", ca, "no-home")), "both home and no-home")

		c.apply(fileOf(prod))
		c.wantRefusal(fileOf(prod, staging), shared)
		c.wantRefusal(fileOf(staging), shared)

		// prod is the home already. The declaration must be stored all the same.
		c.apply(fileOf(trusting("prod", ca, "home")))
		c.apply(fileOf(trusting("staging", issuing, "")))
		c.apply(fileOf(trusting("third", ca, "")))
		if !certauth.IsHome(c.Node(1).Host.View(), "prod", ca) {
			t.Error("prod has lost its clients")
		}
	})
}

func TestADumpHasTheChoicesThatANewClusterNeeds(t *testing.T) {
	root, other := etcdtest.NewAuthority(t, "company"), etcdtest.NewAuthority(t, "other").Certificate
	orphaned := etcdtest.NewAuthority(t, "orphaned").Certificate
	var dump string
	simulate(t, 1, func(t *testing.T, c cluster) {
		c.apply(fileOf(
			trusting("a", other, ""), trusting("b", other, "no-home"),
			trusting("c", root.Certificate, "home"), trusting("d", root.Intermediate("issuing").Certificate, ""),
		))
		c.apply(fileOf(trusting("gone", orphaned, "home"), trusting("left", orphaned, "")))
		check(t, c.client.DeleteKeyspace(t.Context(), "gone"))
		dump = c.dump()
		c.wantNoChange(dump)
	})
	simulate(t, 1, func(t *testing.T, c cluster) {
		c.apply(dump)
		view := c.Node(1).Host.View()
		isRefused := func(ca *x509.Certificate) bool { return certauth.HasNoHome(view, certauth.IDOf(ca)) }
		if !isRefused(other) || !isRefused(orphaned) || !certauth.IsChosen(view, certauth.IDOf(root.Certificate)) {
			t.Errorf("a choice is lost in\n%s", dump)
		}
	})
}

func TestTrustThatExistsNeedsNoChoice(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c cluster) {
		ca := etcdtest.NewAuthority(t, "company")
		for _, name := range []string{"prod", "staging"} {
			c.Create(name)
			c.Trust(name, ca)
		}
		c.wantNoChange(fileOf(trusting("prod", ca.Certificate, ""), trusting("staging", ca.Certificate, "")))
		check(t, c.client.TrustAuthorities(t.Context(), "staging", ca.Certificate))
		c.wantNoChange(c.dump())

		// A further keyspace needs the choice, which must be stored before its trust.
		third := trusting("third", ca.Certificate, "")
		c.wantRefusal(fileOf(third), "has already trusted")
		c.apply(fileOf(third, trusting("prod", ca.Certificate, "home")))
	})
}

func TestOnlyOneOfTwoKeyspacesGetsANewCAAtOnce(t *testing.T) {
	simulate(t, 3, func(t *testing.T, c cluster) {
		names := []string{"prod", "staging"}
		for _, name := range names {
			c.Create(name)
		}
		for range 5 {
			ca := etcdtest.NewAuthority(t, "company").Certificate
			var errs [2]error
			var calls sync.WaitGroup
			for i, name := range names {
				calls.Go(func() { errs[i] = c.client.TrustAuthorities(t.Context(), name, ca) })
			}
			calls.Wait()
			if (errs[0] == nil) == (errs[1] == nil) || !errors.Is(errors.Join(errs[:]...), client.ErrPrecondition) {
				t.Fatalf("got %v, want one refusal", errs)
			}
		}
	})
}
