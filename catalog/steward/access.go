package steward

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/property"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// KeyspaceAccess returns who may access a keyspace besides the holders of the cluster's
// certificates. It sees every change that was acknowledged before the call.
func (a *Admin) KeyspaceAccess(ctx context.Context, name string) (catalog.Access, error) {
	id, err := a.FindKeyspace(ctx, name)
	if err != nil {
		return catalog.Access{}, err
	}
	g, _ := a.s.cfg.Meta.View().FindGroup(id)
	g.Access.Authorities = slices.Clone(g.Access.Authorities)
	return g.Access, nil
}

// TrustAuthorities makes a keyspace accept the client certificates of further CAs at the etcd port.
// pki.ParseAuthorities reads them from a file. The call is safe to repeat. It is refused with
// CodeConflict while a node may run version 0.2 or older, and such nodes cannot take part
// afterwards.
//
// Clients that name no keyspace land in this one only if no other has trusted their CA before.
// MoveClients changes that.
func (a *Admin) TrustAuthorities(ctx context.Context, name string, cas ...*x509.Certificate) error {
	if len(cas) == 0 || len(cas) > catalog.MaxAuthorities {
		return badRequest("%d CAs were given, but a keyspace can trust 1 to %d", len(cas), catalog.MaxAuthorities)
	}
	var added []catalog.Authority
	for _, c := range cas {
		if err := a.validateCA(c); err != nil {
			return err
		}
		added = append(added, catalog.Authority(c.Raw))
	}
	return a.changeAccess(ctx, name, func(g *catalog.Group) (catalog.Change, error) {
		// bindBeforeTrust runs before the change is proposed. It keeps the clients that name no
		// keyspace where they land today.
		return catalog.Trust{ID: g.ID, Authorities: added}, a.bindBeforeTrust(ctx, name, cas)
	}, property.Trust)
}

func (a *Admin) validateCA(c *x509.Certificate) error {
	sameKey := func(own *x509.Certificate) bool {
		return bytes.Equal(own.RawSubjectPublicKeyInfo, c.RawSubjectPublicKeyInfo)
	}
	switch err := pki.CheckAuthority(c); {
	case err != nil:
		return badRequest("%v", err)
	case len(c.Raw) > catalog.MaxAuthorityBytes:
		return badRequest("the certificate of %.100q has %d bytes, %d at most",
			c.Subject, len(c.Raw), catalog.MaxAuthorityBytes)
	case slices.ContainsFunc(a.s.cfg.TLS.Current().CAs, sameKey):
		return badRequest("%.100q is the cluster's own CA, whose certificates keep their roles: use `flotilla cert client --keyspace`",
			c.Subject)
	}
	return nil
}

// DistrustAuthorities withdraws a keyspace's trust in the CAs with these fingerprints, or in all if
// none is given. Each node closes the connections concerned when it learns of it. The call is safe
// to repeat.
func (a *Admin) DistrustAuthorities(ctx context.Context, name string, fingerprints ...[32]byte) error {
	if len(fingerprints) > catalog.MaxAuthorities {
		return badRequest("%d CAs: a keyspace trusts %d at most", len(fingerprints), catalog.MaxAuthorities)
	}
	return a.changeAccess(ctx, name, func(g *catalog.Group) (catalog.Change, error) {
		if len(g.Access.Authorities)+len(g.Access.Issuers) == 0 {
			return nil, nil
		}
		// pinClients runs before the change is proposed, so that the change does not move clients
		// to another keyspace.
		return catalog.Distrust{ID: g.ID, Fingerprints: fingerprints}, a.pinClients(ctx, g.ID)
	}, property.Trust)
}

// SetKeyspaceOpen says whether callers without a certificate may use a keyspace while it has Auth
// off. Only ports that accept such callers are concerned. Opening is refused like TrustAuthorities,
// and closing drops connections like DistrustAuthorities.
func (a *Admin) SetKeyspaceOpen(ctx context.Context, name string, open bool) error {
	return a.changeAccess(ctx, name, func(g *catalog.Group) (catalog.Change, error) {
		if g.Access.Open == open {
			return nil, nil
		}
		return catalog.SetOpen{ID: g.ID, Open: open}, nil
	}, property.Open)
}

// changeAccess proposes the change that decide returns for a keyspace. If decide returns nil,
// nothing is proposed, so the upgrade level does not rise and older versions can still take part.
// settles names the properties that this call sets; they stop counting as missing after a restore
// (catalog.Missing).
func (a *Admin) changeAccess(
	ctx context.Context,
	name string,
	decide func(*catalog.Group) (catalog.Change, error),
	settles ...string,
) error {
	if err := a.administersKeyspaces(); err != nil {
		return err
	}
	id, err := a.FindKeyspace(ctx, name)
	if err != nil {
		return err
	}

	g, _ := a.s.cfg.Meta.View().FindGroup(id)
	change, err := decide(&g)
	var r catalog.Result
	if err == nil && change != nil {
		r, err = a.s.propose(ctx, change)
	}

	switch {
	case err != nil:
		return err
	case change == nil || !r.Outcome.Refused():
		return a.SettleMissing(ctx, name, settles...)
	case r.Outcome == catalog.RefusedUnknown:
		return &wire.Error{Code: wire.CodeUnknownGroup, Detail: name, Cause: ErrNoKeyspace}
	case r.Value == catalog.MaxAuthorities:
		return badRequest("a keyspace trusts %d CAs at most: distrust some first", catalog.MaxAuthorities)
	case r.Value == catalog.MaxTrustBytes:
		return badRequest("the CAs of all keyspaces may have %d MiB together: distrust some first",
			catalog.MaxTrustBytes>>20)
	default:
		return &wire.Error{Code: wire.CodeConflict, Detail: r.Outcome.String()}
	}
}

func badRequest(format string, args ...any) error {
	return &wire.Error{Code: wire.CodeBadRequest, Detail: fmt.Sprintf(format, args...)}
}
