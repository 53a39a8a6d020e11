//go:build integration && long

package library_test

import (
	"bytes"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/inside"
)

func TestImportOutrunsSnapshotRate(t *testing.T) {
	withKeyspaceCluster(t, 2, func(t *testing.T, c *testCluster) {
		began := time.Now()
		_, err := inside.Admin(c.hosts[1]).ImportKeyspaceOf(t.Context(), "a", catalog.Provenance{}, bytes.NewReader(make([]byte, 128<<20)))
		check(t, err)
		if took := time.Since(began); took >= 4*time.Second {
			t.Errorf("took %v, as long as one copy at the default rate", took)
		}
	})
}
