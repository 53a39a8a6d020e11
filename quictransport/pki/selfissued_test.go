package pki_test

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

func TestRacingNodesEndUpWithOneCA(t *testing.T) {
	parent := t.TempDir()
	dir := filepath.Join(parent, "ca")
	var seen [8]*pki.Authority
	var nodes sync.WaitGroup
	for i := range seen {
		nodes.Go(func() {
			err := pki.EnsureCA(dir, "test")
			if err == nil {
				seen[i], err = pki.LoadCA(dir)
			}
			testenv.NoError(t, err)
		})
	}

	nodes.Wait()
	if t.Failed() {
		return
	}

	for i, ca := range seen {
		if !ca.Certificate.Equal(seen[0].Certificate) {
			t.Errorf("node %d has another CA", i)
		}
	}
	if left, _ := os.ReadDir(parent); len(left) != 1 {
		t.Errorf("left behind: %v", left)
	}
}

// An empty directory may be a volume whose files have not arrived. A new CA there would split the
// cluster.
func TestNoCAIsCreatedInAnExistingDirectory(t *testing.T) {
	dir := t.TempDir()
	if err := pki.EnsureCA(dir, "test"); err != nil {
		t.Fatal(err)
	}
	if _, err := pki.SelfIssued(dir, "test", 1); !errors.Is(err, &pki.Error{Fault: pki.FaultMissing}) {
		t.Errorf("got %v, want that the CA is missing", err)
	}
}
