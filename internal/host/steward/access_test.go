package steward

import (
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/level"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// someKeyspaces stands for a program that has keyspaces. Changes of access call none of its
// methods.
type someKeyspaces struct{ KeyspaceHost }

func (someKeyspaces) ReusesNames() bool { return false }
func (someKeyspaces) Hosts() []string   { return nil }

func TestAFullListOfRevocationsLosesNoBinding(t *testing.T) {
	s, m := newTestSteward(t)
	s.cfg.Keyspaces = someKeyspaces{}
	ca, err := pki.CreateCA("theirs")
	must(t, err)
	full := []catalog.Revocation{{Kind: catalog.RevokedKeyspace, Name: "gone", Note: catalog.UndoableNote}}
	for i := range catalog.MaxRevocations - 1 {
		full = append(full, catalog.Revocation{Kind: catalog.RevokedSerial, Name: fmt.Sprint(100_000 + i)})
	}

	m.view.Upgraded, m.view.Names = true, []catalog.Keyspace{{Name: "a", Group: 1}}
	m.view.Groups[0].Access.Revoked = full
	m.view.Groups[1].Name, m.view.Groups[1].Access.Authorities = "a", []catalog.Authority{
		catalog.Authority(ca.Certificate.Raw),
	}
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

func TestBindingsLeaveRoomForEmergencies(t *testing.T) {
	s, m := newTestSteward(t)
	s.cfg.Keyspaces = someKeyspaces{}
	var bindings []catalog.Revocation
	for i := range catalog.MaxRevocations - reservedRevocations - 1 {
		other := &x509.Certificate{RawSubject: fmt.Append(nil, i)}
		change := certauth.Choose(&catalog.View{}, "other", other)[0]
		bindings = append(bindings, change.(catalog.Revoke).Revocation)
	}
	slices.SortFunc(bindings, catalog.Revocation.Compare)
	m.view.Upgraded = true
	m.view.Names = []catalog.Keyspace{{Name: "a", Group: 1}}
	m.view.Groups[0].Access.Revoked = bindings
	m.view.Groups[1].Name = "a"
	last, err := pki.CreateCA("last")
	must(t, err)
	tooMany, err := pki.CreateCA("too-many")
	must(t, err)

	ctx, a := t.Context(), s.Admin()
	must(t, a.TrustAuthorities(ctx, "a", last.Certificate))
	err = a.TrustAuthorities(ctx, "a", tooMany.Certificate)
	if !strings.Contains(fmt.Sprint(err), "kept for `flotilla cert revoke`") {
		t.Errorf("a trust whose binding would take a reserved place: %v", err)
	}
	if !strings.Contains(fmt.Sprint(err), "distrust CAs") {
		t.Errorf("the advice does not help with a list of bindings: %v", err)
	}
	// A repeated trust needs no place.
	must(t, a.TrustAuthorities(ctx, "a", last.Certificate))
	must(t, a.Revoke(ctx, catalog.Revocation{Kind: catalog.RevokedSerial, Name: "1f"}))
}

func TestTurnoverLeavesRoomForEmergencies(t *testing.T) {
	one := catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "100000", Until: wire.MaxNumber}
	packed := catalog.View{Groups: []catalog.Group{{}}, Upgraded: true, Finalized: level.MinServing}
	packed, _, err := packed.After(1, []catalog.Command{{Index: 1, Data: catalog.Revoke{Revocation: one}.Append(nil)}})
	must(t, err)
	page := packed.ClusterAccess().RevokedNames
	crowded := slices.Repeat(page, packed.Usage(time.Now()).RevokedNames.Limit/page.Bytes()+1)

	synctest.Test(t, func(t *testing.T) {
		s, m := newTestSteward(t)
		s.cfg.Keyspaces = someKeyspaces{}
		m.view.Upgraded, m.view.Finalized = true, level.MinServing
		m.view.Names = []catalog.Keyspace{{Name: "a", Group: 1}}
		m.view.Groups[0].Access.RevokedNames, m.view.Groups[1].Name = crowded, "a"
		ctx, a := t.Context(), s.Admin()
		err := CheckRoomToRevokeName(m.View(), "a")
		if !strings.Contains(fmt.Sprint(err), "kept for `flotilla cert revoke`") {
			t.Errorf("a deletion may revoke a further name: %v", err)
		}
		must(t, a.ForgetKeyspaceName(ctx, "100000"))
		must(t, a.Revoke(ctx, catalog.Revocation{Kind: catalog.RevokedSerial, Name: "1f"}))
		must(t, a.Revoke(ctx, catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "a"}))
	})
}
