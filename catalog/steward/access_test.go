package steward

import (
	"fmt"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/tenant/certauth"
	"flotilla/quictransport/pki"
)

// someKeyspaces stands for a program that has keyspaces. Changes of access call none of its methods.
type someKeyspaces struct{ KeyspaceHost }

// A command that version 0.2 cannot read would stop group 0 at such a node.
func TestAccessWaitsForLevel3(t *testing.T) {
	s, m := newTestSteward(t)
	s.cfg.Keyspaces = someKeyspaces{}
	m.view.Topology.Nodes = []catalog.Node{{ID: 2, Addr: "a:1", Generation: 5, State: catalog.NodeActive}}
	m.view.Names = []catalog.Keyspace{{Name: "a", Group: 1}}
	m.view.Groups[1].Name = "a"
	ca, err := pki.CreateCA("theirs")
	must(t, err)
	ctx, a := t.Context(), s.Admin()
	for _, err := range []error{a.TrustAuthorities(ctx, "a", ca.Certificate), a.SetKeyspaceOpen(ctx, "a", true)} {
		if !strings.Contains(fmt.Sprint(err), "nodes [2]") {
			t.Errorf("with an old node: %v", err)
		}
	}
	for _, err := range []error{a.DistrustAuthorities(ctx, "a"), a.SetKeyspaceOpen(ctx, "a", false)} {
		if err != nil {
			t.Errorf("with nothing to take away: %v", err)
		}
	}
	if m.count() != 0 {
		t.Errorf("%d proposals", m.count())
	}
}

func TestAFullListOfRevocationsLosesNoBinding(t *testing.T) {
	s, m := newTestSteward(t)
	s.cfg.Keyspaces = someKeyspaces{}
	ca, err := pki.CreateCA("theirs")
	must(t, err)
	full := []catalog.Revocation{{Kind: catalog.RevokedKeyspace, Name: "gone"}}
	for i := range catalog.MaxRevocations - 1 {
		full = append(full, catalog.Revocation{Kind: catalog.RevokedSerial, Name: fmt.Sprint(100_000 + i)})
	}
	m.view.Upgraded, m.view.Names = true, []catalog.Keyspace{{Name: "a", Group: 1}}
	m.view.Groups[0].Access.Revoked = full
	m.view.Groups[1].Name, m.view.Groups[1].Access.Authorities = "a", []catalog.Authority{catalog.Authority(ca.Certificate.Raw)}
	ctx, a := t.Context(), s.Admin()
	if err := a.DistrustAuthorities(ctx, "a"); !strings.Contains(fmt.Sprint(err), "cert unrevoke") {
		t.Errorf("distrust without space for the binding: %v", err)
	}
	if err := a.Unrevoke(ctx, full[0]); err != nil || !certauth.IsKeyspaceName(m.View(), "gone") {
		t.Errorf("the deleted name went with its revocation: %v", err)
	}
	for _, err := range []error{a.Unrevoke(ctx, full[1]), a.DistrustAuthorities(ctx, "a")} {
		if err != nil {
			t.Errorf("with space: %v", err)
		}
	}
}
