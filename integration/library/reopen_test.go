//go:build integration

package library_test

import (
	"fmt"
	"sync/atomic"
	"testing"

	"flotilla"
)

// failingOnce is a counter that asks to be reopened at the first command after fail is set.
type failingOnce struct {
	counter
	fail *atomic.Bool
}

func (m *failingOnce) Apply(batch []flotilla.Command) ([][]byte, error) {
	if m.fail.Swap(false) {
		m.sum = 1000 // what a failed machine holds must not be used again
		return nil, fmt.Errorf("a bad read: %w", flotilla.ErrReopen)
	}
	return m.counter.Apply(batch)
}

func TestSoleReplicaIsReopenedFromItsOwnLog(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		var fail atomic.Bool
		c.change = func(cfg *flotilla.Config) {
			cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &failingOnce{fail: &fail} }
		}
		c.openAll()
		add(t, c.hosts[1], 1, 1)
		fail.Store(true)
		_, err := c.hosts[1].Group(1).Propose(t.Context(), []byte("2"))
		wantErr(t, err, &flotilla.Error{Code: flotilla.CodeUnknownOutcome})
		eventually(t, "the replica serves", func() bool { return c.hosts[1].Group(1).Condition().Serves() })
		if sum := add(t, c.hosts[1], 1, 4); sum != 7 {
			t.Errorf("the sum is %d, want each command applied once", sum)
		}
	})
}
