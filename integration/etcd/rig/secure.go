package rig

import (
	"context"
	"crypto/tls"
	"path/filepath"
)

// issueCertificates makes the authority, the administrator's certificate and one for each node.
func (c *Cluster) issueCertificates(ctx context.Context) error {
	if _, err := Flotilla.Run(ctx, "cert", "init", "--out", c.path("ca")); err != nil {
		return err
	}
	if _, err := c.Certificate(ctx, "admin"); err != nil {
		return err
	}
	for _, m := range c.Members {
		hosts := m.place.Addr().String() + ",*" + domain
		if _, err := Flotilla.Run(ctx, "cert", "node", "--ca", c.path("ca"), "--node-id", m.ID, "--host", hosts, "--out", c.certificateOf(m)); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) certificateOf(m *Member) string { return c.path("tls-" + m.ID) }

// secureEtcdFlags make a member show its certificate to clients and peers, and ask for theirs.
func (c *Cluster) secureEtcdFlags(m *Member) []string {
	flags := []string{"--enable-grpc-gateway=false"}
	// With TLS, a port that also serves HTTP takes gRPC through net/http, which is slower. Debian's etcd cannot separate them.
	if c.Build != DebianEtcd {
		flags = append(flags, "--listen-client-http-urls", "http://"+m.HTTP)
	}
	dir := c.certificateOf(m)
	for _, side := range []string{"--", "--peer-"} {
		flags = append(flags, side+"client-cert-auth", side+"trusted-ca-file", filepath.Join(dir, "ca.crt"),
			side+"cert-file", filepath.Join(dir, "node.crt"), side+"key-file", filepath.Join(dir, "node.key"))
	}
	return flags
}

// clientTLS returns nil unless the cluster is Secure.
func (c *Cluster) clientTLS(keyspace string) (*tls.Config, error) {
	if !c.Secure {
		return nil, nil
	}
	return ClientTLS(c.AdminCertificate(), ServerName(keyspace))
}
