package serve

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

var must = testenv.Must

// A real cluster may be named dev too.
func TestDevKnowsItsOwnDirectories(t *testing.T) {
	data, tls := t.TempDir(), t.TempDir()
	ca, err := pki.CreateCA(devClusterName)
	must(t, err)
	theirs, err := ca.IssueClient(devClusterName, pki.NodeValidity)
	must(t, err)
	expect := func(what string, d devCluster, accepted bool, setup ...error) {
		t.Helper()
		must(t, errors.Join(setup...))
		if err := d.refuseForeign(); (err == nil) != accepted {
			t.Errorf("%s: %v", what, err)
		}
	}
	earlier := devCluster{dir: t.TempDir(), tlsDir: tls}
	_, err = earlier.writeClientCertificate()
	expect("a dev that started no node", earlier, true, err)
	expect("the client of an earlier dev", devCluster{tlsDir: tls}, true)
	expect("a real client in its place", devCluster{tlsDir: tls}, false, theirs.WriteDir(tls))
	expect("a real authority", devCluster{dir: data}, false, ca.WriteDir(filepath.Join(data, "ca")))
	node := filepath.Join(data, "node-1")
	expect("a dev that left no marks", devCluster{dir: data, tlsDir: tls}, true,
		os.Mkdir(node, 0o700), os.WriteFile(filepath.Join(node, "catalog.db"), nil, 0o600))
	expect(
		"a node that joined it",
		devCluster{dir: data, tlsDir: tls},
		true,
		os.WriteFile(filepath.Join(tls, pki.NodeFile), nil, 0o600),
	)
}
