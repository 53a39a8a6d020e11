//go:build integration

package library_test

import (
	"bytes"
	"context"
	"os"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
)

// corruptValue changes a value in a file, so that only a read of that place finds the damage.
func corruptValue(t *testing.T, file string) {
	t.Helper()
	b, err := os.ReadFile(file)
	check(t, err)
	check(t, os.WriteFile(file, bytes.ReplaceAll(b, []byte("value 7 "), []byte("value 8 ")), 0o600))
}

// Every replica has a copy already, and each of those is corrupt. The one that stays must not rely
// on its own.
func TestLastVoterReadsTheCopyThatItHas(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.awaitAllKeys(1, 2, 3)
		for id, h := range k.hosts {
			_, err := h.Group(k.id).Snapshot(t.Context())
			check(t, err)
			corruptValue(t, k.snapshotFiles(id)[0])
		}
		check(t, inside.Admin(k.hosts[1]).SetKeyspace(t.Context(), "a", "replication", "1"))
		eventually(t, "one file of the keyspace is left", k.hasOneReplica)
		g, _ := k.hosts[1].View().FindGroup(k.id)
		last := g.Members.Voters[0]
		k.restartWithoutFile(last)
		k.awaitAllKeys(last)
	})
}

// The steward waits for some seconds only, and a large copy takes minutes to write and to read.
func TestCheckOfACopyOutlastsItsCaller(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.awaitAllKeys(1, 2, 3)
		_, err := k.hosts[1].Group(k.id).Snapshot(t.Context())
		check(t, err)
		k.stops[1]()
		k.change = func(cfg *flotilla.Config) { cfg.SnapshotThreshold, cfg.SnapshotRate = 4<<10, 64<<10 }
		k.start(1)
		k.awaitAllKeys(1)
		calls := 0
		eventually(t, "a call finds the copy intact", func() bool {
			calls++
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Millisecond)
			defer cancel()
			_, err := k.hosts[1].Call(ctx, 1, "flotilla.copy", wire.AppendUint(nil, uint64(k.id)))
			return err == nil
		})
		if calls == 1 {
			t.Error("the first call has succeeded, though the copy cannot be read in its time")
		}
	})
}
