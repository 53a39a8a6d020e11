//go:build integration

package disaster_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/operator/clusterrestore"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/salvage"
)

// foldersOf returns the folders that are set aside in dir, and fails unless there are want of them.
func foldersOf(t *testing.T, dir string, want int) []aside.Folder {
	t.Helper()
	folders, err := aside.List(dir)
	if err != nil || len(folders) != want {
		t.Fatalf("%s has the folders %v, want %d: %v", dir, folders, want, err)
	}
	return folders
}

// expectKeyIn checks that the state which salvage reads from a folder has a key of a keyspace.
func expectKeyIn(t *testing.T, folder aside.Folder, keyspace, key string) {
	t.Helper()
	machines := &clusterrestore.Machines{Parent: t.TempDir()}
	defer machines.Discard()
	c, err := salvage.Open(t.Context(), salvage.Config{
		Dirs: []string{folder.Path}, NewMachine: machines.Next, Kept: clusterrestore.KeyspaceFiles,
	})
	testenv.Must(t, err)
	defer c.Close()
	id, found := c.Catalog.Keyspace(keyspace)
	if !found || c.Groups[id].Open == nil {
		t.Fatalf("%s has no state of %s: %q", folder.Path, keyspace, c.Notes)
	}
	state, err := c.Groups[id].Open(t.Context())
	testenv.Must(t, err)
	var content strings.Builder
	testenv.Must(t, state.Write(&content))
	if !strings.Contains(content.String(), key) {
		t.Errorf("%s lacks the key %s of %s", folder.Path, key, keyspace)
	}
}

// loseAllButALaggard leaves node 3 with the only usable replicas of the keyspaces. Node 1 also has
// the key "acknowledged" in each, but has reported its replicas as damaged. Node 2 is lost.
func (s *site) loseAllButALaggard(keyspaces ...string) disaster.Request {
	for _, name := range keyspaces {
		s.Create(name)
		s.put(1, name, "early")
		s.expectKey(3, name, "early")
	}
	s.Kill(3)
	for _, name := range keyspaces {
		s.put(1, name, "acknowledged")
		s.expectKey(1, name, "acknowledged")
	}
	q := s.lose(2)
	for _, name := range keyspaces {
		s.Node(1).Host.ReportDamage(s.groupOf(name), errors.New("a record has rotted"))
	}
	s.Restart(3)
	s.awaitReplicasOfNode1(keyspaces, func(g *catalog.Group) bool { return slices.Contains(g.Lost, 1) })
	time.Sleep(10 * time.Second)
	return q
}

func (s *site) awaitReplicasOfNode1(keyspaces []string, done func(*catalog.Group) bool) {
	s.t.Helper()
	s.until("the replicas of node 1", func(context.Context) error {
		for _, name := range keyspaces {
			if g, _ := s.Node(3).Host.View().FindGroup(s.groupOf(name)); !done(&g) {
				return fmt.Errorf("%+v", g)
			}
		}
		return nil
	})
}

func TestARecoveryKeepsTheReplicaThatIsAhead(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		keyspaces := []string{"shop", "blog", "mail"}
		q := s.loseAllButALaggard(keyspaces...)
		q.DryRun = true
		plan := s.recover(q)
		for _, g := range plan.Groups {
			if later := slices.Equal(g.LaterAt, []flotilla.NodeID{1}); later != slices.Contains(keyspaces, g.Keyspace) {
				t.Errorf("the plan: %+v", g)
			}
		}
		if notes := strings.Join(plan.Notes, "\n"); !strings.Contains(notes, "node 1 has later writes") {
			t.Errorf("the notes: %s", notes)
		}
		foldersOf(t, s.Node(1).Dir, 0)

		q.DryRun = false
		s.recover(q)
		s.recover(q)
		s.awaitReplicasOfNode1(keyspaces, func(g *catalog.Group) bool { return g.Hosted(1) })
		time.Sleep(10 * time.Second) // node 1 removes its damaged files
		foldersOf(t, s.Node(3).Dir, 0)
		folder := foldersOf(t, s.Node(1).Dir, 1)[0]
		for _, name := range keyspaces {
			expectKeyIn(t, folder, name, "acknowledged")
		}
	})
}

func TestARecoveryLeavesAGroupAloneThatItCannotSetAside(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		q := s.loseAllButALaggard("shop")
		obstacle := filepath.Join(s.Node(1).Dir, aside.Dir)
		testenv.Must(t, os.WriteFile(obstacle, nil, 0o600))
		_, err := disaster.Recover(s.ctx, s.Client(), q)
		if err == nil || !strings.Contains(err.Error(), "node 1 has not set aside") {
			t.Fatalf("without a place for the folder: %v", err)
		}
		time.Sleep(time.Minute)

		testenv.Must(t, os.Remove(obstacle))
		s.recover(q)
		expectKeyIn(t, foldersOf(t, s.Node(1).Dir, 1)[0], "shop", "acknowledged")
	})
}

func TestARecoveryFromTheBackupKeepsTheSurvivors(t *testing.T) {
	simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
		c.put(2, "default", "late")
		c.put(2, "shop", "late")
		c.loseOthers()
		_, err := c.recover(t.Context(), disaster.BackupOptions{}, false)
		testenv.Must(t, err)
		c.wait(10)
		c.expectKeyspaces("default", "shop")
		folder := foldersOf(t, c.Node(1).Dir, 1)[0]
		expectKeyIn(t, folder, "default", "early")
		expectKeyIn(t, folder, "shop", "early")
	})
}
