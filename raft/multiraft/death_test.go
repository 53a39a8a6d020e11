package multiraft

import (
	"testing"

	"flotilla/raft/wire"
)

// The groups of a node that has died are led again before any tick, also if they slept.
func TestDeathOfTheLeadersNode(t *testing.T) {
	const groups = 60
	d := newSleepingCluster(t, groups)
	d.write(1)
	d.c.net.isolate(1, true)
	// Its last heartbeat still waits in the inbox when the death is reported.
	d.engine(2).HandleMessages(1, []wire.Message{{Type: wire.MsgHeartbeat, Group: 1, From: 1, To: 2, Term: 1}})
	d.engine(2).HandlePeer(1, wire.PeerDied)
	d.settle()
	d.engine(3).HandlePeer(1, wire.PeerDied)
	d.settle()
	d.takenOverWithin(0, groups)
	d.wantTerm(2)
	if led := d.engine(2).Totals().Led; led < groups/4 || led > 3*groups/4 {
		t.Errorf("node 2 leads %d of %d", led, groups)
	}
	d.asleepWithin(25, 2, 3)
}

// A node that keeps wrongly reporting the leader as dead causes no election, and the groups sleep again afterwards.
func TestFalseReportOfADeath(t *testing.T) {
	d := newSleepingCluster(t, 8)
	for range 30 {
		d.engine(2).HandlePeer(1, wire.PeerDied)
		d.advance(1)
	}
	d.asleepWithin(8, 1, 2, 3)
	d.wantTerm(1)
	d.write(1)
}

// A survivor of an older release, or behind a firewall, is not notified. The groups then elect by the sleepers' common schedule.
func TestDeathKnownToOneSurvivor(t *testing.T) {
	const groups = 300
	d := newSleepingCluster(t, groups)
	d.c.net.isolate(1, true)
	d.advance(1)
	d.engine(2).HandlePeer(1, wire.PeerDied)
	d.settle()
	d.takenOverWithin(17, groups)
	d.wantTerm(2)
}
