package undo_test

import (
	"maps"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/operator/undo"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup"
)

// shipped is more simulated time than the backup takes to upload a change.
const shipped = 11 * time.Second

func TestKeysGetTheirValuesBackFromTheBackup(t *testing.T) {
	withKeyspace(t, func(t *testing.T, k keyspace) {
		ctx, location := t.Context(), t.TempDir()
		testenv.Must(t, k.cluster.Client().ConfigureBackup(ctx, catalog.Backup{To: location}))
		time.Sleep(shipped)
		for _, key := range []string{"k/changed", "k/deleted", "outside"} {
			k.put(key, "old", 0)
		}
		time.Sleep(time.Second)
		moment := time.Now()
		time.Sleep(time.Second)
		k.put("k/changed", "new", 0)
		k.delete("k/deleted")
		k.put("outside", "new", 0)
		time.Sleep(shipped)

		reader, err := backup.Open(ctx, backup.Source{URL: location})
		testenv.Must(t, err)
		defer reader.Close()
		state, err := reader.Restore(ctx, "default", backup.Moment{Time: moment})
		testenv.Must(t, err)
		defer state.Close()
		_, err = k.apply(k.plan(undo.Request{Keys: undo.Prefixes("k/"), Saved: state.Pairs}))
		testenv.Must(t, err)

		want := map[string]string{"k/changed": "old", "k/deleted": "old", "outside": "new"}
		if got := valuesOf(k.pairs("")); !maps.Equal(got, want) {
			t.Errorf("after the undo the keyspace has %v, want %v", got, want)
		}
	})
}
