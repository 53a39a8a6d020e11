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

// proposeMiB has that many MiB of commands applied in group 1, one for each entry.
func proposeMiB(t testing.TB, n *node, mib int) (last wire.Index) {
	t.Helper()
	command := strings.Repeat("x", 1<<20)
	for range mib {
		last = mustPropose(t, n.engine, 1, command).Index
		time.Sleep(time.Millisecond)
	}
	return last
}

// A member that was away costs what it has missed, and not the whole of a large state. That also
// holds for a leader that has died, although its successor does not know where its log ends.
func TestLogOfALargeStateWaitsForAnAbsentMember(t *testing.T) {
	const stateMiB = 68 // The log is kept for 17 MiB, and a snapshot is due after about 16.
	for name, tc := range map[string]struct {
		leads               bool
		missesMiB, restores int
	}{
		"a follower":              {missesMiB: 12},
		"the leader":              {missesMiB: 12, leads: true},
		"one that stays too long": {missesMiB: 20, restores: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, _ := startSized(t, stateMiB<<20, 1)
				absent := c.leader(1)
				c.waitApplied(1, proposeMiB(t, absent, 8))
				if !tc.leads {
					absent = c.other(absent)
				}
				c.net.isolate(absent.id, true)
				time.Sleep(5 * time.Second)

				leader := c.leaderOf(1, c.others(absent.id)...)
				last := proposeMiB(t, leader, tc.missesMiB)
				if first := leader.firstIndex(1); first < 5 {
					t.Fatalf("the log begins at %d, so it was not compacted", first)
				}
				c.net.isolate(absent.id, false)
				c.waitApplied(1, last)
				if got := absent.machines[1].restored(); got != tc.restores {
					t.Errorf("the member got %d snapshots, want %d", got, tc.restores)
				}
			})
		})
	}
}

// A backup begins with a full copy, and then needs the log from where that copy began.
func TestLogOfALargeStateWaitsLongerForItsReader(t *testing.T) {
	needsAll := func(wire.GroupID) (wire.Index, bool) { return 0, true }
	w := &worker{e: &Engine{cfg: Config{NeededAfter: needsAll}.withDefaults()}}
	for stateMiB, keptMiB := range map[int64]wire.Index{1: 256, 1024: 256, 4096: 1024} {
		const entries = 2000
		g := &group{snaps: snapshots{bytes: stateMiB << 20}}
		for index := range wire.Index(entries) {
			g.snaps.log.add(index+1, 1<<20, 1)
		}
		if got := entries - w.limitForReader(g); got != keptMiB {
			t.Errorf("a state of %d MiB keeps %d MiB of log, want %d", stateMiB, got, keptMiB)
		}
	}
}
