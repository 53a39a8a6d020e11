package library_test

import (
	"path/filepath"
	"testing"
	"time"

	"flotilla"
	"flotilla/quictransport/pki"
)

// withCADir has the nodes of c issue their own certificates, and returns the CA's directory.
func withCADir(c *testCluster) string {
	dir := filepath.Join(c.Dir, "ca")
	c.change = func(cfg *flotilla.Config) { cfg.TLS, cfg.CADir = nil, dir }
	return dir
}

func TestNodeRenewsItsOwnCertificate(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		dir := withCADir(c)
		node := c.open(1)
		ca, err := pki.LoadCA(dir)
		check(t, err)
		aged, err := ca.IssueNode("test", 1, nil, 45*24*time.Hour)
		check(t, err)
		credentials, err := aged.Credentials()
		check(t, err)
		check(t, node.TLS().Swap(credentials))
		time.Sleep(61 * time.Second)
		if left := time.Until(node.TLS().Current().Expires()); left < pki.NodeValidity-time.Hour {
			t.Errorf("the certificate ends in %v", left)
		}
	})
}
