//go:build integration

package backup_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/carry"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/property"
	"flotilla/internal/testutil/agetest"
	"flotilla/internal/testutil/s3test"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/ship"
)

const yearSeconds = 365 * 24 * 60 * 60

// linkToBackup returns another name for the backup's directory.
func (c *cluster) linkToBackup() string {
	link := filepath.Join(c.Dir, "link")
	check(c.t, os.Symlink(c.source.URL, link))
	return link
}

func (c *cluster) copyOfBackup() string {
	path := filepath.Join(c.Dir, "copy")
	check(c.t, os.CopyFS(path, os.DirFS(c.source.URL)))
	return path
}

func (c *cluster) expectLastSettings(location string, want ops.LastSettings) {
	c.t.Helper()
	var got ops.LastSettings
	c.retry(func(ctx context.Context, s *ship.Shipper) (err error) {
		got, err = s.Configurer.HandleShowLastSettings(ctx, ops.BackupLocation{URL: location})
		return err
	})
	got.LatestWasEncrypted = false // it is not about the place
	if got != want {
		c.t.Errorf("the last settings at %s are %+v, want %+v", location, got, want)
	}
}

func TestLastSettingsAreFoundUnderEveryName(t *testing.T) {
	withAndWithoutEncryption(t, func(t *testing.T, c *cluster, b catalog.Backup) {
		b.KeepSeconds, b.EverySeconds = yearSeconds, 60
		c.configure(b)
		first, copied := c.source.URL, c.copyOfBackup()
		names := []string{first, first + "/", first + "/x/..", c.linkToBackup()}
		want := ops.LastSettingsOf(b)
		expect := func(isPresent bool) {
			t.Helper()
			want.GoesOn, want.IsPresent = true, isPresent
			for _, name := range names {
				c.expectLastSettings(name, want)
			}
			want.IsPresent = false
			c.expectLastSettings(copied, want)
			c.expectLastSettings(filepath.Join(c.Dir, "new"), ops.LastSettings{})
		}

		expect(true)
		c.stopBackup()
		c.restartAll()
		expect(false)
		c.moveBackup()
		expect(false)

		c.remove(first)
		want.GoesOn = false
		c.expectLastSettings(first+"/", want)
	})
}

func TestLastSettingsOfACopyAreItsOwn(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.configure(catalog.Backup{KeepSeconds: yearSeconds, EverySeconds: 60})
		copied := c.copyOfBackup()
		c.configure(catalog.Backup{KeepSeconds: yearSeconds / 12, EverySeconds: 60})
		c.expectLastSettings(copied, ops.LastSettings{KeepSeconds: yearSeconds, EverySeconds: 60, GoesOn: true})
	})
}

func TestLatestEncryptionIsRememberedAfterAStop(t *testing.T) {
	withAndWithoutEncryption(t, func(t *testing.T, c *cluster, b catalog.Backup) {
		c.configure(b)
		c.stopBackup()
		got, err := c.nodes[1].Configurer.HandleShowLastSettings(t.Context(), ops.BackupLocation{URL: filepath.Join(c.Dir, "new")})
		if err != nil || got.LatestWasEncrypted != (len(b.Recipients) > 0) {
			t.Errorf("with %d keys: %+v, %v", len(b.Recipients), got, err)
		}
	})
}

func TestLastSettingsThatTheCatalogLacksComeFromTheLocation(t *testing.T) {
	key, err := agetest.NewIdentity()
	check(t, err)
	for name, tc := range map[string]struct {
		keys []string
		want ops.LastSettings
	}{
		"plain":     {nil, ops.LastSettings{KeepSeconds: yearSeconds, EverySeconds: 60, GoesOn: true}},
		"encrypted": {[]string{key.Recipient().String()}, ops.LastSettings{Encrypted: true, GoesOn: true}},
	} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				c.configure(catalog.Backup{KeepSeconds: yearSeconds, EverySeconds: 60, Recipients: tc.keys})
				first := c.source.URL
				c.stopBackup()
				for range catalog.MaxFormerBackups {
					c.moveBackup()
					c.stopBackup()
				}
				c.expectLastSettings(first, tc.want)
			})
		})
	}
}

// The nodes cannot read the encrypted catalogs, but the restore has recorded the settings.
func TestLastSettingsOfALostClusterThatWasEncrypted(t *testing.T) {
	key, err := agetest.NewIdentity()
	check(t, err)
	b := catalog.Backup{KeepSeconds: yearSeconds, EverySeconds: 60, Recipients: []string{key.Recipient().String()}}
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.configure(b)
		recorded := carry.ClusterMissing(property.WholeCluster, c.nodes[1].Host.View())
		c.killAll()
		c.remove(c.DirOf(1))
		c.startAll()
		c.expectLastSettings(c.source.URL, ops.LastSettings{Encrypted: true})
		_, err := c.nodes[1].Host.Group(0).Propose(t.Context(), catalog.SetMissing{Missing: recorded}.Append(nil))
		check(t, err)

		want := ops.LastSettings{KeepSeconds: yearSeconds, EverySeconds: 60, Encrypted: true, IsInherited: true}
		c.expectLastSettings(c.source.URL, want)
		got, err := c.nodes[1].Configurer.HandleShowLastSettings(t.Context(), ops.BackupLocation{URL: filepath.Join(c.Dir, "new")})
		if err != nil || !got.LatestWasEncrypted {
			t.Errorf("at a new place: %+v, %v", got, err)
		}
	})
}

func TestLastSettingsOfALostCluster(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.configure(catalog.Backup{KeepSeconds: yearSeconds, EverySeconds: 60})
		c.killAll()
		c.remove(c.DirOf(1))
		c.startAll()
		want := ops.LastSettings{KeepSeconds: yearSeconds, EverySeconds: 60}
		c.expectLastSettings(c.source.URL, want)

		// This is what a restore of the cluster records.
		missing := catalog.SetMissing{Missing: []catalog.Missing{{Name: property.Backup}}}
		_, err := c.nodes[1].Host.Group(0).Propose(t.Context(), missing.Append(nil))
		check(t, err)
		want.IsInherited = true
		c.expectLastSettings(c.source.URL, want)
	})
}

func TestNewSeriesInTheSameLocationLeavesNoGap(t *testing.T) {
	anew := func(c *cluster) { c.configure(catalog.Backup{Series: 1}) }
	slash := func(c *cluster) {
		c.source.URL += "/"
		c.configure(catalog.Backup{})
	}
	for name, begin := range map[string]func(*cluster){
		"anew":  anew,
		"slash": slash,
		"link": func(c *cluster) {
			c.source.URL = c.linkToBackup()
			c.configure(catalog.Backup{})
		},
		"anew and a crash": func(c *cluster) {
			check(c.t, c.nodes[1].Configurer.Configure(c.t.Context(), catalog.Backup{To: c.source.URL, Series: 1}))
			c.restartAll()
			c.wait(3 * contents.ShipInterval)
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				g := c.createBackedUp("a")
				c.setBucketUp(false)
				unshipped := c.apply(g, put("k", "1", 0))
				last := c.apply(g, put("k", "2", 0))
				c.setBucketUp(true)
				begin(c)

				c.expect("a", contents.Moment{Revision: unshipped.revision}, unshipped)
				c.expect("a", contents.Moment{}, last)
				if compared, faults := c.verify(); compared != 1 || faults != nil {
					t.Errorf("verify has compared %d new bases: %v", compared, faults)
				}
				left, _ := c.nodes[1].Former.HandleShowLeftTimelines(t.Context(), ops.None{})
				for _, l := range left.Timelines {
					if !l.AtPresentLocation {
						t.Errorf("the backup is said to have left %+v", l.Location)
					}
				}
				if warning, err := c.reader().Moved(t.Context()); warning != "" || err != nil {
					t.Errorf("a reader is told %q: %v", warning, err)
				}
			})
		})
	}
}

func TestOtherAddressOfTheServerIsTheSameLocation(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		at := s3test.Simulate(t).Location
		simulated := minio.DefaultTransport // Simulate puts the usual one back.
		minio.DefaultTransport = func(secure bool) (*http.Transport, error) {
			transport, err := simulated(secure)
			dial := transport.DialContext
			transport.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
				return dial(ctx, network, strings.Replace(addr, "127.0.0.2", "127.0.0.1", 1))
			}
			return transport, err
		}
		c.source.Location = at
		c.startAll()
		s := c.nodes[1]
		b := catalog.Backup{Endpoint: at.Endpoint, Region: at.Region, Credentials: at.Credentials, KeepSeconds: yearSeconds}
		c.configure(b)
		was := s.Host.View().Backup()

		b.Endpoint = strings.Replace(at.Endpoint, "127.0.0.1", "127.0.0.2", 1)
		location := ops.BackupLocation{URL: at.URL + "/", Endpoint: b.Endpoint, Region: b.Region, Credentials: b.Credentials}
		last, err := s.Configurer.HandleShowLastSettings(t.Context(), location)
		if err != nil || last.KeepSeconds != yearSeconds || !last.IsPresent || !last.GoesOn {
			t.Errorf("the last settings are %+v: %v", last, err)
		}
		c.configure(b)
		if now := s.Host.View().Backup(); now.Continues != was.Series {
			t.Errorf("%+v does not continue %+v", now, was)
		}
	})
}

func TestCopyOfTheBackupIsAnotherLocation(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		copied := c.copyOfBackup()
		last := c.putAndShip(g, "not in the copy")
		c.source.URL = copied
		c.configure(catalog.Backup{})
		c.expect("a", contents.Moment{}, last)
		if view := c.nodes[1].Host.View(); view.Backup().Continues != 0 || len(view.FormerBackups()) != 1 {
			t.Errorf("the settings are %+v, and the former places %+v", view.Backup(), view.FormerBackups())
		}
	})
}

// The positions that a new series keeps point at objects which are gone.
func TestNewSeriesFillsADirectoryThatWasRemoved(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		replaced := c.createBackedUp("a")
		c.putAndShip(replaced, "old")
		g := c.replace(c.nodes[1], "a", replaced).Group
		c.putAndShip(g, "new")
		c.remove(c.source.URL)
		last := c.apply(g, put("k", "unshipped", 0))

		c.configure(catalog.Backup{Series: 1})
		c.expect("a", contents.Moment{}, last)
		c.expect("a", contents.Moment{Time: c.complete("a")}, last)
		if _, faults := c.verify(); faults != nil {
			t.Error(faults)
		}
	})
}

func TestRefusedSettingsLeaveABareMountPointBare(t *testing.T) {
	simulateRunning(t, 2, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.setBucketUp(false)
		check(t, os.Mkdir(c.source.URL, 0o700))
		c.apply(g, put("k", "unshipped", 0))
		// The nodes of a test share all directories, so node 2 only answers as if it had another.
		// It takes long enough for a round of uploads.
		ship.ProbeService.Serve(c.nodes[2].Host, func(_ context.Context, _ flotilla.NodeID, p ship.Probe) (peerrpc.None, error) {
			c.wait(2 * contents.ShipInterval)
			return peerrpc.None{}, &wire.Error{Code: wire.CodeConflict, Detail: p.Settings.To + " is another"}
		})

		for _, to := range []string{c.source.URL, filepath.Join(c.source.URL, "new", "place")} {
			err := c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{To: to, Series: 1})
			if want := fmt.Sprintf("node 2 cannot use %s: %[1]s is another", to); !strings.HasSuffix(fmt.Sprint(err), want) {
				t.Errorf("got %v, want %q", err, want)
			}
			if left, err := os.ReadDir(c.source.URL); err != nil || len(left) > 0 {
				t.Errorf("the mount point has %v: %v", left, err)
			}
		}
	})
}

func TestOmittedDurationsKeepTheirLastValuesForTheLocation(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		expectKept := func(after string) {
			t.Helper()
			c.configure(catalog.Backup{})
			if b := c.nodes[1].Host.View().Backup(); b.KeepSeconds != yearSeconds || b.EverySeconds != 60 {
				t.Errorf("after %s, the settings are %+v", after, b)
			}
		}
		c.configure(catalog.Backup{KeepSeconds: yearSeconds, EverySeconds: 60})
		expectKept("no other change")
		c.stopBackup()
		expectKept("a stop")
		elsewhere := catalog.Backup{To: filepath.Join(c.Dir, "elsewhere"), KeepSeconds: 600, EverySeconds: 600}
		check(t, c.nodes[1].Configurer.Configure(t.Context(), elsewhere))
		expectKept("a move")
	})
}

func TestTheLocationMustLieOutsideEveryDataDirectory(t *testing.T) {
	simulateRunning(t, 2, func(t *testing.T, c *cluster) {
		inner, link := filepath.Join(c.nodes[1].Dir, "inner"), filepath.Join(c.Dir, "link")
		check(t, os.Mkdir(inner, 0o700))
		check(t, os.Symlink(inner, link))
		for _, location := range []string{c.nodes[1].Dir, inner, link, link + "/new/place", c.nodes[2].Dir + "/backups"} {
			err := c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{To: location})
			if !strings.Contains(fmt.Sprint(err), "inside the data directory") {
				t.Errorf("the place %s gives %v", location, err)
			}
		}
		check(t, c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{To: c.nodes[1].Dir + "-backups"}))
	})
}
