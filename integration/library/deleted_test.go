//go:build integration

package library_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/testutil/testenv"
)

// eraser gives a machine its Close.
type eraser func()

func (erase eraser) Close() error {
	erase()
	return nil
}

type (
	erasedOnDisk struct {
		reportingCounter
		eraser
	}
	erasedInMemory struct {
		*counter
		eraser
	}
)

func TestDeletionIsFinishedAfterAKill(t *testing.T) {
	const group = 3
	for name, test := range map[string]struct {
		kind string
		// onlyKind says that the program has no Kinds. A machine inMemory is not Durable.
		onlyKind, inMemory bool
		// lost is a file of the node's record that is missing at the restart.
		lost string
		want []string
	}{
		"a kind":            {kind: "queue", want: []string{"make queue", "close queue"}},
		"not durable":       {kind: "queue", inMemory: true, want: []string{"make queue", "close queue"}},
		"the default kind":  {want: []string{"make ", "close "}},
		"the only kind":     {onlyKind: true, want: []string{"make ", "close "}},
		"left by 0.7":       {kind: "queue", lost: "3.kind"},
		"a state not owned": {kind: "queue", lost: "3", want: []string{"make queue"}},
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, 1, func(t *testing.T, c *testCluster) {
				state, calls := &persistentCounter{}, make(chan string, 10)
				constructor := func(kind string) func(flotilla.GroupID) flotilla.StateMachine {
					return func(id flotilla.GroupID) flotilla.StateMachine {
						if id != group {
							return &counter{}
						}
						calls <- "make " + kind
						erase := func() {
							// The kill finds the state half erased: it has data, but no index.
							state.applied, state.sum = 0, 1
							calls <- "close " + kind
							time.Sleep(time.Second)
						}
						if test.inMemory {
							return erasedInMemory{&counter{}, erase}
						}
						return erasedOnDisk{reportingCounter{state}, erase}
					}
				}
				c.change = func(cfg *flotilla.Config) {
					cfg.NewMachine = constructor("")
					if !test.onlyKind {
						cfg.Kinds = map[string]flotilla.Kind{"queue": {New: constructor("queue")}}
					}
				}
				c.openAll()
				ctx, admin := testenv.Context(t, time.Minute), c.hosts[1].Admin()
				check(t, admin.EnsureGroup(ctx, group, test.kind, nil))
				<-calls
				check(t, admin.DeleteGroup(ctx, group))
				<-calls
				c.Kill(1)

				records := filepath.Join(c.DirOf(1), "machines")
				if test.lost != "" {
					check(t, os.Remove(filepath.Join(records, test.lost)))
				}
				c.open(1)
				c.awaitReady(1)
				sleepFor(t, 5*time.Second)
				var got []string
				for range len(calls) {
					got = append(got, <-calls)
				}
				if _, here := c.hosts[1].Replica(group); here || !slices.Equal(got, test.want) {
					t.Errorf("the replica is here: %v; the calls are %q, want %q", here, got, test.want)
				}
				if left, _ := filepath.Glob(filepath.Join(records, "3*")); test.lost == "" && len(left) > 0 {
					t.Errorf("records are left: %v", left)
				}
			})
		})
	}
}
