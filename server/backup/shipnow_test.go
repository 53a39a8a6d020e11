package backup

import (
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/quictransport/peerrpc"
)

// putUnheard has a follower acknowledge a put, and returns its revision. The leader has not
// committed the put by then, and hears nothing from its followers until c.net is healed.
func (c *cluster) putUnheard(leader *Shipper, g flotilla.GroupID) (revision int64) {
	c.t.Helper()
	self := leader.host.NodeID()
	logEnd := func() flotilla.Index {
		index, _, _ := leader.host.Group(g).LogEnd()
		return index
	}
	before := logEnd()
	go func() {
		for logEnd() == before && c.t.Context().Err() == nil {
			c.wait(100 * time.Microsecond)
		}
		for id, addr := range c.addrs {
			if id != self {
				c.net.CutOneWay(addr, c.addrs[self])
			}
		}
	}()

	result, err := c.nodes[self%3+1].host.Group(g).Propose(c.t.Context(), put("k", "unheard", 0))
	check(c.t, err)
	if r, _ := leader.host.Replica(g); r.Commit >= result.Index {
		c.t.Fatalf("the put was not answered before its leader had committed it: %+v", r)
	}
	answer, err := mvccwire.ReadAnswer(result.Value)
	check(c.t, err)
	return answer.Revision
}

func TestBackupKnowsOfAWriteThatOnlyAFollowerHasCommitted(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.putAndShip(g, "first")
		leader := c.leader(g)
		claimsLatest := func() bool {
			all, err := leader.serveProgress(t.Context(), 0, peerrpc.None{})
			check(t, err)
			return all.Of[0].Leads
		}
		if behind := leader.keyspaceStatus(g).BehindSeconds; behind != 0 || !claimsLatest() {
			t.Fatalf("before the write, the backup is %v s behind, or the leader is not steady", behind)
		}

		revision := c.putUnheard(leader, g)
		if claimsLatest() {
			t.Error("an audit would record that the backup is complete")
		}
		c.wait(50 * time.Millisecond)
		if behind := leader.keyspaceStatus(g).BehindSeconds; behind < 0.05 {
			t.Errorf("the status says that the backup is %v s behind", behind)
		}

		// This is the last round, which the end of the backup asks for.
		time.AfterFunc(50*time.Millisecond, c.net.Heal)
		check(t, leader.endBackup(t.Context(), leader.host.View().Backup(), catalog.Backup{}))
		if got, err := c.restored("a", Moment{}); err != nil || got.revision != revision {
			t.Errorf("the ended backup has revision %d, want %d: %v", got.revision, revision, err)
		}
	})
}
