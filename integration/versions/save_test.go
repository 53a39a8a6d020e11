//go:build integration || (e2e && upgrade)

package versions_test

import (
	"sync"
	"testing"
	"time"

	"flotilla/client"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
	"flotilla/snapshotstream/archive"
)

var check = testenv.Must

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	m.Run()
}

// saveAround saves a cluster at path, and calls between once the archive has its first catalog.
func saveAround(t *testing.T, c *client.Client, path string, between func()) {
	t.Helper()
	f, err := archive.Create(path, archive.Manifest{
		ClusterID: wire.ClusterID{1},
		Cluster:   "flotilla",
		Saved:     time.Now().UTC().Truncate(time.Second),
	}, archive.Fresh)
	check(t, err)
	once := sync.OnceFunc(between)
	_, err = c.Save(testenv.Context(t, 5*time.Minute), f, func(s client.Saving) {
		if s.Saved {
			once()
		}
	})
	check(t, err)
}
