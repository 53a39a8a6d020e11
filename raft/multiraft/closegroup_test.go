package multiraft

import (
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

// Peers warn of a replica that is quarantined. One that has closed a moment before them must not
// pass for that.
func TestClosedReplicaRefusesAsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		leader := c.leader(1)
		late := c.other(leader)
		c.net.dropIf(func(_, to wire.NodeID, m *wire.Message) bool {
			return to == late.id && m.Type != wire.MsgGroupRefused
		})
		must(t, leader.engine.CloseGroup(timeoutCtx(time.Minute), 1))
		waitFor(t, "a refusal", func() bool { return len(eventsOf[GroupRefused](late.events)) > 0 })
		for _, e := range eventsOf[GroupRefused](late.events) {
			if e.Reason != wire.RefuseUnknownGroup {
				t.Errorf("node %d refuses with %q", e.Peer, e.Reason)
			}
		}
	})
}
