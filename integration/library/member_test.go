//go:build integration

package library_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/quictransport/pki"
)

// withLastingCredentials runs f with n nodes whose credentials outlast their data directories.
func withLastingCredentials(t *testing.T, n int, f func(t *testing.T, c *testCluster, caDir string)) {
	simulated(t, n, func(t *testing.T, c *testCluster) {
		caDir := filepath.Join(c.Dir, "ca")
		check(t, c.CA.WriteDir(caDir))
		c.change = func(cfg *flotilla.Config) {
			cfg.TLS, cfg.CADir = nil, caDir
			withDurableCounters(cfg)
		}
		f(t, c, caDir)
	})
}

func TestFoundersWithoutTheirVolumesFoundNothing(t *testing.T) {
	changes := map[string]func(c *testCluster, caDir string){
		"as they were": func(*testCluster, string) {},
		"with a new CA": func(c *testCluster, caDir string) {
			check(c.t, os.Remove(filepath.Join(caDir, pki.CAFile)))
			check(c.t, os.Remove(filepath.Join(caDir, pki.CAKeyFile)))
			ca, err := pki.CreateCA("test")
			check(c.t, err)
			check(c.t, ca.WriteDir(caDir))
		},
		"with an edited list": func(c *testCluster, _ string) { delete(c.Addrs, 3) },
	}
	for name, change := range changes {
		t.Run(name, func(t *testing.T) {
			withLastingCredentials(t, 3, func(t *testing.T, c *testCluster, caDir string) {
				c.countToFive()
				change(c, caDir)
				for id := range c.Addrs {
					check(t, os.Rename(c.DirOf(id), c.DirOf(id)+".volume"))
					c.open(id)
				}

				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				note := filepath.Join(caDir, "member-1")
				if err := c.hosts[1].WaitReady(ctx); err == nil || !strings.Contains(err.Error(), "remove "+note) {
					t.Fatalf("WaitReady: %v", err)
				}
				wantNothingServed(t, c.hosts[1], 1)

				// The advice for a founding on purpose needs no restart.
				for id := range c.Addrs {
					check(t, os.Remove(filepath.Join(caDir, "member-"+id.String())))
				}
				c.awaitReady(1)
			})
		})
	}
}

func TestMemberWithItsNoteJoinsAfterALostDisk(t *testing.T) {
	withLastingCredentials(t, 3, func(t *testing.T, c *testCluster, _ string) {
		c.countToFive()
		check(t, os.RemoveAll(c.DirOf(1)))
		c.wantFive()
	})
}

func TestLoneMemberFoundsNoSecondCluster(t *testing.T) {
	withLastingCredentials(t, 1, func(t *testing.T, c *testCluster, caDir string) {
		note, volume := filepath.Join(caDir, "member-1"), c.DirOf(1)+".volume"
		c.countToFive()
		check(t, os.Remove(note)) // as after an older release
		c.wantFive()
		c.closeAll()

		check(t, os.Rename(c.DirOf(1), volume))
		c.wantRefusal(1, note)
		check(t, os.Rename(volume, c.DirOf(1))) // the refusal has left nothing in the way

		usual := c.change
		c.change = func(cfg *flotilla.Config) {
			usual(cfg)
			cfg.StartEmpty = "monday"
		}
		c.wantRefusal(1, note)
		c.change = usual
		c.wantFive()
	})
}

func TestNoteIsNotInTheWayOfARestore(t *testing.T) {
	withLastingCredentials(t, 3, func(t *testing.T, c *testCluster, _ string) {
		c.countToFive()
		c.openAll()
		path, _ := c.save()
		c.closeAll()
		for id := range c.Addrs {
			check(t, os.RemoveAll(c.DirOf(id)))
		}
		c.restore(path)
		c.wantFive()
	})
}

func TestNodeStartsIfItCannotWriteItsNote(t *testing.T) {
	withLastingCredentials(t, 1, func(t *testing.T, c *testCluster, caDir string) {
		// A directory in the place of the temporary file stops root too.
		check(t, os.Mkdir(filepath.Join(caDir, "member-1.new"), 0o700))
		c.countToFive()
		c.wantFive()
		if _, err := os.Stat(filepath.Join(caDir, "member-1")); err == nil {
			t.Error("the test has not kept the node from writing")
		}
	})
}
