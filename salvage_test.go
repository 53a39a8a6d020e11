package flotilla_test

import (
	"path/filepath"
	"testing"

	"flotilla"
	"flotilla/salvage"
)

// A cluster is killed right after a write. Two of its three directories give a new cluster that has the write.
func TestSalvagedCluster(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &durableCounter{} }
		}
		c.openAll()
		sum(t, c.hosts[1], 1) // an export needs a leader
		sum(t, c.hosts[1], 2)
		c.save() // leaves snapshots
		add(t, c.hosts[1], 1, 5)
		want := add(t, c.hosts[1], 1, 7)
		for _, h := range c.hosts {
			check(t, h.Kill())
		}
		clear(c.hosts)
		cfg := salvage.Config{
			Dirs: []string{filepath.Join(c.dir, "node-2"), filepath.Join(c.dir, "node-3")}, Archive: filepath.Join(c.dir, "rescue"),
			NewMachine: func(flotilla.GroupID, string) (flotilla.StateMachine, error) { return &durableCounter{}, nil },
		}
		_, err := salvage.Save(t.Context(), cfg)
		check(t, err)
		c.dir = t.TempDir()
		c.restore(cfg.Archive)
		c.openAll()
		if got := sum(t, c.hosts[1], 1); got != want {
			t.Fatalf("sum %d, want %d", got, want)
		}
	})
}
