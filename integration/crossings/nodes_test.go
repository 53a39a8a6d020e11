//go:build integration

package crossings

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
)

// unusedAddress is one on the simulated network at which nothing listens.
func unusedAddress(id flotilla.NodeID) string { return fmt.Sprint("127.0.0.1:", 2000+id) }

func (w *crossing) partitioned() bool { return w.heal != nil }

func (w *crossing) member(id flotilla.NodeID) catalog.Node {
	n, _ := w.view().Topology.Find(id)
	return n
}

func (w *crossing) draining() []flotilla.NodeID {
	return filtered(w.in(up), func(id flotilla.NodeID) bool { return w.member(id).State == catalog.NodeDraining })
}

func (w *crossing) takingReplicas() []flotilla.NodeID {
	return filtered(w.in(up), func(id flotilla.NodeID) bool { return w.member(id).State == catalog.NodeActive })
}

func (w *crossing) takesGroups() bool { return len(w.takingReplicas()) > 0 }

// spareGroups are those of kv that hold no keys.
func (w *crossing) spareGroups() (ids []flotilla.GroupID) {
	for g := range w.view().Live() {
		if g.ID != 0 && g.Kind == "" && g.ID != w.kvGroup() {
			ids = append(ids, g.ID)
		}
	}
	return ids
}

// anyGroupWithQuorum draws one among those of the keyspaces, kv and the catalog.
func (w *crossing) anyGroupWithQuorum() flotilla.GroupID {
	ids := []flotilla.GroupID{0, w.kvGroup()}
	for _, k := range filtered(w.tenants, (*tenant).exists) {
		ids = append(ids, k.group)
	}
	id := oneOf(w, filtered(ids, w.hasQuorum)...)
	w.note("%d", id)
	return id
}

func (w *crossing) drawNode(among []flotilla.NodeID) flotilla.NodeID {
	id := oneOf(w, among...)
	w.note("node %d", id)
	return id
}

var memberSteps = []crossingStep{
	{"join", nil, func(w *crossing, _ *tenant) int {
		return weightIf(
			w.administrable() && !w.partitioned() && len(w.in(up, down)) < 5,
			2+weightIf(len(w.in(up, down)) < 3, 150),
		)
	}, func(w *crossing, _ *tenant) {
		for joined := false; !joined || len(w.in(up, down)) < 3; joined = true {
			id := w.cluster.Join()
			w.note("node %d", id)
			w.started(id)
		}
		w.dropNativeClient() // its endpoints may all be lost before it learns of the new nodes
	}},
	{"member add", rows(ops.AddNode), onCluster(1, always), func(w *crossing, _ *tenant) {
		id := flotilla.NodeID(100 + len(w.history))
		w.note("node %d", id)
		w.must(w.give(func(ctx context.Context, c *client.Client) error {
			return c.AddNode(ctx, id, unusedAddress(id))
		}))
		w.nodes[id] = listed
	}},
	{"member remove", rows(ops.RemoveNode), onCluster(2, func(w *crossing) bool {
		return len(w.takingReplicas()) >= 3 && !w.partitioned() && !w.lacksQuorum()
	}), (*crossing).removeGently},
	{
		"member remove --unsafe-force",
		rows(ops.ForceRemoveNode),
		onCluster(5, func(w *crossing) bool { return len(w.in(down, listed)) > 0 }),
		func(w *crossing, _ *tenant) {
			id := w.drawNode(w.in(down, listed))
			w.ask(nil, "maintenance")
			if w.unlessRefused(w.give(callFor((*client.Client).ForceRemoveNode, id)), protocol.ClassFenced) {
				w.nodes[id] = removed
			}
		},
	},
	{
		"member drain",
		rows(ops.DrainNode),
		onCluster(2, func(w *crossing) bool { return len(w.takingReplicas()) >= 3 }),
		func(w *crossing, _ *tenant) {
			w.must(w.give(callFor((*client.Client).DrainNode, w.drawNode(w.in(up)))))
		},
	},
	{
		"member drain --undo",
		rows(ops.UndrainNode),
		onCluster(6, func(w *crossing) bool { return len(w.draining()) > 0 }),
		func(w *crossing, _ *tenant) {
			w.must(w.give(callFor((*client.Client).UndrainNode, w.drawNode(w.draining()))))
		},
	},
	// The node later starts at its old address, against the manual. It then dials the others.
	{
		"member replace-address",
		rows(ops.MoveNode),
		onCluster(2, func(w *crossing) bool { return len(w.in(down, listed)) > 0 }),
		func(w *crossing, _ *tenant) {
			id := w.drawNode(w.in(down, listed))
			w.must(w.give(func(ctx context.Context, c *client.Client) error {
				return c.MoveNode(ctx, id, unusedAddress(1000+id))
			}))
		},
	},
	{"group create", rows(ops.CreateGroup), onCluster(2, (*crossing).takesGroups), func(w *crossing, _ *tenant) {
		w.must(w.give(func(ctx context.Context, c *client.Client) error {
			return errOf(c.CreateGroup(ctx, "", nil))
		}))
	}},
	{
		"group delete",
		rows(ops.DeleteGroup),
		onCluster(3, func(w *crossing) bool { return slices.ContainsFunc(w.spareGroups(), w.hasQuorum) }),
		func(w *crossing, _ *tenant) {
			id := oneOf(w, filtered(w.spareGroups(), w.hasQuorum)...)
			w.must(w.give(callFor((*client.Client).DeleteGroup, id)))
		},
	},
	{
		"group delete --unsafe-force",
		rows(ops.ForceDeleteGroup),
		onCluster(3, func(w *crossing) bool { return len(w.spareGroups()) > 0 }),
		func(w *crossing, _ *tenant) {
			w.must(w.give(callFor((*client.Client).ForceDeleteGroup, oneOf(w, w.spareGroups()...))))
		},
	},
	{"group transfer", rows(ops.Transfer), onCluster(2, always), func(w *crossing, _ *tenant) {
		group := w.anyGroupWithQuorum()
		_, r := w.furthest(group)
		to := w.drawNode(filtered(r.Members.Voters, func(id flotilla.NodeID) bool { return w.nodes[id] == up }))
		err := w.give(func(ctx context.Context, c *client.Client) error { return c.TransferLeader(ctx, group, to) })
		w.unlessRefused(err, protocol.ClassPrecondition) // the voters may be moving
	}},
	{"group snapshot", rows(ops.Snapshot), onCluster(3, always), func(w *crossing, _ *tenant) {
		group := w.anyGroupWithQuorum()
		at, _ := w.furthest(group)
		// A client sends this request to the node's registered address.
		if id := at.Host.NodeID(); w.listensElsewhere(id) {
			w.note("(node %d does not listen at its address)", id)
			return
		}
		request := protocol.Admin{Op: protocol.OpSnapshot, Node: at.Host.NodeID(), Group: group}
		w.must(w.giveAt(w.nativeClient, brief, func(ctx context.Context, c *client.Client) error {
			return errOf(c.Administer(ctx, request))
		}))
	}},
}

func (w *crossing) removeGently(*tenant) {
	id := w.drawNode(w.in(up, down, listed))
	w.ask(nil, "maintenance")
	// After an interrupted attempt, the node itself may have left already.
	at := w.operator
	if others := filtered(w.in(up), func(n flotilla.NodeID) bool { return n != id }); w.disturbsNext && len(others) > 0 {
		at = func() *client.Client { return w.operatorAt(oneOf(w, others...)) }
	}
	err := w.giveAt(at, lengthy, callFor((*client.Client).RemoveNode, id))
	if w.unlessRefused(err, protocol.ClassFenced) {
		w.awaitRemoval(id)
	}
}

// removeMember is removeGently for a removal that must not be refused.
func (w *crossing) removeMember(id flotilla.NodeID) {
	w.note("node %d", id)
	w.ask(nil, "maintenance")
	w.must(w.operator().RemoveNode(w.ctx(), id))
	w.awaitRemoval(id)
}

func (w *crossing) awaitRemoval(id flotilla.NodeID) {
	w.eventually(time.Second, func() error {
		if n := w.member(id); n.State != catalog.NodeRemoved {
			return fmt.Errorf("node %d is still %v", id, n.State)
		}
		return nil
	})
	if w.nodes[id] == up {
		w.kill(id)
	}
	w.nodes[id] = removed
}

// when returns the weight function of a fault.
func when(weight int, applies func(*crossing) bool) func(*crossing, *tenant) int {
	return func(w *crossing, _ *tenant) int { return weightIf(applies(w), weight) }
}

var faultSteps = []crossingStep{
	{"crash", nil, when(5, func(w *crossing) bool { return len(w.in(up)) > 1 }), func(w *crossing, _ *tenant) {
		w.kill(w.drawNode(w.in(up)))
		w.awaitElections()
	}},
	{"restart", nil, when(6, func(w *crossing) bool { return len(w.in(down)) > 0 }), func(w *crossing, _ *tenant) {
		w.restart(w.drawNode(w.in(down)))
		w.awaitElections()
	}},
	{"reboot", nil, when(3, always), func(w *crossing, _ *tenant) {
		id := w.drawNode(w.in(up))
		w.kill(id)
		w.restart(id)
		w.awaitElections()
	}},
	{"cold start", nil, when(2, always), (*crossing).coldStart},
	// Healing ends all partitions of the network, so only one site has one at a time.
	{"partition", nil, when(14, func(w *crossing) bool {
		return !slices.ContainsFunc(w.sites, (*crossing).partitioned) && len(w.in(up)) > 2
	}), func(w *crossing, _ *tenant) {
		w.cutOff(someOf(w, 1+w.random.IntN((len(w.in(up))-1)/2), w.in(up)))
	}},
	{"heal", nil, when(8, (*crossing).partitioned), func(w *crossing, _ *tenant) {
		w.endPartition()
		w.awaitElections()
	}},
	// The nodes that were cut off have missed all steps since.
	{"lose the operator's side", nil, when(30, (*crossing).partitioned), func(w *crossing, _ *tenant) {
		w.lose(w.in(up))
		w.endPartition()
		w.awaitElections()
	}},
	{
		"lose most nodes",
		nil,
		when(6, func(w *crossing) bool { return len(w.in(up)) > 2 && !w.partitioned() }),
		func(w *crossing, _ *tenant) {
			running := w.in(up)
			w.lose(someOf(w, 2+w.random.IntN(len(running)-2), running))
			w.awaitElections()
		},
	},
	{"bucket fails", nil, when(3, (*crossing).backupRuns), func(w *crossing, _ *tenant) {
		w.must(os.Rename(w.bucket, w.bucket+".away"))
		w.bucketAway = true
	}},
	{"bucket returns", nil, when(12, func(w *crossing) bool { return w.bucketAway }), func(w *crossing, _ *tenant) {
		w.must(os.Rename(w.bucket+".away", w.bucket))
		w.bucketAway = false
	}},
}

// awaitElections sleeps until a group that has lost its leader has most likely elected another.
func (w *crossing) awaitElections() { time.Sleep(2 * crossingElection) }

func (w *crossing) kill(id flotilla.NodeID) {
	w.closeWays(id)
	dir := w.cluster.Node(id).Dir
	w.cluster.Kill(id)
	w.must(w.machines.check(func(r replicaAt) bool { return r.dir == dir }))
	w.nodes[id] = down
	w.interrupt(func(*modelClient) bool { return true })
}

func (w *crossing) restart(id flotilla.NodeID) {
	if err := w.cluster.TryRestart(id); err != nil {
		w.must(errors.Join(fmt.Errorf("node %d does not start", id), err))
	}
	w.started(id)
}

// listensElsewhere reports whether a node has got an address at which it never starts. A client
// that needs this very node cannot reach it.
func (w *crossing) listensElsewhere(id flotilla.NodeID) bool {
	return w.member(id).Addr == unusedAddress(1000+id)
}

func (w *crossing) coldStart(*tenant) {
	running := w.in(up)
	for _, id := range running {
		w.kill(id)
	}
	for _, id := range running {
		w.restart(id)
	}
	w.awaitElections()
}

// lose kills nodes right after a write to each keyspace, which the backup is unlikely to have.
func (w *crossing) lose(ids []flotilla.NodeID) {
	w.note("%v", ids)
	for _, k := range filtered(w.tenants, w.serves) {
		_ = w.put(w.anyNode(), k) // the model notes whether it was acknowledged
	}
	if len(w.ownGroups) > 0 {
		w.writeOwnGroups()
		w.pauseSubscribers()
	}
	for _, id := range ids {
		w.kill(id)
	}
}

// cutOff begins a partition between some nodes and the operator's side.
func (w *crossing) cutOff(side []flotilla.NodeID) {
	w.note("%v", side)
	w.heal = w.cluster.Partition(side...)
	for _, id := range side {
		w.nodes[id] = cutOff
	}
	w.dropOperators()
	w.awaitElections()
}

func (w *crossing) endPartition() {
	w.heal()
	w.heal = nil
	for _, id := range w.in(cutOff) {
		w.nodes[id] = up
	}
	w.dropOperators()
	w.interrupt(func(*modelClient) bool { return true })
}
