package clusterrestore_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"flotilla"
	"flotilla/internal/operator/clusterrestore"
	"flotilla/salvage"
)

// The only directory that is saved has group 0, but nothing of a keyspace and of kv.
func TestWhatAFileLacksDoesNotComeBackEmpty(t *testing.T) {
	simulate(t, func(t *testing.T, c *lostCluster) {
		revision := c.put(1, "default", "v")
		c.ship()
		c.lose()
		for _, folder := range []string{"log", "snap", flotilla.KeyspaceDir} {
			must(t, os.RemoveAll(filepath.Join(c.dirs[1], folder)))
		}

		file := filepath.Join(t.TempDir(), "lost.snap")
		machines := &clusterrestore.Machines{Parent: t.TempDir()}
		defer machines.Discard()
		_, err := salvage.Save(t.Context(), salvage.Config{
			Dirs: []string{c.dirs[1]}, Archive: file, NewMachine: machines.Next,
			AcceptLoss: true, AcceptEmpty: true,
		})
		must(t, err)

		r, err := c.try(t.Context(), clusterrestore.Request{From: []string{file}, WithoutBackup: true})
		isLostKV := func(g clusterrestore.Group) bool { return g.ID == 1 && g.Lost }
		if !errors.Is(err, clusterrestore.ErrLoss) || !slices.ContainsFunc(r.Groups, isLostKV) {
			t.Errorf("from the file alone: %v, with %+v", err, r.Groups)
		}
		if g := groupOf(r, "default"); g.From != "" {
			t.Errorf("the keyspace would be restored: %+v", g)
		}

		// The file does not hide what the backup has.
		restored, r := c.restore(clusterrestore.Request{From: []string{file}})
		expect(t, restored, "default", "v", revision)
		if r.HasLoss() {
			t.Errorf("with the backup: %+v", r.Groups)
		}
	})
}
