package flotilla_test

import (
	"os"
	"path/filepath"
	"testing"

	"flotilla"
)

// TestOlderSnapshotFile: the log begins after the snapshot that is put back. The replica must not skip the entries between them.
func TestOlderSnapshotFile(t *testing.T) {
	for name, renamed := range map[string]bool{"under its own name": false, "under the newer name": true} {
		t.Run(name, func(t *testing.T) {
			simulated(t, 3, func(t *testing.T, c *testCluster) {
				c.change = func(cfg *flotilla.Config) {
					cfg.SnapshotThreshold = 64 << 10
					cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &rememberedCounter{} }
				}
				c.openAll()
				want := map[flotilla.GroupID]uint64{}
				snapshotsAfter := func(rounds int) []string {
					for range rounds {
						c.grow(1, want)
					}
					_, err := c.hosts[1].MakeSnapshot(t.Context(), 1)
					check(t, err)
					names, err := filepath.Glob(filepath.Join(c.dirOf(1), "snap", "1", "*.snap"))
					check(t, err)
					return names
				}
				path := snapshotsAfter(1)[0]
				older, err := os.ReadFile(path)
				check(t, err)
				newer := snapshotsAfter(30)
				c.close(1)
				for _, name := range newer {
					check(t, os.RemoveAll(name))
				}
				if renamed {
					path = newer[len(newer)-1]
				}
				check(t, os.WriteFile(path, older, 0o600))
				c.open(1)
				if s, _ := c.replica(1, 1); s.Err == nil {
					t.Error("the replica is in service")
				}
				c.mended(1, 2, want)
			})
		})
	}
}
