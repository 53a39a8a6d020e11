package helm

import (
	"bytes"
	"context"
	"errors"
	"time"

	"flotilla/quictransport/pki"
)

// renewalAge is the age at which a certificate is due, unless a third of its validity is less.
// Early renewal leaves nearly the whole validity to a client that reads its Secret only when
// it starts.
const renewalAge = 7 * 24 * time.Hour

// Renew replaces all certificates of the release.
func (r *Release) Renew(ctx context.Context) error {
	list, certIssuer, err := r.openRenewal(ctx)
	if err != nil {
		return err
	}
	for _, c := range r.allCertificates(list) { // one bad Secret must not let the others expire
		err = errors.Join(err, certIssuer.issue(ctx, c))
	}
	return err
}

// RenewDue replaces the certificates that are due or revoked. If there are none, it writes nothing.
//
// It does not compare names and hosts. During a "helm upgrade", Prepare writes them from newer
// values than this process has.
func (r *Release) RenewDue(ctx context.Context) error {
	list, certIssuer, err := r.openRenewal(ctx)
	if err != nil {
		return err
	}
	var failures error
	for _, c := range r.allCertificates(list) {
		data, err := r.readSecret(ctx, c.secret)
		if errors.Is(err, ErrNotFound) || err == nil && certIssuer.isDue(data) {
			err = certIssuer.issue(ctx, c)
		}
		failures = errors.Join(failures, err)
	}
	return errors.Join(failures, certIssuer.replaceRevoked(ctx, list))
}

// openRenewal reads what a renewal needs. A renewal leaves the roster alone, so it cannot undo a
// change of size that runs beside it.
func (r *Release) openRenewal(ctx context.Context) (*roster, *caIssuer, error) {
	list, err := r.existingRoster(ctx)
	if err != nil {
		return nil, nil, err
	}
	certIssuer, err := r.openCA(ctx)
	return list, certIssuer, err
}

// isDue reports whether a Secret's certificate is missing, damaged, from another CA, or old. One
// with less than half of the validity left is due too, because it was issued before the validity
// was raised.
func (a *caIssuer) isDue(data files) bool {
	pair, ok := keyPairIn(data)
	if !ok || !bytes.Equal(data[pki.CAFile], a.trusted) || pair.Leaf.CheckSignatureFrom(a.signer.Certificate) != nil {
		return true
	}
	validity := a.release.Validity
	return time.Since(pair.Leaf.NotBefore) >= min(renewalAge, validity/3) ||
		time.Until(pair.Leaf.NotAfter) <= validity/2
}
