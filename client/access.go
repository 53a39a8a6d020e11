package client

import (
	"context"
	"crypto/x509"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/ops/requestop"
)

// KeyspaceAccess says who may access a keyspace besides the holders of the cluster's certificates.
type KeyspaceAccess struct {
	// Open admits callers without a certificate while the keyspace has Auth off.
	Open bool
	// Authorities are the CAs whose client certificates the keyspace accepts.
	Authorities []*x509.Certificate
	// Suspended says that no client is admitted at present.
	Suspended bool
}

// KeyspaceAccess returns the access rules of a keyspace. If there is none of that name, the error
// is ErrNotFound.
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
		access.Authorities, err = x509.ParseCertificates(r.Value)
	case r.Outcome == protocol.OutcomeNotFound:
		return access, keyspaceOutcome(op, name, &r)
	default:
		err = errUnexpected
	}
	if err != nil {
		return KeyspaceAccess{}, aboutKeyspace(name, noEffectError(op, nil, err))
	}
	return access, nil
}

// TrustAuthorities makes a keyspace accept the client certificates of further CAs at the etcd port.
// pki.ParseAuthorities reads them from a file. It needs every node to run a version after 0.2, and
// older ones cannot take part afterwards.
func (c *Client) TrustAuthorities(ctx context.Context, name string, authorities ...*x509.Certificate) error {
	var der []byte
	for _, a := range authorities {
		der = append(der, a.Raw...)
	}
	return c.changeAccess(ctx, protocol.KeyspaceTrust, name, der)
}

// DistrustAuthorities withdraws a keyspace's trust in some CAs, or in all if none is given, and so
// ends their clients' connections. A fingerprint is the SHA-256 of a certificate's DER.
func (c *Client) DistrustAuthorities(ctx context.Context, name string, fingerprints ...[32]byte) error {
	var joined []byte
	for _, f := range fingerprints {
		joined = append(joined, f[:]...)
	}
	return c.changeAccess(ctx, protocol.KeyspaceDistrust, name, joined)
}

// SetKeyspaceOpen says whether callers without a certificate may use a keyspace while it has Auth
// off. Opening needs the same of the nodes as TrustAuthorities.
func (c *Client) SetKeyspaceOpen(ctx context.Context, name string, open bool) error {
	if open {
		return c.changeAccess(ctx, protocol.KeyspaceOpen, name, nil)
	}
	return c.changeAccess(ctx, protocol.KeyspaceClose, name, nil)
}

func (c *Client) changeAccess(ctx context.Context, what protocol.KeyspaceOp, name string, value []byte) error {
	q := protocol.Request{
		Kind:     protocol.KindKeyspace,
		Keyspace: protocol.Keyspace{Op: what, Name: name},
		Value:    value,
	}
	if len(value) > protocol.MaxPieceBytes {
		op := requestop.Of(&q).Action
		return &Error{
			Op:  op,
			Key: name,
			Problem: protocol.Problem{
				Code:    codeBadFile,
				Class:   protocol.ClassUsage,
				Message: "too many CAs",
			},
		}
	}
	_, err := c.sendKeyspaceChange(ctx, &q)
	return err
}
