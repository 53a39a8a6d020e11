//go:build integration

package disaster_test

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup"
	"flotilla/server/etcd/etcdtest"
	"flotilla/snapshotstream/archive"
)

// expectOnlyKeys checks all keys of a keyspace at node 1.
func (s *site) expectOnlyKeys(keyspace string, want ...string) {
	s.t.Helper()
	kv := pb.NewKVClient(s.Dial(1, keyspace))
	var keys []string
	s.until("the keys of "+keyspace, func(ctx context.Context) error {
		r, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
		for _, item := range r.GetKvs() {
			keys = append(keys, string(item.Key))
		}
		return err
	})
	if !slices.Equal(keys, want) {
		s.t.Errorf("%s has the keys %q, want %q", keyspace, keys, want)
	}
}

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

// restoredAt is `cluster restore --at TIME` from a backup, for a new cluster of one node.
func (s *site) restoredAt(reader *backup.Reader, at time.Time) *site {
	s.t.Helper()
	path := filepath.Join(s.t.TempDir(), "archive")
	_, err := reader.AssembleAt(s.ctx, at, path, archive.Fresh, "test", nil)
	testenv.Must(s.t, err)

	restore := func(cfg *flotilla.Config) {
		_, err := flotilla.Restore(s.ctx, flotilla.RestoreConfig{
			Archive: path,
			Dir:     cfg.Dir,
			NodeID:  1,
			Nodes:   cfg.InitialCluster,
			TLS:     cfg.TLS,
		})
		testenv.Must(s.t, err)
		cfg.InitialCluster = nil
	}
	return &site{Cluster: s.Beside(etcdtest.Options{Host: restore}), t: s.t, ctx: s.ctx}
}

func TestRestoreToBeforeAWrongVolumeHasTheOwnKeys(t *testing.T) {
	onSite(t, 1, 0, func(t *testing.T, s *site) {
		place := t.TempDir()
		testenv.Must(t, s.Client().ConfigureBackup(s.ctx, catalog.Backup{To: place}))
		waitForShipping()
		s.put(1, "default", "own")
		waitForShipping()

		// This is the known gap: the node loads the other cluster's data.
		foreign := s.foreignSnapshots()
		s.swapDirectories(nodeIDs{1}, func(dir string) error {
			own := filepath.Join(dir, "snap")
			return errors.Join(os.RemoveAll(own), os.Rename(foreign, own))
		})
		s.put(1, "default", "later")
		s.expectOnlyKeys("default", "foreign", "later")
		waitForShipping()
		s.Kill(1)

		// The backup has a gap from the last write to the wrong start, and restores no time in it.
		reader, err := backup.Open(s.ctx, from(place).Source)
		testenv.Must(t, err)
		defer reader.Close()
		spans, err := reader.List(s.ctx, "default")
		if err != nil || len(spans) != 2 || !spans[0].Gap {
			t.Fatalf("the backup has %+v: %v", spans, err)
		}
		s.restoredAt(reader, spans[0].To).expectOnlyKeys("default", "own")
	})
}

// A keyspace without writes has only bases in the backup. A restore that cannot give its state must
// not take it for one that still waits for its first base, which would be no fault.
func TestRestoreIntoAGapBetweenTwoBasesIsPartial(t *testing.T) {
	onSite(t, 1, 0, func(t *testing.T, s *site) {
		place := t.TempDir()
		s.put(1, "default", "own")
		testenv.Must(t, s.Client().ConfigureBackup(s.ctx, catalog.Backup{To: place}))
		waitForShipping()
		inGap := time.Now()

		foreign := s.foreignSnapshots()
		s.swapDirectories(nodeIDs{1}, func(dir string) error {
			own := filepath.Join(dir, "snap")
			return errors.Join(os.RemoveAll(own), os.Rename(foreign, own))
		})
		waitForShipping()
		s.Kill(1)

		reader, err := backup.Open(s.ctx, from(place).Source)
		testenv.Must(t, err)
		defer reader.Close()
		path := filepath.Join(t.TempDir(), "archive")
		made, err := reader.AssembleAt(s.ctx, inGap, path, archive.Fresh, "test", nil)
		if !errors.Is(err, backup.ErrPartial) {
			t.Fatalf("a restore that lacks %q ends with %v, and should be partial", made.Lacking, err)
		}
	})
}
