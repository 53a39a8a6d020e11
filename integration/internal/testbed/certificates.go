package testbed

import (
	"context"
	"os"

	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// This file writes what `flotilla cert` would. Starting the program for each certificate takes as
// much CPU time as a short test.

// clusterName is the default of the program.
const clusterName = "flotilla"

// lacks reports whether dir is still to be written. Another cluster may have made it, and one
// without Bin has no certificates.
func (c *Cluster) lacks(dir string) bool {
	_, err := os.Stat(dir)
	return err != nil && c.Bin != ""
}

func (c *Cluster) createCA() error {
	if !c.lacks(c.caDir()) {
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

func (c *Cluster) issue(ctx context.Context, dir string, sign func(*pki.Authority) (*pki.Bundle, error)) error {
	if err := ctx.Err(); err != nil || !c.lacks(dir) {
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
