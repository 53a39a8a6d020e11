package helm

import (
	"context"
	"errors"
	"fmt"

	"flotilla/quictransport/pki"
)

// caIssuer issues the certificates of a release, which is one installation of the Helm chart. It is
// used for the releases that do not use cert-manager. It keeps the CA in a Kubernetes Secret, which
// has the same files as "flotilla cert init" writes. No node mounts that Secret. Each issued
// certificate has a Secret of its own.
//
// Package pki reads and writes only directories, whereas the data of a Secret is a map from file
// names to contents. inDirectory converts between the two: it writes the given files to a temporary
// directory, calls a function with that directory, and returns the files that are in it afterwards.
type caIssuer struct {
	release *Release
	signer  *pki.Authority
	// trusted is the whole ca.crt. While one CA replaces another, it has the certificates of both.
	trusted []byte
}

func (r *Release) caSecretName() string { return r.Name + "-ca" }

// createCA creates a CA and its Secret, unless the Secret exists, as when the operator has
// supplied one.
func (r *Release) createCA(ctx context.Context) error {
	if _, err := r.readSecret(ctx, r.caSecretName()); !errors.Is(err, ErrNotFound) {
		return err
	}
	ca, err := pki.CreateCA(r.Cluster)
	if err != nil {
		return err
	}
	data, err := inDirectory(nil, ca.WriteDir)
	if err != nil {
		return err
	}
	r.Log.Info("creating a CA", "secret", r.caSecretName())
	return r.API.Apply(ctx, secretKind, r.caSecretName(), r.labels(), map[string]any{"data": data})
}

// openCA loads the CA from its Secret. If the Secret is missing or unusable, it returns a
// RefusalError, whose two strings tell the operator the problem and the remedy.
func (r *Release) openCA(ctx context.Context) (*caIssuer, error) {
	data, err := r.readSecret(ctx, r.caSecretName())
	if errors.Is(err, ErrNotFound) {
		return nil, &RefusalError{
			fmt.Sprintf("the Secret %s is gone, and the nodes would not trust a new CA", r.caSecretName()),
			"put it back, with ca.crt and ca.key; to give up the cluster and its data, " + r.reinstallAdvice(),
		}
	}
	if err != nil {
		return nil, err
	}

	a := &caIssuer{release: r, trusted: data[pki.CAFile]}
	_, err = inDirectory(
		files{pki.CAFile: a.trusted, pki.CAKeyFile: data[pki.CAKeyFile]},
		func(dir string) (err error) {
			a.signer, err = pki.LoadCA(dir)
			return err
		},
	)
	if err != nil {
		return nil, &RefusalError{
			fmt.Sprintf("the Secret %s: %v", r.caSecretName(), err),
			"it needs ca.crt and ca.key, as 'flotilla cert init' writes them",
		}
	}

	if own := a.signer.Cluster(); own != "" && own != r.Cluster {
		return nil, &RefusalError{
			fmt.Sprintf("the CA belongs to cluster %s, not to %s", own, r.Cluster),
			"set the value 'cluster' to " + own,
		}
	}
	return a, nil
}

// ensure issues the certificate c if it is needed. It is not needed if c's Secret already holds a
// certificate that matches c (leafIn), and that is not due for renewal.
func (a *caIssuer) ensure(ctx context.Context, c certificate) error {
	data, err := a.release.readSecret(ctx, c.secret)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return err
	}
	if _, err := c.leafIn(data); err == nil && !a.isDue(data) {
		return nil
	}
	return a.issue(ctx, c)
}

// issue creates the certificate c with a new key, and stores both in c's Secret together with
// ca.crt. The entries are named tls.crt (certKey) and tls.key (privateKey), as Kubernetes
// expects.
func (a *caIssuer) issue(ctx context.Context, c certificate) error {
	r := a.release
	bundle, certFile, keyFile, err := a.sign(c)
	if err != nil {
		return err
	}
	written, err := inDirectory(nil, bundle.WriteDir)
	if err != nil {
		return err
	}
	data := files{pki.CAFile: a.trusted, certKey: written[certFile], privateKey: written[keyFile]}
	err = r.API.Apply(ctx, secretKind, c.secret, r.labels(), map[string]any{"type": "kubernetes.io/tls", "data": data})
	if err != nil {
		return err
	}
	r.Log.Info("issued a certificate", "secret", c.secret, "expires", bundle.Certificate.NotAfter)
	return nil
}

// sign creates the certificate c and its key. It also returns the names of the files in which
// bundle.WriteDir stores the two.
func (a *caIssuer) sign(c certificate) (bundle *pki.Bundle, certFile, keyFile string, err error) {
	if c.name.Role == pki.RoleNode {
		bundle, err = a.signer.IssueNode(c.name.Cluster, c.name.Node, c.hosts, a.release.Validity)
		return bundle, pki.NodeFile, pki.NodeKeyFile, err
	}
	bundle, err = a.signer.IssueClientWithRights(c.name.Cluster, c.rights, a.release.Validity)
	return bundle, pki.ClientFile, pki.ClientKeyFile, err
}

func (a *caIssuer) remove(ctx context.Context, c certificate) error {
	return a.release.API.Delete(ctx, secretKind, c.secret)
}
