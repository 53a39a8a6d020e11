package backup_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/state"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
)

// releasedState is what a keyspace has answered at Time, or at its end if that is zero. Keys maps
// each key to "VALUE@MOD_REVISION".
type releasedState struct {
	Name     string
	Time     time.Time
	Revision int64
	Keys     map[string]string
}

// Each folder has a backup that the released program has written, and the states that its clients
// have read. The backups have sorted objects, packs, a deleted keyspace, and a restore in place. In
// "0.6-confused" the name was created while that restore ran, and was deleted later, so that 0.6
// itself restores the wrong keyspace. TestBackupOfAFailoverByVersion04 has a backup of 0.4.
func TestBackupsOfReleasesRestoreExactly(t *testing.T) {
	for _, release := range []string{"0.3", "0.5", "0.6", "0.6-confused"} {
		t.Run(release, func(t *testing.T) {
			dir := filepath.Join("testdata", "released", release)
			states, err := os.ReadFile(filepath.Join(dir, "states.jsonl"))
			check(t, err)
			c := &cluster{t: t, source: backup.Source{Location: bucket.Location{URL: t.TempDir()}, TempDir: t.TempDir()}}
			check(t, os.CopyFS(c.source.URL, os.DirFS(filepath.Join(dir, "bucket"))))

			for line := range bytes.Lines(states) {
				var want releasedState
				check(t, json.Unmarshal(line, &want))
				s, err := c.reader().Restore(t.Context(), want.Name, contents.Moment{Time: want.Time})
				check(t, err)
				if got := keysOf(t, s); s.Revision != want.Revision || !maps.Equal(got, want.Keys) {
					t.Errorf("the restore has revision %d with %v, want %+v", s.Revision, got, want)
				}
				check(t, s.Close())
			}
			_, err = readCluster(t.Context(), c.reader(), time.Time{})
			if _, faults := c.verify(); err != nil || faults != nil {
				t.Errorf("cluster restore: %v; verify: %v", err, faults)
			}
		})
	}
}

// keysOf returns the keys of s as in releasedState, without those that only give it its size.
func keysOf(t *testing.T, s *backup.State) map[string]string {
	var stream bytes.Buffer
	_, err := s.WriteTo(&stream)
	check(t, err)
	r, err := state.NewReader(&stream)
	check(t, err)

	keys := map[string]string{}
	check(t, r.Each(func(state.Lease) error { return nil }, func(record state.Record) error {
		var kv mvccpb.KeyValue
		err := proto.Unmarshal(record.KV, &kv)
		keys[string(kv.Key)] = fmt.Sprintf("%s@%d", kv.Value, kv.ModRevision)
		if record.Deleted || strings.HasPrefix(string(kv.Key), "bulk/") {
			delete(keys, string(kv.Key))
		}
		return err
	}))
	return keys
}
