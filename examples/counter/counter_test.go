package counter_test

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"flotilla"
	"flotilla/examples/counter"
	"flotilla/integration/clustertest"
	"flotilla/raft/multiraft/machinetest"
)

// machinetest compares replicas that have got to the same state in different ways, with and without
// snapshots.
func TestMachineKeepsTheContract(t *testing.T) {
	anyName := func(rng *rand.Rand) []byte { return []byte{byte(rng.IntN(256))} }
	machinetest.Run(t, machinetest.Harness{
		New:     func(testing.TB) flotilla.Snapshotter { return counter.New(1).(*counter.Machine) },
		Command: anyName,
		Query:   anyName,
	})
}

// Under synctest the clock is simulated, so elections take no real time.
func TestCountSurvivesCrashesAndPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.Start(t, 3, flotilla.Config{NewMachine: counter.New})
		add := func(want string) {
			t.Helper()
			result, err := c.Node(c.Leader(1)).Group(1).ProposeWait(t.Context(), []byte("visits"))
			if err != nil || string(result.Value) != want {
				t.Fatalf("got %q, %v; want %s", result.Value, err, want)
			}
		}
		add("1")

		crashed := c.Leader(1)
		c.Kill(crashed)
		add("2")
		c.Restart(crashed)
		c.WaitReady(crashed)

		c.Partition(c.Leader(1))
		add("3")
		c.Heal()

		for _, id := range c.Running() { // a rolling restart
			c.Restart(id)
			c.WaitReady(id)
		}
		add("4")
	})
}
