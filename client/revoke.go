package client

import (
	"context"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
)

// RevokeCertificate makes all nodes refuse a client's certificate, and close the connections that
// were made with it. The certificate may come from the cluster's CA, or from a CA that a keyspace
// trusts. See Revoke for the errors.
func (c *Client) RevokeCertificate(ctx context.Context, cert *x509.Certificate) error {
	if cert.IsCA {
		return badRevocation(
			protocol.OpRevoke,
			errors.New("it is a CA: use `flotilla keyspace distrust`, or replace the cluster's CA"),
		)
	}
	return c.Revoke(ctx, certauth.RevocationOf(cert))
}

// Revoke is like RevokeCertificate, but does not need the certificate itself. r.Kind and r.Name say
// what to revoke: the certificate with a serial number, or all certificates that have been issued
// so far for a keyspace's name.
//
// If a fast clock has dated an earlier revocation of that name in the future, and a majority of the
// nodes sees it there, the call lowers its time to the present.
//
// Revoking the certificate of this client, or of a node that is not removed, is refused as unsafe.
func (c *Client) Revoke(ctx context.Context, r catalog.Revocation) error {
	return c.changeRevocation(ctx, protocol.OpRevoke, r)
}

// Unrevoke removes the revocation with the Kind and Name of r, if there is one.
func (c *Client) Unrevoke(ctx context.Context, r catalog.Revocation) error {
	return c.changeRevocation(ctx, protocol.OpUnrevoke, r)
}

func (c *Client) changeRevocation(ctx context.Context, op protocol.AdminOp, r catalog.Revocation) error {
	if err := r.Validate(); err != nil {
		return badRevocation(op, err)
	}
	return c.adminChange(ctx, protocol.Admin{
		Op:   op,
		Text: base64.StdEncoding.EncodeToString(certauth.EncodeRevocations(r)),
	})
}

func badRevocation(op protocol.AdminOp, why error) error {
	return &Error{
		Op:      op.Action(),
		Code:    "bad_request",
		Class:   protocol.ClassUsage,
		Message: why.Error(),
	}
}

// Revocations lists the revocations of unexpired certificates, sorted. It sees every change that
// was acknowledged before the call.
func (c *Client) Revocations(ctx context.Context) ([]catalog.Revocation, error) {
	return c.revocations(ctx, "")
}

// RevocationsInUse is like Revocations, but may leave out the revocations of deleted keyspaces,
// except for those named in deleted. Its cost therefore does not grow with the number of past
// tenants. If the names take more than about 500 bytes, they do not fit into the request, and it
// returns all revocations.
func (c *Client) RevocationsInUse(ctx context.Context, deleted ...string) ([]catalog.Revocation, error) {
	if filter := "only " + strings.Join(deleted, " "); len(filter) <= protocol.MaxTextBytes {
		return c.revocations(ctx, filter)
	}
	return c.Revocations(ctx)
}

// revocations fetches the revocations that pass filter. An empty filter passes all.
//
// One reply holds at most catalog.MaxRevocations. Only the revocations of keyspaces' names can make
// the list longer than that. So if the reply is full, revokedNames fetches all of those separately,
// and they are merged into the list.
func (c *Client) revocations(ctx context.Context, filter string) (list []catalog.Revocation, _ error) {
	r, err := c.read(ctx, nil, &protocol.Request{
		Kind:  protocol.KindAdmin,
		Admin: protocol.Admin{Op: protocol.OpRevocations, Text: filter},
	})
	if err == nil {
		list, err = certauth.DecodeRevocations(r.Value)
	}
	if err != nil {
		return nil, noEffectError(protocol.OpRevocations.Action(), nil, err)
	}
	if len(list) < catalog.MaxRevocations {
		return list, nil
	}

	// The reply is full, so it may lack some revocations of keyspaces' names.
	names, err := c.revokedNames(ctx)
	if err != nil {
		return nil, err
	}

	// Remove the revocations that names has too, so that none is listed twice.
	list = slices.DeleteFunc(list, func(r catalog.Revocation) bool {
		_, found := certauth.Revocations(names).Find(r.Kind, r.Name)
		return found
	})
	list = append(list, names...)
	slices.SortFunc(list, catalog.Revocation.Compare)
	return list, nil
}

// revokedNames returns the unexpired revocations of keyspaces' names, sorted. It makes as many
// requests as necessary, each for the names after the last one received.
func (c *Client) revokedNames(ctx context.Context) (list []catalog.Revocation, _ error) {
	for after := ""; ; {
		q := ops.RevokedNamesRequest{After: after}
		part, err := ops.ListRevokedNames.Call(ctx, c, q)
		if err != nil {
			return nil, err
		}
		// The node stores the names in pages, and sends whole pages. So a reply may begin with
		// names that an earlier reply had. Skip those, and the revocations that have expired by the
		// node's clock.
		for r := range part.Pages.All() {
			if r.Name > after && r.Until >= part.Now {
				r.Origin = 0 // Drop the cluster of origin, which OpRevocations omits too.
				list = append(list, r)
			}
			after = max(after, r.Name)
		}
		// Stop at the end, or if this reply has brought no progress.
		if !part.More || after == q.After {
			return list, nil
		}
	}
}

// SetKeyspaceSuspended suspends or resumes a keyspace. While it is suspended, the etcd port refuses
// all its clients, and its leases do not expire.
func (c *Client) SetKeyspaceSuspended(ctx context.Context, name string, suspended bool) error {
	if suspended {
		return c.changeAccess(ctx, protocol.KeyspaceSuspend, name, nil)
	}
	return c.changeAccess(ctx, protocol.KeyspaceResume, name, nil)
}

// DeleteKeyspaceAndRevoke is like DeleteKeyspace, but also revokes all certificates that have been
// issued so far for the keyspace's name.
func (c *Client) DeleteKeyspaceAndRevoke(ctx context.Context, name string) error {
	_, err := c.DeleteKeyspaceWith(ctx, name, Deletion{Revoke: true})
	return err
}

// ForceDeleteKeyspaceAndRevoke is like ForceDeleteKeyspace, but also revokes all certificates that
// have been issued so far for the keyspace's name.
func (c *Client) ForceDeleteKeyspaceAndRevoke(ctx context.Context, name string) error {
	_, err := c.DeleteKeyspaceWith(ctx, name, Deletion{Force: true, Revoke: true})
	return err
}
