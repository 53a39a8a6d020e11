package multiraft

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

// With a full tail each, a thousand slowly written groups would keep 16 GiB of log.
func TestManyGroupsKeepShortTails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ids []wire.GroupID
		for id := range wire.GroupID(1000) {
			ids = append(ids, id+1)
		}
		c := withSnapshots(newCluster(t, 1, ids...), defaultSnapshotBytes)
		c.startAll()
		n := c.leader(1)
		for range 48 {
			mustPropose(t, n.engine, 1, strings.Repeat("x", 64<<10))
			time.Sleep(time.Millisecond)
		}
		waitFor(t, "half of 3 MiB of log to go", func() bool { return n.firstIndex(1) > 24 })
	})
}

func TestDropTail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 1, 1), defaultSnapshotBytes)
		c.startAll()
		n := c.leader(1)
		for range 8 {
			mustPropose(t, n.engine, 1, "x")
		}
		time.Sleep(time.Second)
		s, err := n.engine.MakeSnapshot(timeoutCtx(time.Minute), 1)
		must(t, err)
		n.engine.DropTail(1)
		waitFor(t, "the log to begin after the snapshot", func() bool { return n.firstIndex(1) == s.Index+1 })
	})
}

func TestLargeStateIsWrittenSeldom(t *testing.T) {
	w := &worker{e: &Engine{cfg: Config{}.withDefaults()}}
	g := &group{snaps: snapshots{machine: &recordingMachine{}, bytes: 2 << 30}}
	e, due := wire.Entry{Data: make([]byte, 1<<20)}, 0
	for e.Index = 1; e.Index <= 1024; e.Index++ {
		if w.snapshotDue(g, &e) {
			due++
		}
	}
	if due != 2 {
		t.Errorf("a state of 2 GiB is written %d times in 1 GiB of log", due)
	}
}

// The log of a light tenant follows its small state, although it is far from SnapshotBytes and from
// TailBytes.
func TestSlowLogLevelsOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 1, 1), defaultSnapshotBytes)
		c.startAll()
		n := c.leader(1)
		write := func(bytes int) wire.Index { return mustPropose(t, n.engine, 1, strings.Repeat("x", bytes)).Index }
		age := func() { n.engine.ticks.Add(int64(logAgeElections * n.engine.cfg.electionTicks())) }
		wantSnapshots := func(when string, want int) {
			t.Helper()
			time.Sleep(time.Second)
			if got := len(n.snaps.saved()); got != want {
				t.Fatalf("%s: %d snapshots, want %d", when, got, want)
			}
		}
		write(minSnapshotBytes / 2)
		write(minSnapshotBytes / 2)
		wantSnapshots("with a young log", 0)
		age()
		first := write(1)
		wantSnapshots("with an old log", 1)
		age()
		write(minSnapshotBytes)
		// the machine keeps all commands
		wantSnapshots("with a log of about the size of the state", 1)
		for len(n.snaps.saved()) == 1 && write(minSnapshotBytes) < first+2*stateShare {
			time.Sleep(time.Second)
		}

		wantSnapshots("with a log far larger than the state", 2)
		if got := n.firstIndex(1); got != first+1 {
			t.Errorf("the log begins at %d, want it right after the older snapshot at %d", got, first)
		}
	})
}

// A program that has asked for a long log, so that it can read old commands, keeps it however old
// it is.
func TestRaisedThresholdKeepsASlowLog(t *testing.T) {
	for _, c := range []struct {
		snapshotBytes, tailBytes int64
		want                     bool
	}{
		{defaultSnapshotBytes, defaultTailBytes, true},
		{2 * defaultSnapshotBytes, defaultTailBytes, false},
		{defaultSnapshotBytes, 2 * defaultTailBytes, false},
	} {
		w := &worker{e: &Engine{cfg: Config{SnapshotBytes: c.snapshotBytes, TailBytes: c.tailBytes}.withDefaults()}}
		w.e.ticks.Store(int64(logAgeElections * w.e.cfg.electionTicks()))
		s := &snapshots{machine: &recordingMachine{}, age: &logAge{}}
		s.log.total = 2 * minSnapshotBytes
		if got := w.dueByAge(s, 100); got != c.want {
			t.Errorf("SnapshotBytes %d, TailBytes %d: a snapshot is due by age: %t, want %t",
				c.snapshotBytes, c.tailBytes, got, c.want)
		}
	}
}
