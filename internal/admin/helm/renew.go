package helm

import (
	"context"
	"crypto/tls"
	"errors"
	"time"
)

// renewalAge is the age at which RenewDue replaces a certificate, unless a third of its validity is less. Early renewal leaves
// nearly the whole validity to a client that reads its Secret only when it starts.
const renewalAge = 7 * 24 * time.Hour

// Renew replaces all certificates of the release.
func (r *Release) Renew(ctx context.Context) error {
	return r.eachCertificate(ctx, (*caIssuer).issue)
}

// RenewDue replaces the certificates that are missing, damaged, old or from another CA. If there are none, it writes nothing.
func (r *Release) RenewDue(ctx context.Context) error {
	return r.eachCertificate(ctx, (*caIssuer).issueIfDue)
}

// eachCertificate goes on after a failure, so that one bad Secret does not let the others expire. It leaves the roster alone, so it
// cannot undo a change of size that runs beside it.
func (r *Release) eachCertificate(ctx context.Context, do func(*caIssuer, context.Context, certificate) error) error {
	list, err := r.existingRoster(ctx)
	if err != nil {
		return err
	}
	certIssuer, err := r.openCA(ctx)
	if err != nil {
		return err
	}
	for _, c := range append(r.certificates(list), r.admin()) {
		err = errors.Join(err, do(certIssuer, ctx, c))
	}
	return err
}

// issueIfDue does not compare names and hosts. During a "helm upgrade", Prepare writes them from newer values than this process has.
func (a *caIssuer) issueIfDue(ctx context.Context, c certificate) error {
	data, err := a.release.readSecret(ctx, c.secret)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return err
	}
	pair, err := tls.X509KeyPair(data[certKey], data[privateKey])
	if err == nil && time.Since(pair.Leaf.NotBefore) < min(renewalAge, a.release.Validity/3) && a.hasSigned(pair.Leaf, data) {
		return nil
	}
	return a.issue(ctx, c)
}
