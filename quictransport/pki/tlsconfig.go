package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/raft/wire"
)

// The application protocols (ALPN). PeerProtocol is spoken between nodes, and ClientProtocol
// between a client and a node. They share one UDP port with JoinProtocol, by which a new node asks
// to join.
const (
	PeerProtocol   = "flotilla-peer/1"
	ClientProtocol = "flotilla-client/1"
)

// ServerConfig returns the TLS configuration of a node's listener. The credentials in s can be
// reloaded, and each handshake uses the current ones.
//
// A certificate names its cluster and a role, which is node or client. What the other side must
// show depends on the protocol that it asks for:
//   - PeerProtocol needs a node certificate of this cluster.
//   - ClientProtocol needs a node or client certificate.
//   - JoinProtocol needs a node certificate, or none at all.
//
// A client certificate is restricted if it has less than all Rights, for example only those to one
// keyspace. This configuration refuses such certificates.
func (s *Source) ServerConfig() *tls.Config {
	return perHandshake(func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		c := s.Current()
		switch {
		case slices.Contains(hello.SupportedProtos, ClientProtocol):
			return c.serverConfig(tls.RequireAndVerifyClientCert, ClientProtocol, RoleClient, RoleNode), nil
		case slices.Contains(hello.SupportedProtos, JoinProtocol):
			return c.joinConfig(), nil
		}
		// A hello with an unknown protocol also gets this configuration, and fails with the
		// standard ALPN alert.
		return c.serverConfig(tls.RequireAndVerifyClientCert, PeerProtocol, RoleNode), nil
	})
}

// serverConfig returns a configuration that admits the unrestricted certificates of this cluster
// that have one of roles. auth says whether the other side must show a certificate at all.
func (c *Credentials) serverConfig(auth tls.ClientAuthType, protocol string, roles ...Role) *tls.Config {
	conf := c.baseConfig(protocol)
	conf.ClientAuth, conf.ClientCAs = auth, c.caPool
	conf.VerifyConnection = func(cs tls.ConnectionState) error {
		if len(cs.PeerCertificates) == 0 && auth == tls.VerifyClientCertIfGiven {
			return nil
		}
		name, err := c.verify(cs, x509.ExtKeyUsageClientAuth)
		if err == nil && !slices.Contains(roles, name.Role) {
			err = &Error{Fault: FaultWrongRole, Detail: fmt.Sprintf("%s may not speak %s", name, protocol)}
		}
		return withPresentedCertificate(cs, err)
	}
	return conf
}

// DialNode returns the configuration for dialling the node id with the given protocol. The
// handshake fails if another node answers. If id is NoNode, any node of the cluster is accepted.
func (s *Source) DialNode(protocol string, id wire.NodeID) *tls.Config {
	c := s.Current()
	return dialNode(protocol, id, func() *Credentials { return c })
}

// DialNodeAcrossReloads is like DialNode, for a configuration that is kept. Each handshake uses the
// current credentials, so a client shows its renewed certificate after Reload.
func (s *Source) DialNodeAcrossReloads(protocol string, id wire.NodeID) *tls.Config {
	conf := dialNode(protocol, id, s.Current)
	conf.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		pair := &s.Current().Certificate
		if request.SupportsCertificate(pair) != nil {
			return &tls.Certificate{}, nil // Show none, as crypto/tls does in this case.
		}
		return pair, nil
	}
	return conf
}

func dialNode(protocol string, id wire.NodeID, credentials func() *Credentials) *tls.Config {
	conf := credentials().baseConfig(protocol)
	// The standard check needs a host name, but a node's identity does not depend on its address.
	// So VerifyConnection, which runs on every handshake, checks the chain and the name instead.
	conf.InsecureSkipVerify = true
	conf.VerifyConnection = func(cs tls.ConnectionState) error {
		c := credentials()
		name, err := c.verify(cs, x509.ExtKeyUsageServerAuth)
		if err != nil {
			return err
		}
		want := NodeName(c.Name.Cluster, id)
		if id == wire.NoNode {
			want.Node = name.Node
		}
		return matchName(name, want, "")
	}
	return conf
}

// HTTPConfig returns the configuration of a node's HTTPS listener. Callers need no certificate. If
// a caller shows one, it must be of this cluster, and not restricted. Each handshake uses the
// current credentials.
func (s *Source) HTTPConfig() *tls.Config {
	return perHandshake(func(*tls.ClientHelloInfo) (*tls.Config, error) {
		return s.Current().serverConfig(tls.VerifyClientCertIfGiven, "http/1.1", RoleClient, RoleNode), nil
	})
}

// baseConfig returns the settings that all configurations in this file share.
func (c *Credentials) baseConfig(protocols ...string) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             protocols,
		Certificates:           []tls.Certificate{c.Certificate},
		RootCAs:                c.caPool,
		SessionTicketsDisabled: true,
	}
}

// verify checks the other side's chain and cluster and returns its name. It refuses a restricted
// certificate.
func (c *Credentials) verify(cs tls.ConnectionState, usage x509.ExtKeyUsage) (Name, error) {
	name, rights, err := c.verifyRights(cs, usage)
	if err == nil && !rights.All() {
		return Name{}, &Error{Fault: FaultWrongRole, Detail: rights.Refusal("connect here")}
	}
	return name, err
}

// verifyRights checks the other side's chain and cluster and returns its name and rights.
func (c *Credentials) verifyRights(cs tls.ConnectionState, usage x509.ExtKeyUsage) (Name, Rights, error) {
	if _, err := c.verifyChain(cs.PeerCertificates, usage); err != nil {
		return Name{}, Rights{}, remoteChainError(err, cs.PeerCertificates)
	}
	name, rights, err := RightsOf(cs.PeerCertificates[0])
	if err != nil {
		return Name{}, Rights{}, &Error{Fault: FaultName, Cause: err}
	}
	if name.Cluster != c.Name.Cluster {
		return Name{}, Rights{}, &Error{
			Fault:  FaultWrongCluster,
			Detail: fmt.Sprintf("the other side is %s, this is cluster %s", name, c.Name.Cluster),
		}
	}
	return name, rights, nil
}

func (c *Credentials) verifyChain(chain []*x509.Certificate, usage x509.ExtKeyUsage) ([][]*x509.Certificate, error) {
	if len(chain) == 0 {
		return nil, errors.New("no certificate was presented")
	}
	opts := x509.VerifyOptions{
		Roots:         c.caPool,
		Intermediates: x509.NewCertPool(),
		CurrentTime:   time.Now(),
		KeyUsages:     []x509.ExtKeyUsage{usage},
	}
	for _, i := range chain[1:] {
		opts.Intermediates.AddCert(i)
	}
	// A restricted certificate has a key usage of its own in place of clientAuth, so the standard
	// check would refuse it. withClientAuth lets it pass here. The caller must then check
	// its rights.
	return withClientAuth(chain[0]).Verify(opts)
}

// PeerName returns the identity of the other side of an established connection. It fails for a
// restricted certificate.
func PeerName(cs tls.ConnectionState) (Name, error) {
	if len(cs.PeerCertificates) == 0 {
		return Name{}, &Error{Fault: FaultName, Detail: "no certificate was presented"}
	}
	return NameOf(cs.PeerCertificates[0])
}
