//go:build integration

package library_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/testutil/poll"
)

// The tests in this file are about machines on disk that are slow, outdated or wrongly declared.

// slowCounter is a Sized counter. Its copies are padded to pieces of 1 KiB, and wait before each.
type slowCounter struct {
	persistentCounter
	copies *atomic.Int64
	pause  func()
}

const slowPieces = 100

func (*slowCounter) StateSize() int64 { return slowPieces << 10 }

func (s *slowCounter) Freeze() (flotilla.Frozen, error) {
	return slowSum{frozenSum(s.sum), s}, nil
}

type slowSum struct {
	frozenSum
	of *slowCounter
}

func (s slowSum) WriteTo(w io.Writer) (int64, error) {
	s.of.copies.Add(1)
	n, err := s.frozenSum.WriteTo(w)
	for i := 0; i < slowPieces && err == nil; i++ {
		s.of.pause()
		_, err = w.Write(make([]byte, 1<<10))
		n += 1 << 10
	}
	return n, err
}

// loseSlowState runs a cluster of slowCounters, and restarts node 3 with an empty one. From then
// on, a node's copies call pause before each piece. It returns the count of those copies.
func loseSlowState(c *testCluster, pause func(flotilla.NodeID)) *atomic.Int64 {
	var copies atomic.Int64
	var isSlow atomic.Bool
	c.change = func(cfg *flotilla.Config) {
		cfg.Groups, cfg.SnapshotThreshold = 1, 4<<10
		cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine {
			return &slowCounter{copies: &copies, pause: func() {
				if isSlow.Load() {
					pause(cfg.NodeID)
				}
			}}
		}
	}
	c.openAll()
	for range 40 {
		_, err := propose(c.hosts[1], 1, strings.Repeat("0", 1<<10)+"1")
		check(c.t, err)
	}
	// The tests need node 3 to ask node 1 for the state first. If node 3 led group 0, its stop
	// would raise the epoch. Node 1 would refuse its request as stale, and node 2 might serve it.
	check(c.t, c.hosts[1].Group(0).TransferLeader(c.t.Context(), 1))
	time.Sleep(afterCopiesGo)
	c.close(3)
	copies.Store(0)
	isSlow.Store(true)
	c.open(3)
	return &copies
}

// writeUntilRepaired writes once a second until node 3 has its state, for at most limit.
func writeUntilRepaired(c *testCluster, limit time.Duration) {
	c.t.Helper()
	poll.Every(time.Second).For(limit).Must(c.t, func() error {
		add(c.t, c.hosts[2], 1, 0)
		if s, _ := c.hosts[3].Replica(1); s.Err != nil || s.Applied <= 40 {
			return fmt.Errorf("the replica has applied %d, and says %v", s.Applied, s.Err)
		}
		return nil
	})
}

// A copy takes 100 election timeouts, and so more than three times the wait without progress.
func TestSlowCopyReachesAReplica(t *testing.T) {
	for _, interrupted := range []bool{false, true} {
		simulated(t, 3, func(t *testing.T, c *testCluster) {
			copies := loseSlowState(c, func(flotilla.NodeID) { time.Sleep(500 * time.Millisecond) })
			limit := time.Minute
			if interrupted {
				// The second request finds the copy half written, and the group further on.
				time.Sleep(25 * time.Second)
				add(t, c.hosts[2], 1, 0)
				c.close(3)
				c.open(3)
				limit /= 2
			}
			writeUntilRepaired(c, limit)
			if n := copies.Load(); n != 1 {
				t.Errorf("interrupted: %v; the peers have begun %d copies", interrupted, n)
			}
		})
	}
}

func TestCopyThatHangsIsGivenUp(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		released := make(chan struct{})
		defer close(released)
		loseSlowState(c, func(at flotilla.NodeID) {
			if at == 1 {
				<-released
			}
		})
		writeUntilRepaired(c, 25*time.Second)
	})
}

// unrestorableCounter is a Durable machine whose Restore fails.
type unrestorableCounter struct{ *persistentCounter }

func (unrestorableCounter) Restore(flotilla.Index, io.Reader) error { return errors.New("a bad day") }

func TestRestoreBesideNewerFiles(t *testing.T) { restoreBesideNewerFiles(t, 0) }

// A restore begins its log above the old cluster's. Only the files of a later restore are still
// ahead of it, so that the engine would take them for the restored state.
func TestRestoreBesideTheFilesOfALaterRestore(t *testing.T) { restoreBesideNewerFiles(t, 1<<61) }

// restoreBesideNewerFiles restores a node whose machine has kept later writes. indexGap is added to
// the index that the machine has applied.
func restoreBesideNewerFiles(t *testing.T, indexGap flotilla.Index) {
	for _, firstStart := range []string{"works", "has no machine", "fails in Restore", "cannot copy"} {
		t.Run(firstStart, func(t *testing.T) {
			simulated(t, 1, func(t *testing.T, old *testCluster) {
				m := &persistentCounter{}
				old.change = withMachine(1, 1, m)
				old.openAll()
				add(t, old.hosts[1], 1, 5)
				path, _ := old.save()
				add(t, old.hosts[1], 1, 994)
				old.closeAll()
				m.applied += indexGap

				c := old.another(1)
				var machine flotilla.StateMachine
				c.change = func(cfg *flotilla.Config) { withMachine(1, 1, machine)(cfg) }
				c.restore(path)
				defer c.closeAll()
				if firstStart != "works" {
					machine = map[string]flotilla.StateMachine{
						"fails in Restore": unrestorableCounter{m},
						"cannot copy":      unfreezableCounter{m},
					}[firstStart]
					s, _ := c.open(1).Replica(1)
					c.close(1)
					isRefused := errors.Is(s.Err, flotilla.ErrForeignState)
					if s.Err == nil || m.sum != 999 || isRefused != (firstStart == "cannot copy") {
						t.Fatalf("the sum is %d, and the replica says %v", m.sum, s.Err)
					}
				}

				machine = m
				c.openAll()
				if got := add(t, c.hosts[1], 1, 1); got != 6 {
					t.Errorf("the sum is %d, want the backup's 5 and 1", got)
				}
				copies, _ := filepath.Glob(filepath.Join(c.DirOf(1), "machines", "found-*"))
				hasLaterWrites := func(path string) bool {
					data, err := os.ReadFile(path)
					var found persistentCounter
					return err == nil && found.Restore(1, bytes.NewReader(data)) == nil && found.sum == 999
				}
				if !slices.ContainsFunc(copies, hasLaterWrites) {
					t.Errorf("none of %v has the writes that the backup lacks", copies)
				}

				c.close(1)
				c.openAll()
				if got := sum(t, c.hosts[1], 1); got != 6 || m.restored != 1 {
					t.Errorf("after a restart the sum is %d, and the machine was restored %d times", got, m.restored)
				}
			})
		})
	}
}

// A log that is shorter than the state that this node has applied from it has lost entries. Going
// back to the snapshot would hide that.
func TestStateAheadOfAUsedLogIsNotTakenBack(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		m := &persistentCounter{}
		c.change = withMachine(1, 1, m)
		c.openAll()
		add(t, c.hosts[1], 1, 5)
		_, err := c.hosts[1].Group(1).Snapshot(t.Context())
		check(t, err)
		c.close(1)

		m.sum, m.applied = 999, 500
		s, _ := c.open(1).Replica(1)
		c.close(1)
		if s.Err == nil || m.sum != 999 {
			t.Errorf("the sum is %d, and the replica says %v", m.sum, s.Err)
		}
	})
}

// misdeclared has each optional method, with a wrong signature.
type misdeclared struct{ counter }

func (*misdeclared) Restore()            {}
func (*misdeclared) Applied()            {}
func (*misdeclared) StateSize()          {}
func (*misdeclared) HasState()           {}
func (*misdeclared) Close()              {}
func (*misdeclared) QueryConcurrent()    {}
func (*misdeclared) QueryContext()       {}
func (*misdeclared) FreezeToCompare()    {}
func (*misdeclared) Progress()           {}
func (*misdeclared) SharedByGroups(bool) {}

func TestMethodWithAnotherSignatureGetsAWarning(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		logger, logged := logFrom(t, slog.LevelWarn)
		c.change = func(cfg *flotilla.Config) {
			cfg.Logger, cfg.Groups = logger, 3
			cfg.NewMachine = func(id flotilla.GroupID) flotilla.StateMachine {
				if id == 1 {
					return newBlobs(t) // which declares six of them correctly
				}
				return &misdeclared{}
			}
		}
		c.open(1)
		c.close(1)

		names := strings.FieldsSeq("Restore Applied StateSize HasState Close QueryConcurrent QueryContext " +
			"FreezeToCompare Progress SharedByGroups")
		for name := range names {
			if n := strings.Count(logged(), fmt.Sprintf("has the method %s but", name)); n != 1 {
				t.Errorf("%d warnings about %s", n, name)
			}
		}
		if strings.Contains(logged(), "blobs") {
			t.Errorf("a correct machine gets a warning:\n%s", logged())
		}
	})
}

func TestOnlySlowConstructorsOverlap(t *testing.T) {
	for _, want := range []struct {
		takes, open time.Duration
		workers     int
		overlap     bool
	}{
		{10 * time.Millisecond, 2 * time.Second, 16, false},
		{time.Second, 2 * time.Second, 16, true},
		{time.Second, 17 * time.Second, 0, false}, // as in version 0.6
	} {
		takes := want.takes
		simulated(t, 1, func(t *testing.T, c *testCluster) {
			var running, calls atomic.Int64
			var overlapped atomic.Bool
			c.change = func(cfg *flotilla.Config) {
				cfg.Groups, cfg.MachineWorkers = 16, want.workers
				cfg.NewMachine = func(id flotilla.GroupID) flotilla.StateMachine {
					calls.Add(1)
					if running.Add(1) > 1 {
						overlapped.Store(true)
					}
					defer running.Add(-1)
					time.Sleep(takes)
					return &counter{sum: uint64(id)}
				}
			}
			began := time.Now()
			h := c.open(1)
			if took := time.Since(began); took > want.open || overlapped.Load() != want.overlap {
				t.Errorf("with constructors of %v, Open took %v; they overlapped: %v", takes, took, overlapped.Load())
			}
			if got := sum(t, h, 7); got != 7 || calls.Load() != 16 {
				t.Errorf("group 7 has the machine of group %d, after %d calls", got, calls.Load())
			}
		})
	}
}
