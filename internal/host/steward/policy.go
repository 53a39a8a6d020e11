package steward

import (
	"context"
	"crypto/x509"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/raft/wire"
)

// AdmitPolicy checks the policy with which the keyspace name is to be restored, as the commands for
// each of its parts would. It stores the bindings of its CAs, which grant nothing by themselves. It
// returns the policy without the settings that the present nodes cannot meet.
func (a *Admin) AdmitPolicy(ctx context.Context, name string, p catalog.Policy) (*catalog.Policy, error) {
	if err := checkIssuers(p.Access.Issuers); err != nil {
		return nil, err
	}
	var cas []*x509.Certificate
	for _, der := range p.Access.Authorities {
		ca, err := x509.ParseCertificate([]byte(der))
		if err != nil {
			return nil, badRequest("a CA of the policy: %v", err)
		}
		if err := a.ValidateAuthority(ca); err != nil {
			return nil, err
		}
		cas = append(cas, ca)
	}

	p.Access.Authorities = slices.Compact(slices.Sorted(slices.Values(p.Access.Authorities)))
	p.Settings = attainable(a.s.cfg.Meta.View(), p.Settings)
	return &p, a.bindBeforeTrust(ctx, name, cas)
}

// attainable returns those of a keyspace's settings that SetKeyspace would accept.
func attainable(v *catalog.View, wanted catalog.GroupSettings) catalog.GroupSettings {
	g := catalog.Group{ID: wire.MaxNumber, Name: "successor"}
	for _, s := range settings.Keyspace.All() {
		next, value := g, s.ShowIn(wanted)
		if value != s.Default() && s.Level() <= v.Level() && s.Set(v, &next, value) == nil {
			g = next
		}
	}
	return g.Settings
}
