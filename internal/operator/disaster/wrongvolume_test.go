//go:build integration

package disaster_test

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/replica/owner"
	"flotilla/internal/testutil/sparse"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup"
	"flotilla/server/etcd/etcdtest"
)

// foreignSnapshots returns the folder snap of another cluster, whose default keyspace has only the
// key "foreign", and a long log.
func (s *site) foreignSnapshots() string {
	s.t.Helper()
	other := &site{Cluster: s.OtherSite(etcdtest.Options{}), t: s.t, ctx: s.ctx}
	id := other.Create("default")
	for range 10 {
		other.put(1, "default", "foreign")
	}
	node := other.Node(1)
	_, err := node.Host.Group(id).Export(s.ctx, io.Discard) // it leaves a snapshot
	testenv.Must(s.t, err)
	other.Kill(1)
	return filepath.Join(node.Dir, "snap")
}

// A keyspace without writes has only bases in the backup. A restore that cannot give its state must
// not take it for one that still waits for its first base, which would be no fault.
func TestRestoreIntoAGapBetweenTwoBasesIsPartial(t *testing.T) {
	onSite(t, 1, 0, func(t *testing.T, s *site) {
		location := t.TempDir()
		s.put(1, "default", "own")
		testenv.Must(t, s.Client().ConfigureBackup(s.ctx, catalog.Backup{To: location}))
		waitForShipping()
		inGap := time.Now()

		foreign := s.foreignSnapshots()
		s.swapDirectories(nodeIDs{1}, func(dir string) error {
			// The node cannot tell snapshots that were copied into its own folder from its own.
			own := filepath.Join(dir, "snap")
			return errors.Join(owner.Unmark(foreign), os.CopyFS(own, sparse.DirFS(foreign)))
		})
		waitForShipping()
		time.Sleep(25 * time.Second) // After a crash, the old heartbeat must lapse.
		s.Kill(1)

		reader, err := backup.Open(s.ctx, from(location).Source)
		testenv.Must(t, err)
		defer reader.Close()
		all, err := reader.Saved(s.ctx, inGap)
		testenv.Must(t, err)
		if id, _ := all.Catalog.Keyspace("default"); all.Groups[id].Fault == "" {
			t.Fatalf("the restore has only the notes %q, and should report a loss", all.Notes)
		}
	})
}
