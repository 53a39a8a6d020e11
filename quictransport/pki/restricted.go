package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
)

// A restricted certificate is a client certificate with less than AllRights, such as one for a
// single keyspace. It has an extended key usage of flotilla's own (restrictedUsage) in place of
// clientAuth. So an ordinary TLS listener refuses it, and cannot grant it all rights by mistake.
// This file has the configurations that do admit such certificates, for listeners that enforce
// their rights. Each is built anew for every handshake, from the Source's current credentials.

// ServerConfigWithRights is like ServerConfig, but connections of ClientProtocol may also present a
// restricted certificate. The caller must enforce PeerRights.
func (s *Source) ServerConfigWithRights() *tls.Config {
	others := s.ServerConfig()
	return perHandshake(func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if slices.Contains(hello.SupportedProtos, ClientProtocol) {
			return s.Current().rightsConfig(tls.RequireAnyClientCert, ClientProtocol), nil
		}
		return others.GetConfigForClient(hello)
	})
}

// HTTPConfigWithRights is like HTTPConfig, but also admits restricted certificates.
// The caller must enforce PeerRights, as the handler of package server does.
func (s *Source) HTTPConfigWithRights() *tls.Config {
	return perHandshake(func(*tls.ClientHelloInfo) (*tls.Config, error) {
		return s.Current().rightsConfig(tls.RequestClientCert, "http/1.1"), nil
	})
}

// EtcdConfig returns the configuration of the listener for etcd's API. It requires a certificate of
// this cluster, restricted or not. The caller must enforce PeerRights. The protocols are in order
// of preference, by default h2 and http/1.1. It is the only configuration that also speaks TLS 1.2,
// because many of etcd's clients know no later version.
func (s *Source) EtcdConfig(protocols ...string) *tls.Config {
	if len(protocols) == 0 {
		protocols = []string{"h2", "http/1.1"}
	}
	return perHandshake(func(*tls.ClientHelloInfo) (*tls.Config, error) {
		conf := s.Current().rightsConfig(tls.RequireAnyClientCert, protocols...)
		conf.MinVersion = tls.VersionTLS12
		conf.CipherSuites = secureCiphers
		return conf, nil
	})
}

// secureCiphers are the suites of TLS 1.2 that have forward secrecy and authenticated encryption.
var secureCiphers = []uint16{
	tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
	tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
	tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
	tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
	tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
	tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
}

func perHandshake(config func(*tls.ClientHelloInfo) (*tls.Config, error)) *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS13, GetConfigForClient: config}
}

// refusal is the error of a listener's check, with the certificate that has failed it.
type refusal struct {
	error
	presented *x509.Certificate
}

// Unwrap returns the error of the check.
func (r refusal) Unwrap() error { return r.error }

// withPresentedCertificate attaches the presented certificate to err, for RefusedCertificate. It
// returns nil if err is nil.
func withPresentedCertificate(cs tls.ConnectionState, err error) error {
	if err == nil || len(cs.PeerCertificates) == 0 {
		return err
	}
	return refusal{err, cs.PeerCertificates[0]}
}

// RefusedCertificate returns the certificate for which a listener's handshake has failed with err,
// or nil if it has failed for another reason. Nothing in the certificate is verified, not even that
// the caller has its key.
func RefusedCertificate(err error) *x509.Certificate {
	if r, ok := errors.AsType[refusal](err); ok {
		return r.presented
	}
	e, ok := errors.AsType[*tls.CertificateVerificationError](err)
	if ok && len(e.UnverifiedCertificates) > 0 {
		return e.UnverifiedCertificates[0]
	}
	return nil
}

// rightsConfig admits every certificate of this cluster, restricted or not. crypto/tls would refuse
// restrictedUsage, so auth must be a mode in which it does not verify the client's certificate.
// VerifyConnection checks the chain instead, and the connection has no VerifiedChains. With
// RequestClientCert, a client may also come without a certificate.
func (c *Credentials) rightsConfig(auth tls.ClientAuthType, protocols ...string) *tls.Config {
	conf := c.baseConfig(protocols...)
	conf.ClientAuth, conf.ClientCAs = auth, c.caPool
	conf.VerifyConnection = func(cs tls.ConnectionState) error {
		if len(cs.PeerCertificates) == 0 && auth == tls.RequestClientCert {
			return nil
		}
		_, _, err := c.verifyRights(cs, x509.ExtKeyUsageClientAuth)
		return withPresentedCertificate(cs, withAlert(err))
	}
	return conf
}

// withAlert adds the TLS alert that tells a QUIC client why its certificate was refused.
func withAlert(err error) error {
	const expired, unknownCA tls.AlertError = 45, 48
	switch {
	case errors.Is(err, &Error{Fault: FaultExpired}), errors.Is(err, &Error{Fault: FaultNotYetValid}):
		return fmt.Errorf("%w: %w", expired, err)
	case errors.Is(err, &Error{Fault: FaultUnknownCA}):
		return fmt.Errorf("%w: %w", unknownCA, err)
	}
	return err
}
