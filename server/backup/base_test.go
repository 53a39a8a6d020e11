//go:build integration

package backup_test

import (
	"fmt"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/kv"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/ship"
)

func TestAGroupOfKVIsSavedInProportionToItsSize(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		write := func(key string, size int) wire.Index {
			command := kv.AppendCommand(nil, &kv.Command{Op: kv.OpPut, Key: []byte(key), Value: make([]byte, size)})
			_, err := c.nodes[1].Host.Group(1).Propose(t.Context(), command)
			check(t, err)
			r, _ := c.nodes[1].Host.Replica(1)
			return r.Applied
		}
		expectSaved := func(index wire.Index, after time.Duration, want bool) {
			t.Helper()
			c.wait(after)
			newest, err := newestSnapshots(t.Context(), c.reader())
			if err != nil || (newest[1].To >= index) != want {
				t.Errorf("%v later, the backup reaches %d of %d: %v", after, newest[1].To, index, err)
			}
		}
		c.configure(catalog.Backup{})
		expectSaved(write("small", 1), local.MinEvery+2*contents.ShipInterval, true)

		// The group grows to a size that allows a snapshot every 100 seconds.
		var last wire.Index
		for i := range 100 {
			last = write(fmt.Sprint(i), ship.SnapshotRate)
		}
		expectSaved(last, local.MinEvery+2*contents.ShipInterval, true)
		last = write("small", 2)
		expectSaved(last, time.Minute, false)
		expectSaved(last, time.Minute, true)

		c.configure(catalog.Backup{EverySeconds: 20})
		expectSaved(write("small", 3), 20*time.Second+2*contents.ShipInterval, true)
	})
}
