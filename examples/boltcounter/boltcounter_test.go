package boltcounter

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/bbolt"

	"flotilla"
	"flotilla/integration/clustertest"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/multiraft/machinetest"
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	m.Run()
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// storeOf opens a new file with what the file of db holds now, which is what a kill would leave.
// For nil it is empty.
func storeOf(t testing.TB, db *bbolt.DB) *Store {
	path := filepath.Join(t.TempDir(), "counters.db")
	if db != nil {
		image, err := os.ReadFile(db.Path())
		must(t, err)
		must(t, os.WriteFile(path, image, 0o600))
	}
	s, err := Open(path)
	must(t, err)
	t.Cleanup(func() { must(t, s.Close()) })
	return s
}

func machineOf(t testing.TB, db *bbolt.DB) *Machine {
	m, err := storeOf(t, db).Machine(1)
	must(t, err)
	return m.(*Machine)
}

func TestMachineKeepsTheContract(t *testing.T) {
	reopen := func(t testing.TB, m flotilla.Snapshotter) (flotilla.Snapshotter, flotilla.Index) {
		found := machineOf(t, m.(*Machine).db)
		return found, found.Applied()
	}
	serial := 0
	machinetest.Run(t, machinetest.Harness{
		New: func(t testing.TB) flotilla.Snapshotter { return machineOf(t, nil) },
		Command: func(rng *rand.Rand) []byte {
			serial++
			return fmt.Appendf(
				nil,
				`{"Counter":"%d","Client":"%d","Serial":%d}`,
				rng.IntN(9),
				rng.IntN(4),
				serial-rng.IntN(4),
			)
		},
		Query:  func(rng *rand.Rand) []byte { return fmt.Append(nil, rng.IntN(9)) },
		Reopen: reopen, Crash: reopen,
	})
}

// oldProgramsFile returns a file in which the counter "visits" is at n.
func oldProgramsFile(t *testing.T, n uint64) string {
	s := storeOf(t, nil)
	defer s.Close()
	must(t, s.db.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucket([]byte("counters"))
		must(t, err)
		return put(b, "visits", n)
	}))
	return s.db.Path()
}

func TestOldDataAndEveryCommandSurviveKills(t *testing.T) {
	const before, rounds, clients, each = 1000, 3, 8, 10
	synctest.Test(t, func(t *testing.T) { // in your module, this is synctest.Test
		oldFiles := map[flotilla.NodeID]string{1: oldProgramsFile(t, before)}
		stores := map[flotilla.NodeID]*Store{1: storeOf(t, nil), 2: storeOf(t, nil), 3: storeOf(t, nil)}
		c := clustertest.StartEach(t, 3, func(id flotilla.NodeID) flotilla.Config {
			cfg := stores[id].Config()
			cfg.SnapshotThreshold = 4 << 10
			return cfg
		})
		groupAt := func(id flotilla.NodeID) *flotilla.Group {
			g, err := Group(t.Context(), c.Node(id), oldFiles[id])
			must(t, err)
			return g
		}
		group := groupAt(1).ID()
		for round := range uint64(rounds) {
			leader := c.Leader(group)
			g := groupAt(leader%3 + 1)
			var sending sync.WaitGroup
			for client := range clients {
				sending.Go(func() {
					for i := range uint64(each) {
						_, err := Send(t.Context(), g, Increment{"visits", fmt.Sprint(client), round*each + i + 1})
						if err != nil {
							t.Error(err)
						}
					}
				})
			}

			time.Sleep(time.Duration(10+round) * time.Millisecond) // commands are under way
			c.Kill(leader)
			sending.Wait()
			for _, id := range c.Running() {
				c.Kill(id)
			}
			for id := range stores {
				c.Restart(id)
			}
		}

		c.Leader(group)
		for id := range stores {
			got, err := groupAt(id).Query(t.Context(), []byte("visits"))
			if want := fmt.Sprint(before + rounds*clients*each); err != nil || string(got) != want {
				t.Errorf("node %d counts %s, %v; want %s", id, got, err, want)
			}
		}
	})
}
