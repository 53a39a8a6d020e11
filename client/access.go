package client

import (
	"context"
	"crypto/x509"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/kvwire"
)

// KeyspaceAccess says who may access a keyspace besides the holders of the cluster's own
// certificates.
type KeyspaceAccess struct {
	// Open says that callers without a certificate are admitted while etcd's authentication by
	// users and passwords is disabled in the keyspace.
	Open bool
	// Authorities are the CAs whose client certificates the keyspace accepts.
	Authorities []*x509.Certificate
	// Suspended says that no client is admitted at present.
	Suspended bool
}

// KeyspaceAccess returns the access rules of a keyspace. If no keyspace has that name, the error is
// ErrNotFound.
func (c *Client) KeyspaceAccess(ctx context.Context, name string) (KeyspaceAccess, error) {
	op := ops.ReadAccess.Action
	r, err := c.read(ctx, nil, &protocol.Request{
		Kind:     protocol.KindKeyspace,
		Keyspace: protocol.Keyspace{Op: protocol.KeyspaceAccess, Name: name},
	})
	access := KeyspaceAccess{Open: r.Open, Suspended: r.Suspended}
	switch {
	case err != nil:
	case r.Kind == protocol.ReplyAccess:
		// The reply's Value has the CAs' certificates in DER, one after another.
		access.Authorities, err = x509.ParseCertificates(r.Value)
	case r.Outcome == kvwire.NotFound:
		// keyspaceOutcome turns the refusal into an error that matches ErrNotFound.
		return access, keyspaceOutcome(op, name, &r)
	default:
		err = errUnexpected
	}
	if err != nil {
		return KeyspaceAccess{}, aboutKeyspace(name, noEffectError(op, nil, err))
	}
	return access, nil
}

// TrustAuthorities makes a keyspace accept, at the etcd port, the client certificates that further
// CAs have issued. Use pki.ParseAuthorities to read the CAs from a file.
//
// If another keyspace accepts the same clients, the call fails with ErrPrecondition until an
// operator has chosen where they go if they name no keyspace, as with `flotilla keyspace trust
// --no-home` or package declared.
func (c *Client) TrustAuthorities(ctx context.Context, name string, authorities ...*x509.Certificate) error {
	var der []byte
	for _, a := range authorities {
		der = append(der, a.Raw...)
	}
	return c.changeAccess(ctx, protocol.KeyspaceTrust, name, der)
}

// DistrustAuthorities withdraws a keyspace's trust in the CAs with the given fingerprints, or in
// all CAs if none is given. The connections of their clients are closed. A fingerprint is the
// SHA-256 hash of a certificate's DER encoding.
func (c *Client) DistrustAuthorities(ctx context.Context, name string, fingerprints ...[32]byte) error {
	var joined []byte
	for _, f := range fingerprints {
		joined = append(joined, f[:]...)
	}
	return c.changeAccess(ctx, protocol.KeyspaceDistrust, name, joined)
}

// SetKeyspaceOpen sets KeyspaceAccess.Open for a keyspace.
func (c *Client) SetKeyspaceOpen(ctx context.Context, name string, open bool) error {
	if open {
		return c.changeAccess(ctx, protocol.KeyspaceOpen, name, nil)
	}
	return c.changeAccess(ctx, protocol.KeyspaceClose, name, nil)
}

// changeAccess sends one change of a keyspace's access. value has the certificates or the
// fingerprints of the CAs, if the change has any, and must fit into a single request.
func (c *Client) changeAccess(ctx context.Context, what protocol.KeyspaceOp, name string, value []byte) error {
	q := protocol.Request{
		Kind:     protocol.KindKeyspace,
		Keyspace: protocol.Keyspace{Op: what, Name: name},
		Value:    value,
	}
	if len(value) > protocol.MaxPieceBytes {
		op := q.Op().Action
		return &Error{
			Op:      op,
			Key:     name,
			Code:    codeBadFile,
			Class:   protocol.ClassUsage,
			Message: "too many CAs",
		}
	}
	_, err := c.sendKeyspaceChange(ctx, &q)
	return err
}
