package recovery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// lastNode is node 1 of three, which wins every election at once. Group 1 is one of kv, and the
// others are keyspaces.
type lastNode struct {
	*peerrpc.Exchange
	// keepReply is the answer to each order to set replicas aside.
	keepReply keepReply
	view      *catalog.View
	edit      func(wire.GroupID, *ReplicaReport)

	mu     sync.Mutex
	orders map[wire.GroupID][]byte
}

func (n *lastNode) NodeID() wire.NodeID { return 1 }
func (n *lastNode) View() *catalog.View { return n.view }

func (n *lastNode) report(id wire.GroupID) ReplicaReport {
	n.mu.Lock()
	defer n.mu.Unlock()
	r := ReplicaReport{HasReplica: true, Top: level.Top, Machine: machinestate.KVMachine, Report: Report{
		Node:     1,
		Level:    level.Top,
		Removed:  ids{2, 3},
		Members:  wire.Membership{Voters: ids{1, 2, 3}},
		LastTerm: 1,
		Last:     9,
	}}
	if n.orders[id] != nil {
		r.Report.Leads = true
		r.Report.Members = wire.Membership{Index: 12, Voters: ids{1}}
	}
	n.edit(id, &r)
	return r
}

func newLastNode(groups int, edit func(wire.GroupID, *ReplicaReport)) *lastNode {
	n := &lastNode{
		Exchange: peerrpc.New(1, nil),
		view:     new(catalog.View),
		edit:     edit,
		orders:   map[wire.GroupID][]byte{},
	}
	n.view.Identity.NodeID = 1
	n.view.Topology.Nodes = []catalog.Node{
		{ID: 1, State: catalog.NodeActive}, {ID: 2, State: catalog.NodeRemoved}, {ID: 3, State: catalog.NodeRemoved},
	}
	for id := range wire.GroupID(groups + 1) {
		g := catalog.Group{ID: id, Members: wire.Membership{Voters: ids{1, 2, 3}}}
		if id > 1 {
			g.Name = fmt.Sprintf("%063d", id)
		}
		n.view.Groups = append(n.view.Groups, g)
	}

	replicasService.Serve(n, func(_ context.Context, _ wire.NodeID, q replicasRequest) (reply replicaReports, _ error) {
		for _, id := range q.Groups {
			reply.Reports = append(reply.Reports, n.report(id))
		}
		return reply, nil
	})
	keepService.Serve(n, func(context.Context, wire.NodeID, keepOrder) (keepReply, error) {
		return n.keepReply, nil
	})
	barrierService.Serve(n, func(context.Context, wire.NodeID, wire.GroupID) (peerrpc.None, error) {
		return peerrpc.None{}, nil
	})
	lead := func(_ context.Context, _ wire.NodeID, o GroupOrder) (peerrpc.None, error) {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.orders[o.Group] = append([]byte{}, o.First...)
		return peerrpc.None{}, nil
	}
	leadGroupService.Serve(n, lead)
	leadOwnGroupService.Serve(n, lead)
	return n
}

func TestAKeyspaceThatCannotBeElectedComesFromABackupThatHasAsMuch(t *testing.T) {
	for shipped, want := range map[wire.Index]string{6: ops.FromNothing, 7: ops.FromBackup} {
		n := newLastNode(2, func(_ wire.GroupID, r *ReplicaReport) { r.LastCommand = 7 })
		n.view.Groups[2].Members.Index = 30
		page, err := Groups{At: n, CompareBackup: func(context.Context, []ops.Remains) (ops.BackupComparison, error) {
			return ops.BackupComparison{
				Copies: map[wire.GroupID]ops.BackupCopy{1: {Index: 9}, 2: {Index: shipped}},
			}, nil
		}}.Plan(t.Context(), ops.LostGroups{})
		if err != nil || page.Groups[0].From != ops.FromSurvivor || page.Groups[1].From != want {
			t.Errorf("with a backup up to entry %d: %+v, %v", shipped, page.Groups, err)
		}
	}
}

// The backup has nothing under the temporary name, so a restore of that name would be no help.
func TestALostUnfinishedRestoreIsNamed(t *testing.T) {
	n := newLastNode(3, func(_ wire.GroupID, r *ReplicaReport) { r.HasReplica = false })
	n.view.Groups[2].Name, n.view.Groups[2].Until = "shop-restoring-abcdef", 1
	n.view.Groups[3].Name = "shop-restoring-backup"
	page, err := Groups{At: n}.Plan(t.Context(), ops.LostGroups{})
	testenv.Must(t, err)
	for i, want := range map[int]string{1: "unfinished restore", 2: "keyspace restore shop-restoring-backup"} {
		if g := page.Groups[i]; !strings.Contains(g.Problem, want) {
			t.Errorf("%s has the problem %q, want one with %q", g.Keyspace, g.Problem, want)
		}
	}
}

func TestAQuorumThatNeedsABrokenReplicaIsNamed(t *testing.T) {
	g := catalog.Group{Name: "shop", Members: wire.Membership{Voters: ids{1, 2, 3}}}
	broken := ReplicaReport{Report: Report{Fault: "damaged"}}
	err := whyStalled(&g, map[wire.NodeID]ReplicaReport{1: {}, 2: broken})
	if err == nil || !strings.Contains(err.Error(), "node 2") || !strings.Contains(err.Error(), "restore shop") {
		t.Errorf("with one voter lost and one broken: %v", err)
	}
	for _, answers := range []map[wire.NodeID]ReplicaReport{
		{1: {}, 2: {}}, {1: {}, 2: {}, 3: broken}, {1: {Closed: true}, 2: broken},
	} {
		if err := whyStalled(&g, answers); err != nil {
			t.Errorf("%+v: %v", answers, err)
		}
	}
}

func TestWhichGroupsANodeRecovers(t *testing.T) {
	none := func(wire.GroupID, *ReplicaReport) {}
	only := func(id wire.GroupID, edit func(*ReplicaReport)) func(wire.GroupID, *ReplicaReport) {
		return func(g wire.GroupID, r *ReplicaReport) {
			if g == id {
				edit(r)
			}
		}
	}
	type groups = []wire.GroupID
	for name, c := range map[string]struct {
		edit              func(wire.GroupID, *ReplicaReport)
		ahead, unreadable bool
		withoutBackup     bool
		elected, done     groups
		problem           string
		newTimelines      int
	}{
		"all": {edit: none, elected: groups{1, 2, 3}, done: groups{1, 2, 3}},
		"a broken replica": {
			edit:    only(2, func(r *ReplicaReport) { r.Report.Fault = "left closed" }),
			elected: groups{1, 3},
			done:    groups{1, 3},
			problem: "left closed",
		},
		"no replica": {
			edit:    only(2, func(r *ReplicaReport) { r.HasReplica = false }),
			elected: groups{1, 3},
			done:    groups{1, 3},
			problem: "no replica is left",
		},
		"being deleted": {edit: only(2, func(r *ReplicaReport) { r.Closed = true }), elected: groups{1, 3}, done: groups{1, 2, 3}},
		"a slow election": {
			edit:    only(2, func(r *ReplicaReport) { r.Report.Members.Outgoing = ids{1, 2, 3} }),
			elected: groups{1, 2, 3},
			done:    groups{1, 3},
		},
		"not yet refused": {
			edit:    only(2, func(r *ReplicaReport) { r.Report.Connected = ids{3} }),
			elected: groups{1, 3},
			done:    groups{1, 3},
			problem: "does not refuse",
		},
		"an own machine":    {edit: only(1, func(r *ReplicaReport) { r.Machine = machinestate.OwnMachine }), elected: groups{1, 2, 3}, done: groups{1, 2, 3}},
		"the backup's":      {edit: none, ahead: true, elected: groups{1, 3}, done: groups{1, 3}, problem: "the backup has more"},
		"given up":          {edit: none, ahead: true, withoutBackup: true, elected: groups{1, 2, 3}, done: groups{1, 2, 3}, newTimelines: 1},
		"unreadable":        {edit: none, unreadable: true, problem: "cannot be read"},
		"unreadable, known": {edit: none, unreadable: true, withoutBackup: true, elected: groups{1, 2, 3}, done: groups{1, 2, 3}, newTimelines: 1},
		"below the minimum serving level": {
			edit:    func(_ wire.GroupID, r *ReplicaReport) { r.Report.Level = level.MinServing - 1 },
			elected: groups{1},
			done:    groups{1},
			problem: "not at upgrade level",
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			const shipped = 5e12 // ahead of the bubble's clock
			n, newTimelines := newLastNode(3, c.edit), 0
			d := Groups{At: n}
			d.CompareBackup = func(context.Context, []ops.Remains) (ops.BackupComparison, error) {
				if c.unreadable {
					return ops.BackupComparison{}, errors.New("down")
				}
				return ops.BackupComparison{
					Copies: map[wire.GroupID]ops.BackupCopy{2: {Group: 2, Ahead: c.ahead}, 3: {Revision: shipped}},
				}, nil
			}
			d.PrepareBackup = func(context.Context, wire.GroupID, wire.Index) (bool, error) {
				newTimelines++
				return true, nil
			}

			reply, err := d.Recover(testenv.Context(t, 10*time.Second), ops.LostGroups{
				Groups:        groups{1, 2, 3},
				WithoutBackup: c.withoutBackup,
			})
			testenv.Must(t, err)
			for _, g := range reply.Groups {
				elected, done := n.orders[g.Group] != nil, slices.Contains(c.done, g.Group)
				if elected != slices.Contains(c.elected, g.Group) || g.Done != done ||
					(done || c.problem == "") != (g.Problem == "") ||
					!done && !strings.Contains(g.Problem, c.problem) {
					t.Errorf("%s: elected %v: %+v", name, elected, g)
				}
			}

			var fields [3]int64
			first := n.orders[3]
			if first != nil &&
				!c.unreadable &&
				(mvccwire.Decode(first[1:], fields[:], nil) != nil || fields[1] <= shipped) {
				t.Errorf("%s: the keyspace goes on at revision %d", name, fields[1])
			}
			if len(reply.Groups) != 3 || newTimelines != c.newTimelines {
				t.Errorf("%s: %d groups, and %d new timelines of the backup", name, len(reply.Groups), newTimelines)
			}
		})
	}
}

// The backup has the keyspace under the name that it had before it was set aside and resumed. To
// prefer that copy would delete a keyspace that is in use.
func TestAKeyspaceThatWasResumedBelowMinLevelStays(t *testing.T) {
	n := newLastNode(2, func(wire.GroupID, *ReplicaReport) {})
	n.view.Groups[2].Name, n.view.Groups[2].FormerName = "shop"+catalog.ReplacedSuffix(2), "shop"
	page, err := Groups{At: n, CompareBackup: func(context.Context, []ops.Remains) (ops.BackupComparison, error) {
		saved := ops.BackupCopy{Group: 2, Name: "shop", Index: 20, Ahead: true}
		return ops.BackupComparison{Copies: map[wire.GroupID]ops.BackupCopy{2: saved}}, nil
	}}.Plan(t.Context(), ops.LostGroups{})
	if err != nil || page.Groups[1].From != ops.FromSurvivor {
		t.Errorf("%+v, %v", page.Groups, err)
	}
}

func TestTheLastFilesOfAGroupAreNotGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newLastNode(1, func(_ wire.GroupID, r *ReplicaReport) { r.Report.Fault = "damaged" })
		n.view.Groups[1].Lost = ids{1}
		n.keepReply = keepReply{Failed: []wire.GroupID{1}, Why: "the disk is full"}
		ctx, gs := testenv.Context(t, time.Minute), Groups{At: n}

		plan, err := gs.Plan(ctx, ops.LostGroups{})
		if err != nil || len(plan.Groups) != 1 || !strings.Contains(plan.Groups[0].Problem, "the last copy") {
			t.Errorf("the plan: %+v, %v", plan.Groups, err)
		}
		kept, err := gs.Recover(ctx, ops.LostGroups{KeepReplaced: []wire.GroupID{1}})
		if err != nil || len(kept.Groups) != 1 || !strings.Contains(kept.Groups[0].Problem, "the disk is full") {
			t.Errorf("setting them aside: %+v, %v", kept.Groups, err)
		}
	})
}

func TestAForcedReplacementWaitsOnlyForWhatCanBeMended(t *testing.T) {
	failed := []wire.GroupID{1}
	for name, c := range map[string]struct {
		reply  keepReply
		unkept ids
		fails  bool
		accept bool
	}{
		"kept":        {unkept: ids{2}},
		"own files":   {reply: keepReply{Failed: failed, OwnFiles: true}, fails: true},
		"accepted":    {reply: keepReply{Failed: failed, OwnFiles: true}, accept: true, unkept: ids{1, 2}},
		"a full disk": {reply: keepReply{Failed: failed}, accept: true, fails: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newLastNode(1, func(wire.GroupID, *ReplicaReport) {})
			n.view.Topology.Nodes[1].State = catalog.NodeActive // node 2 is only down
			n.keepReply = c.reply
			unkept, err := KeepWherePossible(testenv.Context(t, time.Minute), n, 1, ids{1}, c.accept)
			if (err != nil) != c.fails || !slices.Equal(unkept, c.unkept) {
				t.Errorf("%s: not kept at %v, %v", name, unkept, err)
			}
		})
	}
}
