package testbed

import (
	"context"
	"os"

	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// This file writes the certificates that `flotilla cert` would write. Starting the program for each
// certificate would take as much CPU time as a short test.

// clusterName is flotilla's default name for a cluster.
const clusterName = "flotilla"

// needsWriting reports whether the directory of a certificate is still to be written. Another
// cluster with the same CertDir may have written it, and a cluster without Bin has no certificates.
func (c *Cluster) needsWriting(dir string) bool {
	_, err := os.Stat(dir)
	return err != nil && c.Bin != ""
}

func (c *Cluster) createCA() error {
	if !c.needsWriting(c.caDir()) {
		return nil
	}
	ca, err := pki.CreateCA(clusterName)
	if err != nil {
		return err
	}
	return ca.WriteDir(c.caDir())
}

func (c *Cluster) issueAdmin(ctx context.Context) error {
	return c.issue(ctx, c.AdminCertificate(), func(ca *pki.Authority) (*pki.Bundle, error) {
		return ca.IssueClientWithRights(ca.Cluster(), pki.AllRights(), pki.NodeValidity)
	})
}

func (c *Cluster) issueNode(ctx context.Context, n *Node) error {
	return c.issue(ctx, n.TLSDir, func(ca *pki.Authority) (*pki.Bundle, error) {
		return ca.IssueNode(
			ca.Cluster(),
			wire.NodeID(n.ID),
			[]string{n.config.Place.Addr().String(), "*" + Domain},
			pki.NodeValidity,
		)
	})
}

// issue writes the certificate that sign makes with the cluster's CA to dir, unless dir exists.
func (c *Cluster) issue(ctx context.Context, dir string, sign func(*pki.Authority) (*pki.Bundle, error)) error {
	if err := ctx.Err(); err != nil || !c.needsWriting(dir) {
		return err
	}
	ca, err := pki.LoadCA(c.caDir())
	if err != nil {
		return err
	}
	bundle, err := sign(ca)
	if err != nil {
		return err
	}
	return bundle.WriteNew(dir)
}
