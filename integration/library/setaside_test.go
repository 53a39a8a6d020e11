//go:build integration

package library_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/replica/aside"
	"flotilla/quictransport/pki"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
)

// wantFolders checks that node 3 has set its data aside for these reasons, and for no others.
func (c *testCluster) wantFolders(want ...aside.Reason) []aside.Folder {
	c.t.Helper()
	folders, err := aside.List(c.DirOf(3))
	check(c.t, err)
	var got []aside.Reason
	for _, f := range folders {
		got = append(got, f.Why)
	}
	if !slices.Equal(got, want) {
		c.t.Fatalf("the folders have the reasons %q, want %q", got, want)
	}
	return folders
}

// wantCommandIn checks that the log of a group in dir has a command.
func wantCommandIn(t *testing.T, dir string, group flotilla.GroupID) {
	t.Helper()
	log, err := logstore.OpenReader(filepath.Join(dir, "log"), func(logstore.Corrupted) {})
	check(t, err)
	defer log.Close()
	state, _ := log.State(group)
	entries, err := log.Entries(group, nil, state.First, state.Last+1, 1<<20)
	if !slices.ContainsFunc(entries, func(e wire.Entry) bool { return e.Kind == wire.EntryData }) {
		t.Errorf("%s has no command of group %d: %v", dir, group, err)
	}
}

func joining(c *testCluster) func(*flotilla.Config) {
	return func(cfg *flotilla.Config) { cfg.InitialCluster, cfg.Join = nil, []string{c.Addrs[1], c.Addrs[2]} }
}

func TestNodeThatStartsEmptyKeepsItsData(t *testing.T) {
	supersede := func(c *testCluster, view *catalog.View) { check(c.t, bootstrap.MarkSuperseded(c.DirOf(3), view)) }
	damageCatalog := func(c *testCluster) {
		check(c.t, os.WriteFile(filepath.Join(c.DirOf(3), "catalog.db"), bytes.Repeat([]byte("x"), 1<<15), 0o600))
	}
	cases := []struct {
		name   string
		why    aside.Reason
		mishap func(*testCluster, *catalog.View)
	}{
		{"superseded", aside.Superseded, supersede},
		{"the log is on another volume", aside.Superseded, func(c *testCluster, view *catalog.View) {
			log, volume := filepath.Join(c.DirOf(3), "log"), c.DirOf(3)+"-log"
			check(c.t, errors.Join(os.Rename(log, volume), os.Symlink(volume, log)))
			supersede(c, view)
		}},
		{"a crash has left it half moved", aside.Unknown, func(c *testCluster, view *catalog.View) {
			folder := filepath.Join(c.DirOf(3), aside.Dir, "1.moving")
			check(c.t, os.MkdirAll(folder, 0o700))
			check(c.t, os.Rename(filepath.Join(c.DirOf(3), "log"), filepath.Join(folder, "log")))
			supersede(c, view)
		}},
		{"the catalog is lost", aside.NoCatalog, func(c *testCluster, _ *catalog.View) {
			check(c.t, os.Remove(filepath.Join(c.DirOf(3), "catalog.db")))
			c.change = joining(c)
		}},
		{"told to, with members to join", aside.Requested, func(c *testCluster, _ *catalog.View) {
			damageCatalog(c)
			c.change = func(cfg *flotilla.Config) {
				joining(c)(cfg)
				cfg.StartEmpty = "monday"
			}
		}},
		{"told to, with members to join beside the first list", aside.Requested, func(c *testCluster, _ *catalog.View) {
			c.change = func(cfg *flotilla.Config) { cfg.StartEmpty, cfg.Join = "monday", []string{c.Addrs[1]} }
		}},
		{"told to, with the first list", aside.Requested, func(c *testCluster, _ *catalog.View) {
			c.change = func(cfg *flotilla.Config) { cfg.StartEmpty = "monday" }
		}},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			simulated(t, 3, func(t *testing.T, c *testCluster) {
				c.openAll()
				add(t, c.hosts[3], 1, 5)
				sum(t, c.hosts[3], 1)
				view := c.hosts[3].View()
				c.close(3)
				tc.mishap(c, view)

				for range 2 { // the second start has the same settings, and must set nothing aside
					time.Sleep(2 * time.Second)
					c.open(3)
					c.awaitReady(3)
					if got := sum(t, c.hosts[3], 1); got != 5 {
						t.Errorf("the sum is %d", got)
					}
					c.close(3)
				}
				wantCommandIn(t, c.wantFolders(tc.why)[0].Path, 1)
			})
		})
	}
}

func TestDirectoryWithoutDataGetsNoFolder(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		add(t, c.hosts[3], 1, 5)
		startEmpty := func(cfg *flotilla.Config) { cfg.StartEmpty = "monday" }
		for _, c.change = range []func(*flotilla.Config){nil, joining(c), startEmpty} {
			for _, wipes := range []bool{true, false} {
				c.close(3)
				if wipes {
					check(t, os.RemoveAll(c.DirOf(3)))
				}
				time.Sleep(2 * time.Second)
				c.open(3)
				c.awaitReady(3)
				sum(t, c.hosts[3], 1)
			}
			if _, err := os.Stat(filepath.Join(c.DirOf(3), aside.Dir)); !errors.Is(err, os.ErrNotExist) {
				t.Fatalf("a wiped disk has %s: %v", aside.Dir, err)
			}
		}
	})
}

func TestStartEmptyMovesNothingThatItCannotReplace(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		second := flotilla.Config{
			Dir: c.DirOf(3), NodeID: 3, Join: []string{c.Addrs[1]}, StartEmpty: "monday",
			NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return &counter{} },
		}
		if _, err := flotilla.Open(t.Context(), second); !errors.Is(err, catalog.ErrInUse) {
			t.Errorf("beside a running node: %v", err)
		}

		c.close(3)
		second.Join = nil
		if _, err := flotilla.Open(t.Context(), second); !errors.As(err, new(*flotilla.ConfigError)) {
			t.Errorf("without a way to join: %v", err)
		}

		second.NodeID, second.Join = 2, []string{c.Addrs[1]}
		if _, err := flotilla.Open(t.Context(), second); !errors.As(err, new(*flotilla.UnsafeError)) {
			t.Errorf("on the volume of another node: %v", err)
		}
		c.wantFolders()
	})
}

// The catalog of a swapped volume may not tell whose it is. The node could not start with that
// volume's certificate anyway, and finds that out before it moves anything.
func TestStartEmptySparesAVolumeWithAPeersCertificate(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		add(t, c.hosts[3], 1, 5)
		c.closeAll()
		bundle, err := c.CA.IssueNode("test", 3, nil, pki.NodeValidity)
		check(t, err)
		check(t, bundle.WriteDir(filepath.Join(c.DirOf(3), "tls")))
		check(t, os.WriteFile(filepath.Join(c.DirOf(3), "catalog.db"), bytes.Repeat([]byte("x"), 1<<15), 0o600))

		cfg := c.config(2)
		cfg.Dir, cfg.TLS, cfg.StartEmpty = c.DirOf(3), nil, "monday"
		_, err = flotilla.Open(t.Context(), cfg)
		if err == nil || !strings.Contains(err.Error(), pki.NodeName("test", 3).String()) {
			t.Errorf("node 2 opens the volume of node 3 with %v", err)
		}
		c.wantFolders()
	})
}

// The steps are those of "Move a folder back" in docs/reference/set-aside.md.
func TestAFolderOfAWaitingNodeCanBeMovedBack(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.close(2)
		sum(t, c.hosts[3], 1)
		add(t, c.hosts[3], 1, 5)
		c.close(3)

		var log bytes.Buffer
		cfg := c.config(3)
		cfg.StartEmpty, cfg.Join = "monday", []string{c.Addrs[1]}
		cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		if _, err := flotilla.Open(ctx, cfg); err == nil || !strings.Contains(log.String(), "remove --start-empty") {
			t.Fatalf("the node should wait, and warn of the flag: %v\n%s", err, &log)
		}

		dir, unused := c.DirOf(3), t.TempDir()
		for part := range strings.FieldsSeq("log keyspaces snap recv diverged machines restores checks gone " +
			"given-up split starts superseded catalog.db") {
			if err := os.Rename(filepath.Join(dir, part), filepath.Join(unused, part)); !errors.Is(err, os.ErrNotExist) {
				check(t, err)
			}
		}
		folder := c.wantFolders(aside.Requested)[0].Path
		parts, err := os.ReadDir(folder)
		check(t, err)
		for _, part := range parts {
			check(t, os.Rename(filepath.Join(folder, part.Name()), filepath.Join(dir, part.Name())))
		}
		check(t, errors.Join(os.Remove(filepath.Join(dir, "reason")), os.Remove(folder)))

		c.open(3)
		c.awaitReady(3)
		if got := sum(t, c.hosts[3], 1); got != 5 {
			t.Errorf("the sum is %d", got)
		}
	})
}

func TestMachineOnDiskIsCopiedAcrossARejoin(t *testing.T) {
	for _, reports := range []bool{false, true} {
		for _, why := range []aside.Reason{aside.Superseded, aside.Requested} {
			t.Run(fmt.Sprintf("%s, reports %v", why, reports), func(t *testing.T) {
				simulated(t, 3, func(t *testing.T, c *testCluster) {
					own := &persistentCounter{}
					var m flotilla.StateMachine = own
					if reports {
						m = reportingCounter{own}
					}
					c.change = withMachine(3, 1, m)
					c.openAll()
					add(t, c.hosts[3], 1, 5)
					sum(t, c.hosts[3], 1)
					view := c.hosts[3].View()
					c.close(3)

					own.sum, own.applied = 999, 500 // writes that only this machine has
					if why == aside.Superseded {
						check(t, bootstrap.MarkSuperseded(c.DirOf(3), view))
					} else {
						c.change = func(cfg *flotilla.Config) {
							withMachine(3, 1, m)(cfg)
							cfg.StartEmpty = "monday"
						}
					}
					time.Sleep(2 * time.Second)
					// The folder is discarded before the node has joined.
					if why == aside.Superseded {
						ctx, cancel := context.WithTimeout(t.Context(), time.Second)
						defer cancel()
						c.close(1)
						c.close(2)
						if _, err := flotilla.Open(ctx, c.config(3)); err == nil {
							t.Fatal("the node has joined without its peers")
						}
						check(t, aside.Discard(c.DirOf(3), 1))
						c.open(1)
						c.open(2)
					}
					c.open(3)
					c.awaitReady(3)
					sum(t, c.hosts[3], 1)
					c.close(3)

					copies, _ := filepath.Glob(filepath.Join(c.DirOf(3), "machines", "found-*"))
					copied := slices.ContainsFunc(copies, func(path string) bool {
						data, err := os.ReadFile(path)
						var kept persistentCounter
						return err == nil && kept.Restore(1, bytes.NewReader(data)) == nil && kept.sum == 999
					})
					if !copied || own.sum != 5 {
						t.Errorf("the sum is %d, want 5; the earlier state was copied: %v", own.sum, copied)
					}
				})
			})
		}
	}
}

// Under version 0.7, a group with a single voter took writes at a node that had lost its disk and
// did not know that yet.
func TestWritesOfAnUndecidedNodeAreSetAside(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.closeAll()
		check(t, os.RemoveAll(c.DirOf(3)))
		c.open(3)
		c.close(3)
		c.plantUndecidedWrite(3)

		c.open(1)
		c.open(2)
		h := c.open(3)
		eventually(t, "the node stops", func() bool { return errors.Is(h.Err(), flotilla.ErrSuperseded) })
		c.close(3)
		c.open(3)
		c.awaitReady(3)
		wantCommandIn(t, c.wantFolders(aside.Superseded)[0].Path, 1)
	})
}

// plantUndecidedWrite puts a command into the log of group 1 at a stopped node. Up to version 0.7,
// a group's only voter took such a write while its node was undecided.
func (c *testCluster) plantUndecidedWrite(id flotilla.NodeID) {
	log, err := logstore.Open(logstore.Options{Dir: filepath.Join(c.DirOf(id), "log")})
	check(c.t, err)
	check(c.t, errors.Join(log.Commit([]wire.LogUpdate{{
		Group:        1,
		SetHardState: true,
		HardState:    wire.HardState{Term: 1, Vote: id},
		Entries:      []wire.Entry{{Term: 1, Index: 1, Kind: wire.EntryData, Data: []byte("acknowledged")}},
	}}), log.Close()))
}
