package reclaim

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

var must = testenv.Must

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	m.Run()
}

// The entries of a deleted group go within minutes, although the disk has space and no further
// write comes.
func TestQuietLogIsShrunk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const dead = 1 << 20
		dir := t.TempDir()
		log, err := logstore.Open(logstore.Options{Dir: dir, RotateBytes: 8 * dead})
		must(t, err)
		defer log.Close()

		snapshots, err := snapshotstream.Open(snapshotstream.Config{Dir: t.TempDir()})
		must(t, err)
		for _, u := range []wire.LogUpdate{
			{Create: true, SetMembership: true, Membership: wire.Membership{Voters: []wire.NodeID{1}}},
			{SetHardState: true, HardState: wire.HardState{Term: 1}, Entries: []wire.Entry{{Term: 1, Index: 1, Kind: wire.EntryData, Data: make([]byte, dead)}}},
			{Drop: true},
		} {
			u.Group = 1
			must(t, log.Commit([]wire.LogUpdate{u}))
		}

		r := &Reclaimer{
			Dir: dir, Log: log, Snapshots: snapshots, SizesIfLowOnSpace: func() map[wire.GroupID]int64 { return nil },
			Reverted: func() error { return nil }, Deleted: func(wire.GroupID) bool { return true },
		}
		r.tidy(t.Context(), busyBytes)
		if log.Stats().FileBytes < dead {
			t.Error("a busy log is shrunk")
		}

		ctx, cancel := context.WithTimeout(t.Context(), tidyInterval+time.Second)
		defer cancel()
		r.Run(ctx)
		if log.Stats().FileBytes > dead/4 {
			t.Errorf("a log without entries has %d bytes", log.Stats().FileBytes)
		}
	})
}
