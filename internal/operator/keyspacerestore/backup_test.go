package keyspacerestore_test

import (
	"bytes"
	"io"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup"
	"flotilla/server/etcd/etcdtest"
)

// shipped is more simulated time than the backup takes to upload a change.
const shipped = 11 * time.Second

func TestKeyspaceGoesBackToAMomentOfTheBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, location := t.Context(), t.TempDir()
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
		testenv.Must(t, c.Client().ConfigureBackup(ctx, catalog.Backup{To: location}))
		time.Sleep(shipped)

		// The client keeps its connection across the restore.
		kv := pb.NewKVClient(c.Dial(2, "default"))
		put := func(key, value string) (revision int64) {
			reply, err := kv.Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(value)})
			testenv.Must(t, err)
			time.Sleep(shipped)
			return reply.Header.Revision
		}
		put("k", "good")
		moment := time.Now().Add(-time.Second)
		put("k", "bad")
		lastRevision := put("later", "bad")

		reader, err := backup.Open(ctx, backup.Source{URL: location})
		testenv.Must(t, err)
		defer reader.Close()
		state, err := reader.Restore(ctx, "default", backup.Moment{Time: moment})
		testenv.Must(t, err)
		defer state.Close()
		var data bytes.Buffer
		_, err = state.WriteTo(&data)
		testenv.Must(t, err)
		_, err = keyspacerestore.Keyspace(ctx, c.Client(), keyspacerestore.Request{
			Name:          "default",
			Options:       client.RestoreOptions{State: true, Replace: true},
			Source:        keyspacerestore.FromBackup(reader, "default", state, true),
			Timeout:       time.Minute,
			Confirm:       func(bool) error { return nil },
			ConfirmAccess: func(backup.Terms) error { return nil },
			Data:          func() io.Reader { return &data },
		})
		testenv.Must(t, err)
		time.Sleep(time.Second) // the client's node applies the change of the catalog

		all, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
		testenv.Must(t, err)
		if len(all.Kvs) != 1 || string(all.Kvs[0].Key) != "k" || string(all.Kvs[0].Value) != "good" {
			t.Errorf("after the restore the keyspace has %v, want only k=good", all.Kvs)
		}
		if all.Header.Revision <= lastRevision {
			t.Errorf("the revision is %d, although clients have seen %d", all.Header.Revision, lastRevision)
		}
	})
}
