package quictransport

import (
	"errors"
	"testing"
	"time"

	"flotilla/raft/wire"
)

// Node 1 has applied 40 entries and knows node 2 by another generation.
func TestNewerCatalogOverrulesGeneration(t *testing.T) {
	for name, tc := range map[string]struct {
		says     wire.Registration
		accepted bool
	}{
		"newer":             {wire.Registration{Applied: 41, Peer: 101}, true},
		"not newer":         {wire.Registration{Applied: 40, Peer: 101}, false},
		"replaced since":    {wire.Registration{Applied: 41}, false},
		"different history": {wire.Registration{Applied: 41, Peer: 7}, false},
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, func(t *testing.T, w *testNetwork) {
				a := w.node(1, func(c *Config) {
					c.Generations = func(wire.NodeID) wire.Generation { return 999 }
					c.Registration = func(wire.NodeID) wire.Registration {
						return wire.Registration{Applied: 40, Peer: 999}
					}
				})
				b := w.node(2, func(c *Config) {
					c.Registration = func(wire.NodeID) wire.Registration { return tc.says }
				})
				must(t, errors.Join(a.SetPeer(2, b.addr), b.SetPeer(1, a.addr)))
				after(2 * time.Second)
				if s := a.Stats(); (s.Connected == 1) != tc.accepted {
					t.Fatalf("accepted should be %t: %+v", tc.accepted, s)
				}
			})
		})
	}
}

// The lost node would refuse the survivor's new disk. It must still learn that it is shut out.
func TestShutOutNodeLearnsItFromAReplacedDisk(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		lost := w.node(1, func(c *Config) { c.Generations = func(wire.NodeID) wire.Generation { return 999 } })
		survivor := w.node(2, nil)
		survivor.ShutOut([]wire.NodeID{1})
		survivor.ShutOut(nil) // as from a catalog that lacks the recovery
		must(t, lost.SetPeer(2, survivor.addr))
		waitFor(t, "the reason", func() bool { return Event{Err: lost.Peers()[0].LastError}.Said() == ReasonShutOut })
	})
}
