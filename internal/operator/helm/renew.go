package helm

import (
	"bytes"
	"context"
	"errors"
	"time"

	"flotilla/quictransport/pki"
)

// renewalAge is the age at which a certificate is due for renewal. If a third of its validity is
// less, it is due at that age. A client may read its Secret only when it starts. Renewing early
// means that such a client always starts with nearly the whole validity ahead.
const renewalAge = 7 * 24 * time.Hour

// Renew replaces all certificates of the release.
func (r *Release) Renew(ctx context.Context) error {
	podRoster, certIssuer, err := r.openRenewal(ctx)
	if err != nil {
		return err
	}
	for _, c := range r.allCertificates(podRoster) {
		// One bad Secret must not let the others expire.
		err = errors.Join(err, certIssuer.issue(ctx, c))
	}
	return err
}

// RenewDue replaces the certificates that are due or revoked. If there are none, it writes nothing.
//
// It does not replace a certificate because its names and hosts differ from this process's
// settings. During a "helm upgrade", Prepare issues certificates from newer settings, and RenewDue
// would undo that.
func (r *Release) RenewDue(ctx context.Context) error {
	podRoster, certIssuer, err := r.openRenewal(ctx)
	if err != nil {
		return err
	}
	var failures error
	for _, c := range r.allCertificates(podRoster) {
		data, err := r.readSecret(ctx, c.secret)
		if errors.Is(err, ErrNotFound) || (err == nil && certIssuer.isDue(data)) {
			err = certIssuer.issue(ctx, c)
		}
		failures = errors.Join(failures, err)
	}
	return errors.Join(failures, certIssuer.replaceRevoked(ctx, podRoster))
}

// openRenewal reads what a renewal needs: the CA, and the roster, which is the stored record of the
// cluster's nodes. A renewal never writes the roster, so it cannot undo a concurrent change of the
// cluster's size.
func (r *Release) openRenewal(ctx context.Context) (*roster, *caIssuer, error) {
	podRoster, err := r.existingRoster(ctx)
	if err != nil {
		return nil, nil, err
	}
	certIssuer, err := r.openCA(ctx)
	return podRoster, certIssuer, err
}

// isDue reports whether the certificate in a Secret's data must be replaced. That is so if:
//   - it is missing or damaged;
//   - the Secret's ca.crt is not the current one, or another CA has signed the certificate;
//   - it has reached the age for renewal (see renewalAge); or
//   - at most half of the configured validity is left. A young certificate is in that state if it
//     was issued before the validity was raised.
func (a *caIssuer) isDue(data files) bool {
	pair, ok := keyPairIn(data)
	if !ok || !bytes.Equal(data[pki.CAFile], a.trusted) || pair.Leaf.CheckSignatureFrom(a.signer.Certificate) != nil {
		return true
	}
	validity := a.release.Validity
	return time.Since(pair.Leaf.NotBefore) >= min(renewalAge, validity/3) ||
		time.Until(pair.Leaf.NotAfter) <= validity/2
}
