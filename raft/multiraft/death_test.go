package multiraft

import (
	"testing"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// silenceTicks is the tick after a node's last beacon at which its peers give it up.
const silenceTicks = raft.DefaultElectionTicks + 1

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

// A node that keeps wrongly reporting the leader as dead causes no election, and the groups sleep
// again afterwards.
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

// A survivor behind a firewall is not notified. The groups then elect when it has noticed the
// silence.
func TestDeathKnownToOneSurvivor(t *testing.T) {
	const groups = 300
	d := newSleepingCluster(t, groups)
	d.c.net.isolate(1, true)
	d.advance(1)
	d.engine(2).HandlePeer(1, wire.PeerDied)
	d.settle()
	d.takenOverWithin(silenceTicks-1, groups)
	d.wantTerm(2)
}

// The groups of a node that falls silent have new leaders one tick after an election timeout,
// whether they slept or not.
func TestSilenceOfTheLeadersNode(t *testing.T) {
	const groups = 30
	isolate := func(ids ...wire.NodeID) func(sleepCluster) {
		return func(d sleepCluster) {
			for _, id := range ids {
				d.c.net.isolate(id, true)
			}
		}
	}
	drop := func(lost func(from, to wire.NodeID) bool) func(sleepCluster) {
		return func(d sleepCluster) {
			d.c.net.dropIf(func(from, to wire.NodeID, _ *wire.Message) bool { return lost(from, to) })
		}
	}
	for name, c := range map[string]struct {
		nodes, ticks int
		fault        func(sleepCluster)
	}{
		"three voters": {3, silenceTicks, isolate(1)},
		"five voters":  {5, silenceTicks, isolate(1)},
		"two of five":  {5, silenceTicks, isolate(1, 2)},
		"it is deaf":   {3, silenceTicks, drop(func(_, to wire.NodeID) bool { return to == 1 })},
		"a follower is behind": {3, silenceTicks, func(d sleepCluster) {
			d.c.net.isolate(2, true)
			for _, g := range d.c.groups {
				d.propose(d.c.nodes[1], g, "x")
			}
			d.settle()
			d.c.net.isolate(2, false)
			d.c.net.isolate(1, true)
		}},
		// Where node 2 ranks first, the others give way to it in vain, and then elect by their
		// timeouts.
		"a follower is deaf too": {5, 4 * raft.DefaultElectionTicks, drop(func(from, to wire.NodeID) bool { return from == 1 || to <= 2 })},
	} {
		t.Run(name, func(t *testing.T) {
			d := newSleepClusterOf(t, c.nodes, groups, nil)
			d.asleepWithin(6, 1, 2, 3)
			for _, g := range d.c.groups[:groups/2] {
				d.propose(d.c.nodes[1], g, "x")
			}
			d.advance(2)
			c.fault(d)
			d.within(c.ticks, "the others take over", func() bool {
				led := 0
				for id := wire.NodeID(2); int(id) <= c.nodes; id++ {
					led += d.engine(id).Totals().Led
				}
				return led == groups
			})
		})
	}
}

// Neither a silence of less than an election timeout deposes a leader, nor one that only a minority
// notices.
func TestSilenceThatDeposesNobody(t *testing.T) {
	d := newSleepingCluster(t, 4)
	d.write(1)
	d.advance(1)
	d.c.net.isolate(1, true)
	d.advance(raft.DefaultElectionTicks - 2)
	d.c.net.isolate(1, false)
	d.advance(1)
	d.write(1)
	d.c.net.dropIf(func(from, to wire.NodeID, _ *wire.Message) bool { return from == 1 && to == 2 })
	d.advance(3 * raft.DefaultElectionTicks)
	d.c.net.dropIf(nil)
	d.asleepWithin(8, 1, 2, 3)
	d.wantTerm(1)
}
