package helm

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"flotilla/internal/util/pemfile"
	"flotilla/quictransport/pki"
)

var secretKind = Kind{APIVersion: "v1", Name: "Secret"}

// The data of a certificate's Secret has three entries, named as cert-manager names them: these
// two, and pki.CAFile.
const (
	certKey    = "tls.crt"
	privateKey = "tls.key"
)

// files maps file names to their content. It is the data of a Secret, or the content of a
// directory.
type files map[string][]byte

// certificate describes a certificate that the release needs, and names the Secret that holds it.
//
// A release is one installation of the Helm chart. It needs a certificate for each node, and
// several for clients, such as the administrator. An issuer puts each into a Kubernetes Secret,
// perhaps only after a delay. This file describes the certificates, waits for them, and checks what
// the Secrets hold.
//
// A pod is identified by its ordinal, its number in the StatefulSet. The roster has the number of
// pods (Replicas) and the node id of each (IDs).
type certificate struct {
	secret string
	name   pki.Name
	rights pki.Rights
	hosts  []string
}

// issuer fills the Secrets of certificates. It need not be safe for concurrent use.
type issuer interface {
	// ensure makes sure that the Secret will have a matching certificate. It may return before the
	// Secret has it.
	ensure(context.Context, certificate) error
	// remove deletes the Secret, if it exists, and anything that would recreate it.
	remove(context.Context, certificate) error
}

// openIssuer returns the release's issuer: cert-manager, or else the release's own CA. It creates a
// CA only if the release is fresh, which means that it has no nodes yet. Existing nodes would not
// trust a new CA.
func (r *Release) openIssuer(ctx context.Context, fresh bool) (issuer, error) {
	if r.Issuer.Name != "" {
		return certManager{r}, nil
	}
	if fresh {
		if err := r.createCA(ctx); err != nil {
			return nil, err
		}
	}
	return r.openCA(ctx)
}

// clientCert describes a client's certificate, whose Secret is named after the release and suffix.
func (r *Release) clientCert(suffix string, rights pki.Rights) certificate {
	return certificate{
		secret: r.Name + "-" + suffix,
		name:   pki.ClientName(r.Cluster),
		rights: rights,
	}
}

func (r *Release) adminCert() certificate { return r.clientCert("admin", pki.AllRights()) }

// nodeCert describes the certificate of a pod's node. Its hosts include loopback, for "kubectl
// port-forward".
func (r *Release) nodeCert(podRoster *roster, ordinal int) certificate {
	service := r.Name + "." + r.API.Namespace
	hosts := []string{
		r.host(ordinal), r.Name, service, service + ".svc", service + ".svc." + r.Domain, "localhost", "127.0.0.1",
	}
	return certificate{
		secret: r.nodeSecret(ordinal),
		name:   pki.NodeName(r.Cluster, podRoster.IDs[ordinal]),
		rights: pki.AllRights(),
		hosts:  append(hosts, r.Hosts...),
	}
}

func (r *Release) nodeSecret(ordinal int) string {
	return fmt.Sprintf("%s-node-%d", r.Name, ordinal)
}

// readNodeCertificate returns the certificate that a pod has now, with the name in it. It returns
// nil if the pod's Secret is missing or holds no node's certificate.
func (r *Release) readNodeCertificate(ctx context.Context, ordinal int) (*x509.Certificate, pki.Name, error) {
	data, err := r.readSecret(ctx, r.nodeSecret(ordinal))
	if err != nil && !errors.Is(err, ErrNotFound) {
		return nil, pki.Name{}, err
	}
	chain, err := pemfile.Certificates(data[certKey])
	if err != nil {
		return nil, pki.Name{}, nil
	}
	leaf := chain[0]
	name, _, err := pki.RightsOf(leaf)
	if err != nil || name.Role != pki.RoleNode {
		return nil, pki.Name{}, nil
	}
	return leaf, name, nil
}

// metricsAndNodeCerts describes the certificate for reading metrics, and those of the nodes.
func (r *Release) metricsAndNodeCerts(podRoster *roster) []certificate {
	all := []certificate{r.clientCert("metrics", pki.Rights{Scope: pki.ScopeMetrics})}
	for ordinal := range podRoster.Replicas {
		all = append(all, r.nodeCert(podRoster, ordinal))
	}
	return all
}

// allCertificates is metricsAndNodeCerts plus those of the keyspaces and the administrator.
func (r *Release) allCertificates(podRoster *roster) []certificate {
	return append(slices.Concat(r.metricsAndNodeCerts(podRoster), r.keyspaceCertificates()), r.adminCert())
}

// ensureCertificates requests the certificates, and waits until their Secrets have them.
func (r *Release) ensureCertificates(ctx context.Context, certIssuer issuer, certs ...certificate) error {
	for _, c := range certs {
		if err := certIssuer.ensure(ctx, c); err != nil {
			return err
		}
	}

	for _, c := range certs {
		err := r.await(ctx, func() error {
			data, err := r.readSecret(ctx, c.secret)
			if err == nil {
				_, err = c.leafIn(data)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// leafIn returns the certificate in a Secret's data. It fails unless the certificate matches c, and
// the Secret also has a key and a CA.
func (c certificate) leafIn(data files) (*x509.Certificate, error) {
	if len(data[certKey]) == 0 || len(data[pki.CAFile]) == 0 || len(data[privateKey]) == 0 {
		return nil, fmt.Errorf("the Secret %s lacks %s, %s or %s", c.secret, certKey, privateKey, pki.CAFile)
	}
	chain, err := pemfile.Certificates(data[certKey])
	if err != nil {
		return nil, fmt.Errorf("%s of the Secret %s: %w", certKey, c.secret, err)
	}
	leaf := chain[0]
	name, rights, err := pki.RightsOf(leaf)
	// lacks reports whether the certificate neither lists host literally nor is valid for it.
	lacks := func(host string) bool {
		return !slices.Contains(leaf.DNSNames, host) && leaf.VerifyHostname(host) != nil
	}
	if err != nil || name != c.name || rights != c.rights || slices.ContainsFunc(c.hosts, lacks) {
		return nil, fmt.Errorf("the Secret %s has a certificate for other names or hosts", c.secret)
	}
	return leaf, nil
}

func (r *Release) readSecret(ctx context.Context, name string) (files, error) {
	var secret struct{ Data files }
	err := r.API.Get(ctx, secretKind, name, &secret)
	return secret.Data, err
}

func (r *Release) adminCredentials(ctx context.Context) (*pki.Credentials, error) {
	data, err := r.readSecret(ctx, r.adminCert().secret)
	if err != nil {
		return nil, err
	}
	return r.adminCert().load(data, data)
}

// load checks the certificate and key in data, as the node or client that uses them would. It
// verifies them against the ca.crt in trust, which may be the same Secret's data or another's.
// Package pki expects other file names than the Secret has, so the files are renamed first.
func (c certificate) load(data, trust files) (credentials *pki.Credentials, err error) {
	given := files{
		pki.CAFile:        trust[pki.CAFile],
		pki.ClientFile:    data[certKey],
		pki.ClientKeyFile: data[privateKey],
	}
	load := func(dir string) (*pki.Credentials, error) {
		return pki.LoadClient(dir, c.name.Cluster)
	}
	if c.name.Role == pki.RoleNode {
		given = files{
			pki.CAFile:      trust[pki.CAFile],
			pki.NodeFile:    data[certKey],
			pki.NodeKeyFile: data[privateKey],
		}
		load = func(dir string) (*pki.Credentials, error) {
			return pki.LoadNode(dir, c.name.Cluster, c.name.Node)
		}
	}

	_, err = inDirectory(given, func(dir string) (err error) {
		credentials, err = load(dir)
		// Leave out the temporary directory, which means nothing to the operator.
		if fault, ok := errors.AsType[*pki.Error](err); ok {
			fault.Path = filepath.Base(fault.Path)
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("the Secret %s: %w", c.secret, err)
	}
	return credentials, nil
}

// keyPairIn returns the certificate in a Secret's data, and whether there is one with its key.
func keyPairIn(data files) (tls.Certificate, bool) {
	pair, err := pemfile.KeyPair(data[certKey], data[privateKey])
	return pair, err == nil
}

// inDirectory runs do on a temporary directory with the given files, and returns the files that it
// has afterwards. It is needed because package pki reads and writes only directories. The chart
// puts temporary directories on a volume in memory, so private keys reach no disk.
func inDirectory(given files, do func(dir string) error) (after files, err error) {
	dir, err := os.MkdirTemp("", "flotilla-secret-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	for name, content := range given {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o600); err != nil {
			return nil, err
		}
	}
	if err := do(dir); err != nil {
		return nil, err
	}

	entries, err := os.ReadDir(dir)
	after = files{}
	for _, e := range entries {
		after[e.Name()], err = os.ReadFile(filepath.Join(dir, e.Name()))
		if err != nil {
			return nil, err
		}
	}
	return after, err
}
