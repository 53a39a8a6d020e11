package server

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/property"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
)

// This file has the handlers that change or read who may use a keyspace. handlers.go binds them to
// their operations. A task is the client's request. Its arguments are either in t.keyspace and
// t.payload, or decoded in the parameter q. A function whose name ends in Text describes a request
// for the audit log.
//
// A keyspace admits clients whose certificates come from a CA that it trusts. Several keyspaces may
// trust one CA, but the CA is bound to only one of them. A client of that CA reaches the bound
// keyspace if it names none. An open keyspace also admits clients without a certificate, and a
// suspended one admits no clients.

// trust makes the keyspace trust further CAs. The payload is their certificates in DER.
func trust(ctx context.Context, t *task) error {
	authorities, err := x509.ParseCertificates(t.payload)
	if err != nil {
		return badRequest(err.Error())
	}
	return t.host().Admin().TrustAuthorities(ctx, t.keyspace.Name, authorities...)
}

// planTrust is the dry run of trusting a CA. It returns the warnings to show to the operator first,
// and whether the CA is bound to a keyspace already.
func planTrust(ctx context.Context, t *task, q ops.TrustRequest) (ops.TrustPlan, error) {
	ca, err := x509.ParseCertificate(q.Authority)
	if err != nil {
		return ops.TrustPlan{}, badRequest(err.Error())
	}
	// Check that the keyspace exists. That also brings the local catalog up to date, for the
	// view below.
	_, err = t.host().Admin().FindKeyspace(ctx, q.Keyspace)
	if q.Free && errors.Is(err, flotilla.ErrNoKeyspace) {
		err = t.host().Admin().ValidateAuthority(ca)
	}
	if err != nil {
		return ops.TrustPlan{}, err
	}
	view := t.host().View()
	return ops.TrustPlan{
		Warnings: certauth.Warnings(view, q.Keyspace, ca, certauth.ChoiceOf(q.Move, q.NoHome)),
		Bound:    certauth.IsBound(view, ca),
	}, nil
}

// moveClients makes the keyspace trust a CA, and binds the CA to it, or to no keyspace. That
// decides where the CA's clients go by default.
func moveClients(ctx context.Context, t *task, q ops.TrustRequest) (ops.None, error) {
	ca, err := x509.ParseCertificate(q.Authority)
	if err != nil {
		return ops.None{}, badRequest(err.Error())
	}
	if q.NoHome {
		return ops.None{}, t.host().Admin().ClearHome(ctx, q.Keyspace, ca)
	}
	return ops.None{}, t.host().Admin().MoveClients(ctx, q.Keyspace, ca)
}

// trustRequestText names the CA by the first eight bytes of its fingerprint.
func trustRequestText(q ops.TrustRequest) (keyspace, target string) {
	target = fmt.Sprintf("%.8x", sha256.Sum256(q.Authority))
	if q.NoHome {
		target += " --no-home"
	}
	return q.Keyspace, target
}

// setIssuers sets the other flotilla clusters whose certificates the keyspace accepts.
func setIssuers(ctx context.Context, t *task, q ops.IssuersRequest) (ops.None, error) {
	return ops.None{}, t.host().Admin().SetIssuers(ctx, q.Keyspace, q.Issuers)
}

func issuersText(q ops.IssuersRequest) (keyspace, target string) {
	for _, issuer := range q.Issuers {
		target += fmt.Sprintf(" %.64s:%.8x", issuer.Cluster, issuer.CA.Fingerprint())
	}
	return q.Keyspace, target
}

// forgetName makes the cluster forget the name of a deleted keyspace. The cluster may also have a
// record that a restore has not brought that keyspace's keys back. SettleMissing removes
// that record.
func forgetName(ctx context.Context, t *task, q ops.KeyspaceRequest) (ops.None, error) {
	if err := t.host().Admin().ForgetKeyspaceName(ctx, q.Keyspace); err != nil {
		return ops.None{}, err
	}
	return ops.None{}, t.host().Admin().SettleMissing(ctx, q.Keyspace, property.Keys)
}

func reuseName(ctx context.Context, t *task, q ops.ReuseRequest) (ops.Reused, error) {
	options := flotilla.ReuseOptions{KeepCertificates: q.KeepCertificates}
	reused, err := t.host().Admin().Reuse(ctx, q.Keyspace, options)
	return ops.Reused{IsUnknown: reused.IsUnknown}, err
}

func checkName(ctx context.Context, t *task, q ops.NameRequest) (ops.None, error) {
	if err := inside.CatchUp(ctx, t.host().Host, catalogsync.BestEffort); err != nil {
		return ops.None{}, err
	}
	return ops.None{}, t.host().Admin().CheckName(q.Keyspace, q.Provenance)
}

// noteMissing records which properties of a keyspace, such as its quota or CAs, a restore has not
// brought back (q.Missing), and which have been set again since (q.Back).
func noteMissing(ctx context.Context, t *task, q ops.MissingRequest) (ops.None, error) {
	return ops.None{}, t.host().Admin().NoteMissing(ctx, q.Keyspace, q.Missing, q.Back...)
}

// setTenant sets a keyspace's tenant id. That id stays the same across restores, and tells the
// keyspace from another that is later created under its name.
func setTenant(ctx context.Context, t *task, q ops.TenantRequest) (ops.None, error) {
	id, err := t.host().Admin().FindKeyspace(ctx, q.Keyspace)
	if err != nil {
		return ops.None{}, err
	}
	return ops.None{}, t.host().Admin().SetTenant(ctx, id, q.Tenant)
}

// distrust removes CAs from those that the keyspace trusts. The payload is their SHA-256
// fingerprints, one after the other.
func distrust(ctx context.Context, t *task) error {
	if len(t.payload)%sha256.Size != 0 {
		return badRequest("a fingerprint has 32 bytes")
	}
	var fingerprints [][sha256.Size]byte
	for f := range slices.Chunk(t.payload, sha256.Size) {
		fingerprints = append(fingerprints, [sha256.Size]byte(f))
	}
	return t.host().Admin().DistrustAuthorities(ctx, t.keyspace.Name, fingerprints...)
}

// openKeyspace makes the keyspace admit clients without a certificate.
func openKeyspace(ctx context.Context, t *task) error {
	return t.host().Admin().SetKeyspaceOpen(ctx, t.keyspace.Name, true)
}

// closeKeyspace undoes openKeyspace. It has nothing to do with closing a group for deletion.
func closeKeyspace(ctx context.Context, t *task) error {
	return t.host().Admin().SetKeyspaceOpen(ctx, t.keyspace.Name, false)
}

func suspendKeyspace(ctx context.Context, t *task) error {
	lifecycle, err := t.lifecycle()
	if err == nil {
		err = t.checkLink(ctx, part.Links.BeforeSuspend)
	}
	if err != nil {
		return err
	}
	return lifecycle.SetSuspended(ctx, t.keyspace.Name, true)
}

func resumeKeyspace(ctx context.Context, t *task) error {
	lifecycle, err := t.lifecycle()
	if err != nil {
		return err
	}
	return lifecycle.SetSuspended(ctx, t.keyspace.Name, false)
}

// setKeyspaceAside frees the name of a keyspace. Its link stops as in a suspension, so the same
// check comes first.
func setKeyspaceAside(ctx context.Context, t *task, q ops.KeyspaceRequest) (reply ops.SetAsideReply, _ error) {
	t.keyspace.Name = q.Keyspace
	lifecycle, err := t.lifecycle()
	if err == nil {
		err = t.checkLink(ctx, part.Links.BeforeSuspend)
	}
	if err == nil {
		reply.Name, err = lifecycle.SetAside(ctx, q.Keyspace)
	}
	return reply, err
}

// readAccess replies with who may use the keyspace. The reply's Value is the trusted CAs in DER,
// one after the other.
func readAccess(ctx context.Context, t *task) (protocol.Reply, *wire.Error) {
	access, err := t.host().Admin().KeyspaceAccess(ctx, t.keyspace.Name)
	if err != nil {
		return keyspaceReply(protocol.Reply{}, err, queryError)
	}
	reply := protocol.Reply{
		Kind:      protocol.ReplyAccess,
		Open:      access.Open,
		Suspended: access.Suspended,
	}
	for _, a := range access.Authorities {
		reply.Value = append(reply.Value, a...)
	}
	return reply, nil
}
