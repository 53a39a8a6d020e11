//go:build integration

package library_test

import (
	"errors"
	"io/fs"
	"os"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

// With a new CA the node would start, and no peer would accept it.
func TestOnlyABootstrapNodeCreatesACA(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		dir := withCADir(c)
		c.openAll()
		c.close(1)
		check(t, os.RemoveAll(dir))
		joiner := c.config(1)
		joiner.NodeID, joiner.Dir, joiner.InitialCluster, joiner.Join = 2, c.DirOf(2), nil, []string{"127.0.10.2:7400"}
		_, joinErr := flotilla.Open(t.Context(), joiner)
		_, restartErr := flotilla.Open(t.Context(), c.config(1))
		for _, err := range []error{joinErr, restartErr} {
			if !errors.Is(err, &pki.Error{Fault: pki.FaultMissing}) {
				t.Errorf("got %v, want an error that the CA is missing", err)
			}
		}
		if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the CA's directory: %v", err)
		}
	})
}

func TestInitialMembersWithDifferentCAsReportIt(t *testing.T) {
	simulated(t, 2, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.TLS, cfg.CADir = nil, cfg.Dir+"-ca" }
		c.open(2)
		ctx := testenv.Context(t, 10*time.Second)
		err := c.open(1).WaitReady(ctx)
		for _, want := range []string{
			"same list and CA", "with Config.StartEmpty", "node 2: ", "not signed by this CA",
		} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("want %q in: %v", want, err)
			}
		}
	})
}

func TestResetKeyOutlivesASelfIssuedCertificate(t *testing.T) {
	simulated(t, 2, func(t *testing.T, c *testCluster) {
		withCADir(c)
		key := func(node *flotilla.Host) [32]byte {
			key, err := c.probes[node.NodeID()].ResetKey()
			check(t, err)
			return key
		}
		first, other := key(c.open(1)), key(c.open(2))
		c.close(1)
		if again := key(c.open(1)); again != first || other == first {
			t.Errorf("node 1 has %x, then %x; node 2 has %x", first, again, other)
		}
	})
}
