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
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/testutil/testenv"
)

// reportingCounter is a Durable machine that can tell whether it is empty.
type reportingCounter struct{ *persistentCounter }

func (r reportingCounter) HasState() bool { return r.sum != 0 }

// withMachine gives one group at one node the machine m, and all others an empty Durable one.
func withMachine(node flotilla.NodeID, group flotilla.GroupID, m flotilla.StateMachine) func(*flotilla.Config) {
	return func(cfg *flotilla.Config) {
		cfg.NewMachine = func(g flotilla.GroupID) flotilla.StateMachine {
			if cfg.NodeID == node && g == group {
				return m
			}
			return &persistentCounter{}
		}
	}
}

// errorLog returns a logger, and a function that returns the errors that it has been given.
func errorLog(t *testing.T) (*slog.Logger, func() string) { return logFrom(t, slog.LevelError) }

// logFrom is errorLog for the lines of the given level and above.
func logFrom(t *testing.T, level slog.Level) (*slog.Logger, func() string) {
	f, err := os.Create(filepath.Join(t.TempDir(), "log"))
	check(t, err)
	t.Cleanup(func() { _ = f.Close() })
	return slog.New(slog.NewTextHandler(f, &slog.HandlerOptions{Level: level})), func() string {
		text, err := os.ReadFile(f.Name())
		check(t, err)
		return string(text)
	}
}

func wantFault(t *testing.T, h *flotilla.Host, group flotilla.GroupID, want error) {
	t.Helper()
	time.Sleep(5 * time.Second) // a repair would have erased the state by then
	if !slices.ContainsFunc(h.Replicas(), func(s flotilla.GroupStatus) bool {
		return s.ID == group && errors.Is(s.Err, want)
	}) {
		t.Fatalf("group %d is not out of service because %v: %+v", group, want, h.Replicas())
	}
}

func TestForeignStateIsNeverErased(t *testing.T) {
	for _, index := range []flotilla.Index{0, 500} {
		simulated(t, 3, func(t *testing.T, c *testCluster) {
			old := reportingCounter{&persistentCounter{sum: 999, applied: index}}
			c.change = withMachine(1, 1, old)
			for range 2 {
				_, err := flotilla.Open(t.Context(), c.config(1))
				if !errors.Is(err, flotilla.ErrForeignState) {
					t.Fatalf("a founder with state at index %d: %v", index, err)
				}
			}

			c.change = withMachine(0, 0, nil)
			c.openAll()

			c.close(2) // the state is put in place after the first start
			c.change = withMachine(2, 2, old)
			wantFault(t, c.open(2), 2, flotilla.ErrForeignState)

			c.change = func(cfg *flotilla.Config) {
				cfg.InitialCluster, cfg.Join = nil, []string{c.Addrs[1]}
				withMachine(4, 3, old)(cfg)
			}
			c.join(4)
			id, err := c.hosts[1].Admin().CreateGroup(t.Context(), "", []flotilla.NodeID{1, 3, 4})
			check(t, err)
			add(t, c.hosts[1], id, 1)
			wantFault(t, c.hosts[4], id, flotilla.ErrForeignState)
			check(t, c.hosts[1].Admin().DeleteGroup(t.Context(), id))
			time.Sleep(3 * time.Second)
			if old.sum != 999 || old.applied != index {
				t.Errorf("the state at index %d has become %+v", index, *old.persistentCounter)
			}
		})
	}
}

// A node that rejoins has dropped its logs. What its machines have kept is still its own, and is
// replaced from the peers.
func TestLeftoverOfAnEarlierReplica(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		own := &persistentCounter{}
		c.change = withMachine(3, 1, own)
		c.openAll()
		add(t, c.hosts[3], 1, 5)
		sum(t, c.hosts[3], 1)
		view := c.hosts[3].View()
		c.close(3)
		own.sum = 999
		check(t, bootstrap.MarkSuperseded(c.DirOf(3), view))
		time.Sleep(2 * time.Second)
		c.open(3)
		c.awaitReady(3)
		sum(t, c.hosts[3], 1)
		c.close(3)
		if own.sum != 5 {
			t.Errorf("the sum is %d, want 5", own.sum)
		}
	})
}

// unfreezableCounter is a Durable machine whose state cannot be copied.
type unfreezableCounter struct{ *persistentCounter }

func (unfreezableCounter) Freeze() (flotilla.Frozen, error) {
	return nil, errors.New("an unknown format")
}

// A node whose machines keep their files on another disk comes back by itself after the loss of its
// data directory.
func TestMachineOutlivesTheDataDirectory(t *testing.T) {
	for _, state := range []string{"its own", "ahead of the group", "impossible to copy"} {
		t.Run(state, func(t *testing.T) {
			simulated(t, 3, func(t *testing.T, c *testCluster) {
				own := &persistentCounter{}
				c.change = withMachine(3, 1, own)
				c.openAll()
				add(t, c.hosts[3], 1, 5)
				sum(t, c.hosts[3], 1)
				c.close(3)
				check(t, os.RemoveAll(c.DirOf(3)))
				own.sum = 999
				switch state {
				case "ahead of the group":
					own.applied = 500
				case "impossible to copy":
					c.change = withMachine(3, 1, unfreezableCounter{own})
				}

				time.Sleep(2 * time.Second)
				c.open(3)
				if state != "its own" {
					wantFault(t, c.hosts[3], 1, flotilla.ErrForeignState)
					c.close(3)
					if own.sum != 999 {
						t.Errorf("the refused state has become %d", own.sum)
					}
					return
				}

				c.awaitReady(3)
				sum(t, c.hosts[3], 1)
				c.close(3)
				copies, _ := filepath.Glob(filepath.Join(c.DirOf(3), "machines", "found-*"))
				copied := slices.ContainsFunc(copies, func(path string) bool {
					data, err := os.ReadFile(path)
					var m persistentCounter
					return err == nil && m.Restore(1, bytes.NewReader(data)) == nil && m.sum == 999
				})
				if !copied || own.sum != 5 {
					t.Errorf("the sum is %d, want 5; the earlier state was copied: %v", own.sum, copied)
				}
			})
		})
	}
}

// Each file costs several syncs, and a node may have thousands of idle groups.
func TestRestartRewritesNoMachineRecord(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		c.change = withMachine(0, 0, nil)
		c.openAll()
		c.close(1)
		files, _ := filepath.Glob(filepath.Join(c.DirOf(1), "machines", "*"))
		if len(files) != 3 {
			t.Fatalf("want two records and one copy: %v", files)
		}

		old := time.Unix(1e6, 0)
		for _, path := range files {
			check(t, os.Chtimes(path, old, old))
		}

		c.open(1)
		for _, path := range files {
			if info, err := os.Stat(path); err != nil || !info.ModTime().Equal(old) {
				t.Errorf("%s was written again: %v", path, err)
			}
		}
	})
}

// A deletion closes the replica first, so it is out of service when it is removed.
func TestDeletedGroupLeavesNoMachineRecord(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		c.change = withMachine(0, 0, nil)
		c.openAll()
		admin := c.hosts[1].Admin()
		g, err := admin.CreateGroup(t.Context(), "", nil)
		check(t, err)
		recorded := func() bool {
			_, err := os.Stat(filepath.Join(c.DirOf(1), "machines", strconv.FormatUint(uint64(g), 10)))
			return err == nil
		}
		eventually(t, "the machine is recorded", recorded)
		check(t, admin.DeleteGroup(t.Context(), g))
		eventually(t, "the record is gone", func() bool { return !recorded() })
	})
}

func TestStateAheadOfTheLogIsCopiedAndRepaired(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		m := reportingCounter{&persistentCounter{}}
		c.change = func(cfg *flotilla.Config) {
			cfg.Groups = 1
			withMachine(3, 1, m)(cfg)
		}
		c.openAll()
		add(t, c.hosts[3], 1, 5)
		sum(t, c.hosts[3], 1)
		c.close(3)
		m.sum, m.applied = 999, 500
		c.open(3)
		time.Sleep(5 * time.Second)
		c.close(3)
		copies, _ := filepath.Glob(filepath.Join(c.DirOf(3), "machines", "found-*"))
		if len(copies) != 1 || m.sum != 5 {
			t.Errorf("copies %v, and the sum is %d; want one, and 5", copies, m.sum)
		}
	})
}

// unindexedMachine is a Durable machine that cannot tell whether it is empty.
type unindexedMachine struct{ lineLog }

func (*unindexedMachine) Applied() flotilla.Index { return 0 }

func TestStateWithoutAnIndexIsCopiedAndNamed(t *testing.T) {
	logger, logged := errorLog(t)
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		const old = "the data of an earlier program"
		c.change = func(cfg *flotilla.Config) {
			cfg.Logger, cfg.Groups = logger, 1
			withMachine(1, 1, &unindexedMachine{lineLog{lines: []string{old}}})(cfg)
		}
		c.openAll()
		time.Sleep(3 * time.Second)
		copies, _ := filepath.Glob(filepath.Join(c.DirOf(1), "machines", "found-*"))
		if len(copies) != 1 || strings.Count(logged(), "began with more state") != 1 {
			t.Fatalf("copies %v, log %q", copies, logged())
		}
		if got, err := os.ReadFile(copies[0]); string(got) != old {
			t.Errorf("the copy is %q, %v", got, err)
		}
	})
}

type meantToBeShared struct{ counter }

func (*meantToBeShared) SharedByGroups() {}

func TestSharedMachineIsNamed(t *testing.T) {
	for _, groups := range []int{1, 2} { // with one, the second group is made later
		for _, m := range []flotilla.StateMachine{&counter{}, &meantToBeShared{}, &persistentCounter{}} {
			logger, logged := errorLog(t)
			simulated(t, 1, func(t *testing.T, c *testCluster) {
				c.change = func(cfg *flotilla.Config) {
					cfg.Logger, cfg.Groups = logger, groups
					cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return m }
				}
				c.openAll()
				id, err := c.hosts[1].Admin().CreateGroup(t.Context(), "", nil)
				check(t, err)
				add(t, c.hosts[1], id, 1)
				_, meant := m.(flotilla.Shared)
				if strings.Contains(logged(), "for several groups") == meant {
					t.Errorf("%T: the log is %q", m, logged())
				}
			})
		}
	}
}

// A second group would take the applied index of the first for damage, and its repair would erase
// the state of both.
func TestSharedMachineWithAnotherGroupsIndexIsRefused(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		m := &persistentCounter{}
		c.change = func(cfg *flotilla.Config) {
			cfg.Groups = 1
			cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return m }
		}
		c.openAll()
		add(t, c.hosts[1], 1, 5)
		id, err := c.hosts[1].Admin().CreateGroup(t.Context(), "", nil)
		check(t, err)
		wantFault(t, c.hosts[1], id, flotilla.ErrSharedMachine)
		if got := sum(t, c.hosts[1], 1); got != 5 {
			t.Errorf("the sum is %d, want 5", got)
		}
	})
}

func existingState(state string, failure error) func(io.Writer) error {
	return func(w io.Writer) error {
		if _, err := io.WriteString(w, state); err != nil {
			return err
		}
		return failure
	}
}

func TestGroupIsFoundedOnce(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = withLineLog
		c.openAll()
		ctx := testenv.Context(t, time.Minute)
		for _, bad := range []func(io.Writer) error{
			existingState("half", io.EOF),
			existingState("poison", nil),
			func(io.Writer) error { panic("bug") },
		} {
			if id, err := c.hosts[1].Admin().FoundGroup(ctx, "notes", bad); id != 0 || err == nil {
				t.Fatalf("a bad state makes group %d, %v", id, err)
			}
		}

		time.Sleep(time.Second)
		var ids [3]flotilla.GroupID
		var errs [3]error
		var calls sync.WaitGroup
		for i, write := range []func(io.Writer) error{nil, existingState("old", nil), existingState("old", nil)} {
			calls.Go(func() { ids[i], errs[i] = c.hosts[flotilla.NodeID(i+1)].Admin().FoundGroup(ctx, "notes", write) })
		}

		calls.Wait()
		check(t, errors.Join(errs[:]...))
		for _, id := range ids {
			wantOnlyLines(t, c, id)
		}

		checkImported(t, c, ids[0], "old")
		id, err := c.hosts[2].Admin().FoundGroup(ctx, "notes", existingState("", io.EOF))
		if id != ids[0] || err != nil {
			t.Errorf("repeated: group %d, %v", id, err)
		}
	})
}

func wantOnlyLines(t *testing.T, c *testCluster, id flotilla.GroupID) {
	t.Helper()
	for g := range c.hosts[1].View().Live() {
		if (g.Kind == "notes") != (g.ID == id) {
			t.Fatalf("group %d was founded, and group %d has the kind %q", id, g.ID, g.Kind)
		}
	}
}

func TestFoundGroupIsRepeatedAfterAKill(t *testing.T) {
	for _, after := range []time.Duration{3, 7, 11, 40, 150} {
		t.Run(fmt.Sprint(after*time.Millisecond), func(t *testing.T) {
			simulated(t, 3, func(t *testing.T, c *testCluster) {
				c.change = withLineLog
				c.openAll()
				ctx := testenv.Context(t, time.Minute)
				var first sync.WaitGroup
				first.Go(func() { _, _ = c.hosts[2].Admin().FoundGroup(ctx, "notes", existingState("old", nil)) })
				time.Sleep(after * time.Millisecond)
				check(t, c.hosts[2].Kill())
				first.Wait()
				c.open(2)
				c.awaitReady(2)
				id, err := c.hosts[2].Admin().FoundGroup(ctx, "notes", existingState("old", nil))
				check(t, err)
				time.Sleep(2 * time.Second)
				wantOnlyLines(t, c, id)
				checkImported(t, c, id, "old")
			})
		})
	}
}
