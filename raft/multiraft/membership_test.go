package multiraft

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

// A learner that has caught up is promoted by the loop, by one change, without anybody asking.
func TestLearnersArePromoted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 5, 1)
		for _, n := range c.nodes { // nodes 4 and 5 are outside at first
			n.log.mu.groups[1].state.Membership = wire.Membership{Voters: []wire.NodeID{1, 2, 3}}
		}

		c.start(1, 2, 3, 4, 5)
		leader := c.leaderOf(1, 1, 2, 3)
		for i := range 300 {
			mustPropose(t, leader.engine, 1, fmt.Sprint(i))
		}

		for _, id := range []wire.NodeID{4, 5} {
			for c.nodes[1].engine.Change(
				timeoutCtx(10*time.Second), 1, wire.OneChange(wire.ChangeAddLearner, id),
			) != nil {
				time.Sleep(10 * time.Millisecond)
			}
		}

		time.Sleep(3 * time.Second)
		for id, n := range c.nodes {
			s, _ := n.engine.GroupStatus(1)
			if len(s.Voters) != 5 || len(s.Learners) != 0 {
				t.Errorf("node %d: voters %v, learners %v", id, s.Voters, s.Learners)
			}
		}

		promotions := map[wire.Change]int{}
		for _, e := range leader.log.mu.groups[1].entries {
			if e.Kind == wire.EntryChange {
				promotions[wire.ReadChangeSet(wire.NewReader(e.Data)).Changes[0]]++
			}
		}

		for _, id := range []wire.NodeID{4, 5} {
			if got := promotions[wire.Change{Kind: wire.ChangePromote, Node: id}]; got != 1 {
				t.Errorf("%d promotions of node %d in the log, want 1", got, id)
			}
		}
		if got := len(c.nodes[5].machines[1].commands()); got != 300 {
			t.Errorf("the new voter applied %d commands", got)
		}
	})
}

// A node that does not lead asks to exchange two voters in one step, and the loop leaves the joint
// configuration by itself. The same request again is refused, with its error code intact across the
// network, because the membership has changed.
func TestVotersAreExchanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 5, 1)
		leader := c.leader(1)
		var others []*node
		for id := wire.NodeID(1); id <= 5; id++ {
			if id != leader.id {
				others = append(others, c.nodes[id])
			}
		}

		set := wire.ChangeSet{SetBase: true, Changes: []wire.Change{
			{Kind: wire.ChangeRemove, Node: others[0].id}, {Kind: wire.ChangeRemove, Node: others[1].id},
		}}
		asked := others[3].engine
		must(t, asked.Change(timeoutCtx(10*time.Second), 1, set))
		time.Sleep(time.Second)
		for _, n := range []*node{leader, others[2], others[3]} {
			s, _ := n.engine.GroupStatus(1)
			if len(s.Voters) != 3 || len(s.Outgoing) != 0 {
				t.Errorf("node %d: voters %v, outgoing %v", n.id, s.Voters, s.Outgoing)
			}
		}

		joint := eventsOf[MembershipChanged](leader.events)
		if len(joint) != 2 || len(joint[0].Membership.Outgoing) != 5 || joint[1].Membership.Joint() {
			t.Errorf("memberships %+v", joint)
		}
		if err := asked.Change(timeoutCtx(10*time.Second), 1, set); wire.CodeOf(err) != wire.CodeConflict {
			t.Errorf("the same once more: %v", err)
		}
		mustPropose(t, leader.engine, 1, "x")
	})
}

// A node that was removed while it was away gets a refusal that says so when it comes back and asks
// for votes.
func TestRemovedNodeIsNotified(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 4, 1)
		leader := c.leader(1)
		removed := c.other(leader)
		c.net.isolate(removed.id, true)
		must(t, leader.engine.Change(timeoutCtx(10*time.Second), 1, wire.OneChange(wire.ChangeRemove, removed.id)))
		time.Sleep(5 * time.Second)
		before, _ := leader.engine.GroupStatus(1)
		c.net.isolate(removed.id, false)
		time.Sleep(5 * time.Second)
		refused := eventsOf[GroupRefused](removed.events)
		if len(refused) == 0 || refused[0] != (GroupRefused{Group: 1, Peer: leader.id, Reason: wire.RefuseRemoved}) {
			t.Errorf("reported %v", refused)
		}
		if after, _ := leader.engine.GroupStatus(1); after.Term != before.Term {
			t.Errorf("it raised the term from %d to %d", before.Term, after.Term)
		}
	})
}

// A machine on disk may have applied membership changes that the log store has never recorded. They
// count in the status, and when a leader decides whether a candidate is a member.
func TestMembershipAheadOfTheStore(t *testing.T) {
	c := newCluster(t, 1)
	log := c.nodes[1].log
	log.create(0, wire.Membership{Voters: []wire.NodeID{1, 2}})
	set := wire.OneChange(wire.ChangePromote, 3)
	ch := wire.AppendChangeSet(nil, &set)
	err := log.Commit(
		[]wire.LogUpdate{{
			Group:        0,
			SetHardState: true,
			HardState:    wire.HardState{Term: 1, Commit: 1},
			Entries: []wire.Entry{
				{Index: 1, Term: 1, Kind: wire.EntryEmpty}, {Index: 2, Term: 1, Kind: wire.EntryChange, Data: ch},
			},
		}},
	)
	must(t, err)
	e, err := New(Config{Self: 1, Log: log, Transport: c.net.transport(1)})
	must(t, err)
	defer e.Kill()

	must(t, e.AddGroup(GroupConfig{ID: 0, Machine: &recordingMachine{}, Applied: 2}))
	if s, _ := e.GroupStatus(0); len(s.Voters) != 3 {
		t.Errorf("voters %v, the machine has applied the change that adds 3", s.Voters)
	}
}
