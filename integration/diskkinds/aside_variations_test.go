//go:build integration

package diskkinds_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"flotilla"
	"flotilla/salvage"
)

func TestStartEmptySetsTheDirectoryAside(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.start(3)
		joined := c.Join()
		check(t, c.Node(1).Admin().PlaceGroup(c.ctx(), 1, []flotilla.NodeID{1, 2, joined}, nil, 0))
		c.eventually("node 3 has no replica", func() bool { return !c.hasLeftovers(3, 1) })
		c.write(1, manyCommands)

		c.change = func(_ flotilla.NodeID, cfg *flotilla.Config) { cfg.StartEmpty = "now" }
		c.Restart(joined)
		c.WaitReady(joined)
		c.Stop(3)
		c.awaitState(1)
		folder, _ := c.onlyFolder(joined, "requested", 1)
		c.wantSalvaged(1, salvage.Uncertain, filepath.Join(c.Dir(joined), folder.Path))
	})
}

func TestDirectoryThatNoLogAccountsForIsSetAside(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.start(1)
		c.write(1, 3)
		c.Stop(1)
		// Group 2 is the next one to be created, and group 3 was about to get a log.
		check(t, os.CopyFS(c.dirOf(1, 2), os.DirFS(c.dirOf(1, 1))))
		check(t, os.MkdirAll(filepath.Join(c.dirOf(1, 3), "data"), 0o700))
		check(t, os.WriteFile(c.dirOf(1, 3)+".unused", nil, 0o600))
		c.Restart(1)
		if c.hasLeftovers(1, 2) || c.hasLeftovers(1, 3) {
			t.Error("a directory without a replica has stayed")
		}
		folder, state := c.onlyFolder(1, "stray", 2)
		if len(folder.Groups) != 1 || folder.Groups[0].ID != 2 || len(state) < 3*commandBytes {
			t.Errorf("the folder %+v has a file of %d bytes", folder, len(state))
		}
	})
}

func TestReplicaWaitsUntilAnOlderCatalogKnowsItsKind(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.change = func(_ flotilla.NodeID, cfg *flotilla.Config) {
			open := func(id flotilla.GroupID, dir string) (flotilla.DiskMachine, error) {
				if id != 1 {
					t.Errorf("group %d gets a machine of the default kind", id)
				}
				return c.Open(id, dir)
			}
			cfg.DiskKinds[""] = flotilla.DiskKind{Open: open}
		}
		c.start(1)
		time.Sleep(time.Second)
		path := filepath.Join(c.Dir(1), "catalog.db")
		older, err := os.ReadFile(path)
		check(t, err)
		group := c.createGroup()
		c.write(group, 3)
		c.Stop(1)
		check(t, os.WriteFile(path, older, 0o600))
		c.Restart(1)
		c.awaitState(group)
	})
}

func TestStateAheadOfItsLogIsKept(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.start(3)
		c.write(1, 3)
		c.Stop(3)
		later := []byte("1000\nwrites that the log has lost")
		check(t, os.WriteFile(filepath.Join(c.dirOf(3, 1), stateFile), later, 0o600))
		c.Restart(3)
		c.awaitState(1)
		if _, state := c.onlyFolder(3, "stray", 1); !bytes.Equal(state, later) {
			t.Errorf("the folder has the file %.40q", state)
		}
	})
}

func TestNodeRefusesDirectoriesThatAreNotItsOwn(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.start(2)
		c.write(1, 3)
		c.Stop(1)
		c.Stop(2)
		ca := filepath.Join(filepath.Dir(c.Dir(1)), "ca")

		// The volume of node 2 is mounted at node 1.
		check(t, os.RemoveAll(filepath.Join(c.Dir(1), "machines")))
		check(t, os.CopyFS(filepath.Join(c.Dir(1), "machines"), os.DirFS(filepath.Join(c.Dir(2), "machines"))))
		// A new cluster is founded beside the states of an earlier one.
		founded := t.TempDir()
		check(t, os.CopyFS(filepath.Join(founded, "machines", "dirs", "1"), os.DirFS(c.dirOf(2, 1))))

		for _, cfg := range []flotilla.Config{
			{Dir: c.Dir(1), CADir: ca},
			{Dir: founded, CADir: filepath.Join(t.TempDir(), "ca"), NodeID: 1, Bootstrap: true},
		} {
			cfg.Conn, cfg.DiskKinds = listen(t), c.kinds()
			node, err := flotilla.Open(c.ctx(), cfg)
			if err == nil {
				check(t, node.Kill())
			}
			if _, isUnsafe := errors.AsType[*flotilla.UnsafeError](err); !isUnsafe {
				t.Errorf("Open in %s: %v", cfg.Dir, err)
			}
		}
	})
}
