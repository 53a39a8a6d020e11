package host

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
)

// resetKey returns the secret for QUIC's stateless resets, with which a restarted node tells peers
// and clients that their connections are gone. The secret must be the same at each start. It is
// normally derived from the key of the node's certificate. A certificate from CADir has a new key
// at each start, so the secret is then derived from the CA's key.
func (h *Host) resetKey() ([32]byte, error) {
	if h.cfg.CADir == "" {
		return bootstrap.ResetKey(h.dir.TLS.Current())
	}
	secret, err := os.ReadFile(filepath.Join(h.cfg.CADir, pki.CAKeyFile))
	mac := hmac.New(sha256.New, secret)
	fmt.Fprint(mac, "reset key of ", h.dir.TLS.Current().Name)
	return [32]byte(mac.Sum(nil)), err
}

// TLS returns the node's certificates.
func (h *Host) TLS() *pki.Source { return h.dir.TLS }

// loadCA loads the cluster's certificate authority with its private key. That key must be in CADir
// or, without a CADir, in the directory of this node's certificate.
func (h *Host) loadCA() (*pki.Authority, error) {
	return pki.LoadCA(cmp.Or(h.cfg.CADir, h.cfg.CertificateDir()))
}

// The expiry of the certificate is checked every expiryCheckInterval. A single timer would not do,
// because the certificate can be reloaded and the clock can be set. An unchanged warning is
// repeated every expiryRepeat.
const (
	expiryCheckInterval = time.Minute
	expiryRepeat        = 24 * time.Hour
)

// A node with a CADir issues itself a new certificate when the old one expires in less than
// renewBefore, long before warnings begin. The renewal may fail, or not help because the CA itself
// is about to expire. The node then tries again after renewRetry.
const (
	renewBefore = 2 * pki.WarnBefore
	renewRetry  = time.Hour
)

// watchExpiry runs until the node closes. It renews the node's certificate if the node issues that
// itself, from CADir. It also logs when the certificate or its CA is about to expire or has
// expired.
func (h *Host) watchExpiry() {
	var logged string
	var loggedAt, renewedAt time.Time
	for {
		if h.renewalDue(renewedAt) {
			renewedAt = time.Now()
			// With a CADir, Reload issues a new certificate.
			if err := h.dir.TLS.Reload(); err != nil {
				h.log.Warn("the node cannot renew its certificate", "error", err)
			}
		}

		now := time.Now()
		expiry := h.dir.TLS.Current().Due(now)
		level := slog.LevelError
		wait := expiryCheckInterval
		if !now.After(expiry.At) {
			// Not expired yet. Check again right after the expiry at the latest.
			level = slog.LevelWarn
			wait = min(wait, expiry.At.Sub(now)+time.Millisecond)
		}

		warning := expiry.Warning(now)
		if warning != "" && (warning != logged || now.Sub(loggedAt) >= expiryRepeat) {
			logged, loggedAt = warning, now
			// "next" tells the operator what to do about it.
			h.log.Log(h.ctx, level, warning, "next", expiry.Next())
		}
		if syncutil.Sleep(h.ctx, wait) != nil {
			return
		}
	}
}

// renewalDue reports whether the node should issue itself a new certificate now. lastTry is when it
// last tried that.
func (h *Host) renewalDue(lastTry time.Time) bool {
	if h.cfg.CADir == "" {
		return false
	}
	expiresSoon := time.Until(h.dir.TLS.Current().Expires()) < renewBefore
	return expiresSoon && time.Since(lastTry) >= renewRetry
}

// checkPeerCertificate returns an error if a peer or a joiner must be refused because its
// certificate c is revoked.
func (h *Host) checkPeerCertificate(c *x509.Certificate) error {
	v := h.View()
	err := certauth.CheckRevoked(v, c)
	if err != nil && bootstrap.ToleratesRevokedMembers(v) && isOfMember(v, c) {
		return nil
	}
	return err
}

// isOfMember reports whether c is the certificate of a node that has joined and is not removed.
func isOfMember(v *catalog.View, c *x509.Certificate) bool {
	name, _, err := pki.RightsOf(c)
	return err == nil && slices.Contains(v.Members(), name.Node)
}

// hasRevokedCertificate reports whether node id is this node or a connected peer, and shows a
// certificate that is revoked.
func (h *Host) hasRevokedCertificate(id NodeID) bool {
	return certauth.CheckRevoked(h.View(), h.transport.Certificate(id)) != nil
}
