package helm

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/tenant/certauth"
	"flotilla/raft/wire"
)

// revocationsTimeout bounds the reading of the revocations. It is short, because a job that repairs
// a cluster should not wait long for that cluster to answer. Nothing is missed by giving up, since
// Finish checks the revocations again at the end.
const revocationsTimeout = 5 * time.Second

// verifyCertificates returns a refusal unless each Secret of the release has a certificate that the
// nodes accept. The administrator's Secret has just been used to connect, so its ca.crt stands for
// the CAs that the nodes trust.
func (r *Release) verifyCertificates(ctx context.Context, nodes Nodes, list *roster) error {
	revoked, err := nodes.Revocations(ctx)
	if err != nil {
		return err
	}

	admin, err := r.readSecret(ctx, r.admin().secret)
	if err != nil {
		return err
	}

	var faults error
	for _, c := range r.allCertificates(list) {
		data, err := r.readSecret(ctx, c.secret)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return err
		}
		// The certificate must have the right names, verify against its own ca.crt and against the
		// administrator's, and not be revoked.
		leaf, err := c.leafIn(data)
		if err == nil {
			_, err = c.load(data, data)
		}
		if err == nil {
			_, err = c.load(data, admin)
		}
		if err == nil && certauth.IsRevoked(revoked, leaf) {
			err = fmt.Errorf("the certificate in the Secret %s is revoked", c.secret)
		}
		faults = errors.Join(faults, err)
	}

	if faults != nil {
		return &RefusalError{faults.Error(), "delete each such Secret, and run helm upgrade, which has it issued again"}
	}
	return nil
}

// replaceRevoked reissues the release's certificates that the cluster has revoked. That does not
// defeat the revocation, because the next regular renewal would put a valid certificate into the
// same Secret. It does nothing while the cluster does not answer.
func (a *caIssuer) replaceRevoked(ctx context.Context, list *roster) error {
	r := a.release
	revoked, err := a.revocations(ctx, list)
	if len(revoked) == 0 {
		return err
	}
	var failures error
	for _, c := range r.allCertificates(list) {
		data, err := r.readSecret(ctx, c.secret)
		if pair, ok := keyPairIn(data); ok && certauth.IsRevoked(revoked, pair.Leaf) {
			err = a.issue(ctx, c)
		}
		if !errors.Is(err, ErrNotFound) {
			failures = errors.Join(failures, err)
		}
	}
	return failures
}

// revocations returns the cluster's revocations, or none if the cluster does not answer. If the
// nodes refuse the administrator's certificate, it replaces that first.
func (a *caIssuer) revocations(ctx context.Context, list *roster) ([]catalog.Revocation, error) {
	r := a.release
	// The caller may know the revocations already, which saves a connection.
	if r.Revoked != nil {
		if revoked, known := r.Revoked(); known {
			return revoked, nil
		}
	}

	brief, cancel := context.WithTimeout(ctx, revocationsTimeout)
	defer cancel()
	nodes, _, err := r.connect(brief, list.Replicas)
	if refusal, ok := errors.AsType[*wire.Error](err); ok && refusal.Code == wire.CodeForbidden {
		if err := a.issue(ctx, r.admin()); err != nil {
			return nil, err
		}
		nodes, _, err = r.connect(brief, list.Replicas)
	}
	if err != nil {
		r.Log.Warn("the cluster does not answer, so its revocations are not checked", "error", err)
		return nil, nil
	}
	defer nodes.Close()

	revoked, err := nodes.Revocations(brief)
	if err != nil {
		r.Log.Warn("the cluster's revocations cannot be read, so they are not checked", "error", err)
	}
	return revoked, nil
}
