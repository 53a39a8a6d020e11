package helm

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/raft/wire"
)

// revocationsTimeout bounds the reading of the revocations. It is short, because the job may be
// running in order to repair a cluster that does not answer. Giving up is safe, since the last job
// of an upgrade (Release.Finish) checks the revocations again.
const revocationsTimeout = 5 * time.Second

// verifyCertificates checks that the nodes accept all certificates of r, which is one installation
// of the Helm chart. It returns a *RefusalError that names the bad ones.
//
// Each certificate is in a Kubernetes Secret of its own, together with its key and a file ca.crt.
// podRoster says which nodes there are, and so which Secrets must exist. nodes is a connection to
// the running cluster. It was made with the administrator's Secret, so the ca.crt of that Secret is
// known to fit the cluster.
func (r *Release) verifyCertificates(ctx context.Context, nodes Nodes, podRoster *roster) error {
	revoked, err := nodes.Revocations(ctx)
	if err != nil {
		return err
	}

	admin, err := r.readSecret(ctx, r.adminCert().secret)
	if err != nil {
		return err
	}

	var faults error
	for _, c := range r.allCertificates(podRoster) {
		data, err := r.readSecret(ctx, c.secret)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return err
		}
		// The certificate must pass four checks, in this order: it has the right names, it verifies
		// against the ca.crt of its own Secret, it verifies against that of the administrator's,
		// and it is not revoked.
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

// replaceRevoked issues a new certificate for each Secret of the release whose certificate the
// cluster has revoked. The revoked certificate stays unusable, and the Secret would have got a
// valid one at its next regular renewal anyway. replaceRevoked does nothing while the cluster does
// not answer.
func (a *caIssuer) replaceRevoked(ctx context.Context, podRoster *roster) error {
	r := a.release
	revoked, err := a.revocations(ctx, podRoster)
	if len(revoked) == 0 {
		return err
	}
	var failures error
	for _, c := range r.allCertificates(podRoster) {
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

// revocations returns the cluster's revocations, or none if the cluster does not answer. The nodes
// may refuse the administrator's certificate, with which it connects. It then issues a new one, and
// tries again.
func (a *caIssuer) revocations(ctx context.Context, podRoster *roster) ([]catalog.Revocation, error) {
	r := a.release
	// r.Revoked is an optional function by which the user of the Release supplies revocations that
	// it knows already. That saves a connection.
	if r.Revoked != nil {
		if revoked, known := r.Revoked(); known {
			return revoked, nil
		}
	}

	brief, cancel := context.WithTimeout(ctx, revocationsTimeout)
	defer cancel()
	nodes, _, err := r.connect(brief, podRoster.Replicas)
	if refusal, ok := errors.AsType[*wire.Error](err); ok && refusal.Code == wire.CodeForbidden {
		if err := a.issue(ctx, r.adminCert()); err != nil {
			return nil, err
		}
		nodes, _, err = r.connect(brief, podRoster.Replicas)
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
