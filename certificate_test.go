package flotilla_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"flotilla"
	"flotilla/quictransport/pki"
)

// withCADir has the nodes of c issue their own certificates, and returns the authority's directory.
func withCADir(c *testCluster) string {
	dir := filepath.Join(c.dir, "ca")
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

// With a new authority the node would start, and no peer would accept it.
func TestOnlyAFounderMakesAnAuthority(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		dir := withCADir(c)
		c.openAll()
		c.close(1)
		check(t, os.RemoveAll(dir))
		joiner := c.config(1)
		joiner.NodeID, joiner.Dir, joiner.InitialCluster, joiner.Join = 2, c.dirOf(2), nil, []string{"127.0.10.2:7400"}
		_, joinErr := flotilla.Open(t.Context(), joiner)
		_, restartErr := flotilla.Open(t.Context(), c.config(1))
		for _, err := range []error{joinErr, restartErr} {
			if !errors.Is(err, &pki.Error{Fault: pki.FaultMissing}) {
				t.Errorf("got %v, want that the authority is missing", err)
			}
		}
		if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the authority's directory: %v", err)
		}
	})
}
