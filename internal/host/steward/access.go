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

// KeyspaceAccess returns the settings that say who may access a keyspace, besides the holders of
// the cluster's own certificates. The result includes every change that was acknowledged before
// the call.
//
// There are two main ways to give others access. A keyspace can trust further CAs, and then accepts
// the client certificates that they issue (TrustAuthorities). Or it can be open, and then accepts
// callers without a certificate (SetKeyspaceOpen). The settings are stored in the catalog, so each
// change is a command of group 0.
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
// pki.ParseAuthorities reads the CAs from a file. The call is safe to repeat.
//
// Several keyspaces may trust one CA. A client that names no keyspace is served by the one that its
// CA is bound to, which is at first the one that has trusted it. A further keyspace is refused
// until MoveClients or ClearHome has said where such clients go.
func (a *Admin) TrustAuthorities(ctx context.Context, name string, cas ...*x509.Certificate) error {
	return a.trust(ctx, name, cas, a.bindUnlessShared)
}

// CopyTrust is TrustAuthorities for trust that exists at another cluster, whose bindings a standby
// copies too. It needs no choice.
func (a *Admin) CopyTrust(ctx context.Context, name string, cas ...*x509.Certificate) error {
	return a.trust(ctx, name, cas, a.bindBeforeTrust)
}

// trust calls bind before it proposes the change. bind stores which keyspace serves each CA's
// clients if they name none, so that the new trust does not move them.
func (a *Admin) trust(
	ctx context.Context,
	name string,
	cas []*x509.Certificate,
	bind func(context.Context, string, []*x509.Certificate) error,
) error {
	if len(cas) == 0 || len(cas) > catalog.MaxAuthorities {
		return badRequest("%d CAs were given, but a keyspace can trust 1 to %d", len(cas), catalog.MaxAuthorities)
	}
	var added []catalog.Authority
	for _, c := range cas {
		if err := a.ValidateAuthority(c); err != nil {
			return err
		}
		added = append(added, catalog.Authority(c.Raw))
	}
	return a.ChangeAccess(ctx, name, func(g *catalog.Group) (catalog.Change, error) {
		return catalog.Trust{ID: g.ID, Authorities: added}, bind(ctx, name, cas)
	}, property.Trust)
}

// ValidateAuthority returns an error if a keyspace may not trust c: if it is no valid CA, is too
// large, or has the key of the cluster's own CA. It is exported for flotilla's own packages.
func (a *Admin) ValidateAuthority(c *x509.Certificate) error {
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
	return a.ChangeAccess(ctx, name, func(g *catalog.Group) (catalog.Change, error) {
		// There is nothing to change if the keyspace trusts no CA and has no Issuers. Issuers are
		// the other clusters whose certificates it accepts, and Distrust removes their CAs too.
		if len(g.Access.Authorities)+len(g.Access.Issuers) == 0 {
			return nil, nil
		}
		// bindBeforeDistrust runs before the change is proposed. Another keyspace may trust the
		// same CAs. bindBeforeDistrust keeps it from serving this keyspace's clients once the trust
		// here is withdrawn.
		return catalog.Distrust{ID: g.ID, Fingerprints: fingerprints}, a.bindBeforeDistrust(ctx, g.ID)
	}, property.Trust)
}

// SetKeyspaceOpen sets whether callers without a certificate may use a keyspace. The setting
// applies only while the keyspace has etcd's authentication (Auth) turned off, and only at ports
// that accept such callers. When a keyspace stops being open, each node closes the connections of
// such callers as soon as it learns of the change.
func (a *Admin) SetKeyspaceOpen(ctx context.Context, name string, open bool) error {
	return a.ChangeAccess(ctx, name, func(g *catalog.Group) (catalog.Change, error) {
		if g.Access.Open == open {
			return nil, nil
		}
		return catalog.SetOpen{ID: g.ID, Open: open}, nil
	}, property.Open)
}

// ChangeAccess calls decide with the catalog's entry of the named keyspace, and proposes the change
// that it returns to group 0.
//
// decide returns nil if there is nothing to change, and nothing is proposed then.
//
// properties names the keyspace's properties that this call sets. If the keyspace was restored
// without such a property, its status reports the property as missing (catalog.Missing). A
// successful call ends that report, through SettleMissing.
func (a *Admin) ChangeAccess(
	ctx context.Context,
	name string,
	decide func(*catalog.Group) (catalog.Change, error),
	properties ...string,
) error {
	err := a.changeByName(ctx, name, func(id wire.GroupID) error { return a.changeAccessOf(ctx, name, id, decide) })
	if err != nil {
		return err
	}
	return a.SettleMissing(ctx, name, properties...)
}

// changeAccessOf is ChangeAccess for the group id, which had the name when it was looked up.
func (a *Admin) changeAccessOf(
	ctx context.Context,
	name string,
	id wire.GroupID,
	decide func(*catalog.Group) (catalog.Change, error),
) error {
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
		return nil
	case r.Outcome == catalog.RefusedUnknown:
		return &wire.Error{Code: wire.CodeUnknownGroup, Detail: name, Cause: ErrNoKeyspace}
	case r.Value == catalog.MaxAuthorities:
		// If a change is refused for exceeding a limit, r.Value is that limit.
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
