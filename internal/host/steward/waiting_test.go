package steward

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// gatedMeta is a fakeMeta whose quorum can be lost, and that lets a test act before a proposal.
type gatedMeta struct {
	*fakeMeta
	noQuorum      bool
	beforePropose func()
}

func (m *gatedMeta) CatchUp(ctx context.Context) error {
	if m.noQuorum {
		<-ctx.Done()
	}
	return ctx.Err()
}

func (m *gatedMeta) ProposeMeta(ctx context.Context, command []byte) ([]byte, error) {
	if before := m.beforePropose; before != nil {
		m.beforePropose = nil
		before()
	}
	return m.fakeMeta.ProposeMeta(ctx, command)
}

// memberOfFive is node 5 of five nodes, whose directories all have the generation 5. Group 1 has
// the given voters.
type memberOfFive struct {
	*Steward
	meta  *gatedMeta
	peers map[wire.NodeID]wire.Generation
}

func newMemberOfFive(voters ...wire.NodeID) *memberOfFive {
	m := &memberOfFive{meta: &gatedMeta{fakeMeta: &fakeMeta{}}, peers: map[wire.NodeID]wire.Generation{}}
	all := []wire.NodeID{1, 2, 3, 4, 5}
	view := &m.meta.view
	for _, id := range all {
		n := catalog.Node{ID: id, Addr: "n:" + id.String(), Generation: 5, State: catalog.NodeActive}
		view.Topology.Nodes = append(view.Topology.Nodes, n)
	}
	view.Groups = []catalog.Group{catalog.Group{Voters: all}.Founded(), catalog.Group{ID: 1, Voters: voters}.Founded()}
	m.Steward = New(Config{Self: 5, Meta: m.meta, Peers: func() map[wire.NodeID]wire.Generation { return m.peers }})
	return m
}

func emptyDirectoryOf(id wire.NodeID) *admitRequest {
	return &admitRequest{Node: id, Generation: 9, Addr: "n:" + id.String(), Version: catalog.MarkVersion("v1")}
}

// admits lets node id ask with an empty directory, and reports whether that is now registered.
func (m *memberOfFive) admits(t *testing.T, id wire.NodeID) bool {
	t.Helper()
	err := m.admit(t.Context(), emptyDirectoryOf(id))
	n, _ := m.meta.View().Topology.Find(id)
	admitted := n.Generation == 9
	if admitted != (err == nil) || admitted == m.lists(id) || (err != nil && wire.CodeOf(err) != wire.CodeOverloaded) {
		t.Errorf("node %d is admitted: %v, is listed as waiting: %v, and is told: %v", id, admitted, m.lists(id), err)
	}
	return admitted
}

func (m *memberOfFive) lists(id wire.NodeID) bool {
	return slices.ContainsFunc(m.Waiting(), func(c catalog.AdmitNode) bool { return c.ID == id })
}

// No peer is connected in any row, so a voter counts although it is down.
func TestEmptyDirectoryIsAdmittedOnlyIfMajoritiesHold(t *testing.T) {
	type ids = []wire.NodeID
	for name, c := range map[string]struct {
		voters, lost ids
		damaged      bool // node 1's lost replica is still on its disk
		admitted     bool
	}{
		"two of three are left":      {voters: ids{1, 2, 3}, admitted: true},
		"it has no replica":          {voters: ids{2}, admitted: true},
		"it has the only replica":    {voters: ids{1}},
		"it is one of two":           {voters: ids{1, 2}},
		"another is not rebuilt":     {voters: ids{1, 2, 3}, lost: ids{2}},
		"three of five are left":     {voters: ids{1, 2, 3, 4, 5}, lost: ids{2}, admitted: true},
		"it has the last copy":       {voters: ids{1, 2, 3}, lost: ids{2, 3}},
		"its replica went before":    {voters: ids{1, 2, 3}, lost: ids{1, 2}, admitted: true},
		"its replica is only rotten": {voters: ids{1, 2, 3}, lost: ids{1, 2}, damaged: true},
	} {
		m := newMemberOfFive(c.voters...)
		m.meta.view.Groups[1].Lost = c.lost
		if c.damaged {
			m.meta.view.Groups[1].Left = []catalog.Since{{Node: 1, Index: 1}}
		}
		if got := m.admits(t, 1); got != c.admitted {
			t.Errorf("%s: admitted: %v", name, got)
		}
	}
}

func TestTwoAdmissionsDoNotPassOnOneCount(t *testing.T) {
	m := newMemberOfFive(1, 2, 3)
	overtaken := false
	m.meta.beforePropose = func() { overtaken = m.admits(t, 2) }
	if m.admits(t, 1) || !overtaken {
		t.Errorf("the lost voters are %v, want node 2", m.meta.View().Groups[1].Lost)
	}
}

func TestNoAdmissionIsProposedWithoutAQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMemberOfFive(1, 2, 3)
		m.meta.noQuorum = true
		if m.admits(t, 1) || m.meta.count() > 0 {
			t.Errorf("%d commands were proposed", m.meta.count())
		}
		m.meta.noQuorum = false
		if !m.admits(t, 1) {
			t.Error("the node is not admitted once the quorum is back")
		}
	})
}

func TestNodeIsListedOnlyWhileItWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMemberOfFive(1)
		ask := func(from wire.NodeID) {
			if m.HandleJoinWithoutQuorum(from, emptyDirectoryOf(1).append(nil)) == nil {
				t.Error("a member without a quorum has agreed")
			}
		}
		ask(2)
		if m.lists(1) {
			t.Error("node 2 has got node 1 listed")
		}
		ask(1)
		if !m.lists(1) {
			t.Error("node 1 is not listed")
		}
		time.Sleep(waitingLife + time.Second)
		if m.lists(1) {
			t.Error("a node that has stopped asking is listed")
		}

		ask(1)
		m.peers[1] = 5
		if m.lists(1) {
			t.Error("a node that is back on its directory is listed")
		}
	})
}

// newMemberWithFragileGroup is newMemberOfFive at level 9, where group 1 is a keyspace with as many
// voters as its replication, and replace-after is a minute.
func newMemberWithFragileGroup(voters ...wire.NodeID) *memberOfFive {
	m := newMemberOfFive(voters...)
	v := &m.meta.view
	v.Upgraded, v.Finalized = true, level.Version09
	v.Settings.Replication = 3
	v.Groups[0].Settings.ReplaceAfter = 60
	v.Groups[1].Name, v.Groups[1].Settings.Replication = "small", uint64(len(voters))
	return m
}

// admitsAfter lets node 1 ask every ten seconds, and returns when it is admitted, or 0 for never.
func (m *memberOfFive) admitsAfter(t *testing.T) time.Duration {
	t.Helper()
	for waited := time.Duration(0); waited < 5*time.Minute; waited += 10 * time.Second {
		if m.admits(t, 1) {
			return waited
		}
		time.Sleep(10 * time.Second) // between two requests of the node
	}
	return 0
}

func TestOnlyAFragileGroupEndsTheWaitAfterReplaceAfter(t *testing.T) {
	type ids = []wire.NodeID
	for name, row := range map[string]struct {
		voters ids
		edit   func(*catalog.View)
		want   time.Duration
	}{
		"one replica":  {voters: ids{1}, want: time.Minute},
		"two replicas": {voters: ids{1, 2}, want: time.Minute},
		"the cluster's replication": {voters: ids{1}, want: time.Minute, edit: func(v *catalog.View) {
			v.Settings.Replication, v.Groups[1].Settings.Replication = 1, 0
		}},
		"it is to have three": {voters: ids{1, 2}, edit: func(v *catalog.View) { v.Groups[1].Settings.Replication = 3 }},
		"another group needs it": {voters: ids{1}, edit: func(v *catalog.View) {
			v.Groups = append(v.Groups, catalog.Group{ID: 2, Voters: ids{1, 2, 3}, Lost: ids{2}}.Founded())
		}},
		"group 0 needs it": {voters: ids{1}, edit: func(v *catalog.View) {
			v.Settings.Replication, v.Groups[0].Members.Voters = 1, ids{1, 5}
		}},
		"replace-after off": {voters: ids{1}, edit: func(v *catalog.View) { v.Groups[0].Settings.ReplaceAfter = catalog.Never }},
		"maintenance":       {voters: ids{1}, edit: func(v *catalog.View) { v.Groups[0].Settings.Maintenance = ids{1} }},
		"level 8":           {voters: ids{1}, edit: func(v *catalog.View) { v.Finalized = level.Version08 }},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newMemberWithFragileGroup(row.voters...)
			if row.edit != nil {
				row.edit(&m.meta.view)
			}
			if got := m.admitsAfter(t); got != row.want {
				t.Errorf("%s: admitted after %v, want %v", name, got, row.want)
			}
			if g := m.meta.View().Groups[1]; g.Hosted(1) != (row.want == 0) {
				t.Errorf("%s: the lost voters are %v", name, g.Lost)
			}
		})
	}
}

func TestWaitForAFragileGroupBeginsAgainOnceTheVolumeWasBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMemberWithFragileGroup(1)
		m.admits(t, 1)
		time.Sleep(20 * time.Second) // part of replace-after passes
		m.peers[1] = 5
		m.forgetOutdatedRequests()
		delete(m.peers, 1)
		if got := m.admitsAfter(t); got != time.Minute {
			t.Errorf("admitted after %v", got)
		}
	})
}

func TestWaitForAFragileGroupGoesOnWhileTheMachineIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMemberWithFragileGroup(1)
		m.admits(t, 1)
		time.Sleep(time.Minute) // the node has stopped asking
		if len(m.Waiting()) != 0 {
			t.Error("a node that has stopped asking is listed as waiting")
		}
		if !m.admits(t, 1) {
			t.Error("the next machine waits anew")
		}
	})
}

// Node 2 is admitted just before node 1's wait ends, and the two are a majority of group 2.
func TestLateAdmissionCostsNoOtherGroupItsMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMemberWithFragileGroup(1)
		v := &m.meta.view
		v.Groups = append(v.Groups, catalog.Group{ID: 2, Voters: []wire.NodeID{1, 2, 3}}.Founded())
		overtaken := false
		m.meta.beforePropose = func() { overtaken = m.admits(t, 2) }
		if m.admitsAfter(t) != 0 || !overtaken {
			t.Errorf("the lost voters are %v, want node 2", m.meta.View().Groups[2].Lost)
		}
	})
}
