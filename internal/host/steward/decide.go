package steward

import (
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/raft/wire"
)

// Observation is what a node knows when its steward decides what to do. It is the input of Decide.
//
// The catalog (View) says which nodes are wanted in each group. Decide compares that with the
// node's replicas, and returns tasks for three roles:
//   - Every node creates and removes its own replicas, reports damaged ones, and cleans up after
//     imports. An import makes a new group from a saved state.
//   - The leader of a group takes it one step towards its wanted members and its preferred leader.
//   - The leader of group 0 plans which nodes are wanted.
//
// Package placement has the rules, and this file turns their results into tasks. A Task is a list
// of actions, which are run in order. The action Propose proposes a command to group 0.
//
// Planning is costly, so it is repeated only if its input has changed. The field Balanced tells
// Decide whether the catalog's nodes or groups have changed since the last plan, and the field
// Weighed whether the nodes have reported new load.
type Observation struct {
	Self wire.NodeID
	View *catalog.View
	// Groups are the groups to decide on, sorted, or nil for all groups. Replicas, which are this
	// node's replicas, and Strays need to cover only these.
	Groups   []wire.GroupID
	Replicas []Replica
	// Alive reports whether a node is connected.
	Alive func(wire.NodeID) bool
	// Importing reports whether this process is running the import that token identifies. If the
	// function is nil, no import is cancelled.
	Importing func(token uint64) bool
	// Strays are the groups that have snapshots on this node but no replica.
	Strays []wire.GroupID
	// RunningImports counts the imports that this process is running. It must be read after Strays,
	// so that it includes any running import whose snapshot is among them.
	RunningImports int
	// CanReplaceDisk is true if the node can perform the action ReplaceDisk.
	CanReplaceDisk bool
	// Planning is true if Decide must not make a new plan, for example because the task of the last
	// plan is still running.
	Planning bool
	// Bulk says when to make a bulk plan, which places many groups at a time.
	Bulk placement.Bulk
	// Conditions are what a plan needs to know beyond the catalog, such as which nodes are down.
	Conditions placement.Conditions
	// Balanced is the latest version of the topology that needed no new placements: the previous
	// Decision.Balanced, or 0 if the Conditions have changed since.
	Balanced uint64
	// Weighed is true if the nodes have reported their load since a Decision last evaluated it.
	Weighed bool

	// dueForRemoval are the dead members that have held nothing for the time of remove-after.
	dueForRemoval []wire.NodeID
	// belowMinLevel says that the node must delete no group, because it does not serve yet.
	belowMinLevel bool
}

// Decision is what a node has to do now.
type Decision struct {
	// Tasks are in order of priority. If several have the same Key, only the first is started.
	Tasks []Task
	// Waiting are the groups to examine again after a while. They may come to need a task without
	// any event that would make the steward look at them.
	Waiting []wire.GroupID
	// Balanced is the latest version of the topology that needed no new placements. The caller
	// passes it to the next Observation, so that this version is not planned again.
	Balanced uint64
	// Weighed is true if this Decision has evaluated the new reports of load (see
	// Observation.Weighed).
	Weighed bool
}

// Decide returns everything that a node has to do to match the catalog. It has no side effects and
// reads no clock. Steward.Run and the host simulator both carry out its tasks.
func Decide(o *Observation) Decision {
	d := Decision{
		Tasks:    slices.Concat(o.repairTasks(), o.importTasks(), o.replicaTasks(), o.deadMemberTasks()),
		Balanced: o.Balanced,
	}
	// Keep examining the deleted groups that have left files here, until those are removed.
	d.Waiting = placement.Leftovers(o.View, o.Strays)
	for i := range o.Replicas {
		r := &o.Replicas[i]
		// A group is deleted in two steps: it is closed through its own log, and then deleted in
		// the catalog. The node that closed it may have failed since, so every replica proposes the
		// second step.
		if g, found := o.View.FindGroup(r.Group); r.Closed && found && !g.Deleted && !o.belowMinLevel {
			deletion := Propose{catalog.DeleteGroup{ID: r.Group}}
			d.Tasks = append(d.Tasks, groupTask(r.Group, "finish the deletion", deletion))
		}
		if r.Out { // it is out of service, and may yet turn out to be damaged
			d.Waiting = append(d.Waiting, r.Group)
		}
		if !r.Leads || r.Out {
			continue
		}

		d.Tasks = append(d.Tasks, o.leaderTasks(r)...)
		if o.isConverging(r) {
			d.Waiting = append(d.Waiting, r.Group)
		}
		if r.Group == wire.MetadataGroup && !o.Planning {
			o.addPlanTasks(&d)
		}
	}
	return d
}

// addPlanTasks adds to d the placements that the leader of group 0 has to propose. It rebalances
// for load only when the groups need no other change.
func (o *Observation) addPlanTasks(d *Decision) {
	// addPlanTask adds a task that carries out a whole plan with the one action a.
	addPlanTask := func(what string, a Action) {
		d.Tasks = append(d.Tasks, Task{
			Key:     PlanKey(),
			What:    what,
			Actions: []Action{a},
			backoff: backoffAfterError,
		})
	}
	// The topology has changed since it was last found balanced. Try a bulk plan, which is for many
	// changes in a large cluster, and then an ordinary plan.
	if o.View.Topology.Version != o.Balanced {
		if bulk := o.Conditions.PlanBulk(o.View, o.Bulk); len(bulk) > 0 {
			addPlanTask("plan placements", PlaceAll{o.View, bulk})
			return
		}
		if changes := o.Conditions.Plan(o.View); len(changes) > 0 {
			d.Tasks = append(d.Tasks, planTask(o.View.Topology.Version, changes))
			return
		}
		d.Balanced = o.View.Topology.Version
	}

	d.Weighed = o.Weighed
	if d.Weighed { // the nodes have reported new load, so rebalance
		if moves := o.Conditions.Relieve(o.View); len(moves.Commands) > 0 {
			addPlanTask("balance the load", Relieve{PlaceAll{o.View, moves.Commands}, &moves})
		}
	}
}

// isConverging reports whether the group of r, which this node leads, still has steps to take. That
// is so if it does not have its wanted members yet (Settled), or if another node that is alive
// should lead it: its preferred leader, or a stand-in for that one in the leader zones.
func (o *Observation) isConverging(r *Replica) bool {
	g, _ := o.View.FindGroup(r.Group)
	if !g.Settled() || (g.Leader != wire.NoNode && g.Leader != o.Self && o.Alive(g.Leader)) {
		return true
	}
	standIns := placement.StandIns(o.View, &g, o.Self)
	return slices.ContainsFunc(standIns, o.Alive)
}

// replicaTasks returns the tasks that create and remove this node's replicas, so that they match
// the catalog.
func (o *Observation) replicaTasks() (tasks []Task) {
	here := make([]wire.GroupID, len(o.Replicas))
	for i := range o.Replicas {
		here[i] = o.Replicas[i].Group
	}
	// If only group 0 is being examined, there is nothing to do, because the steward never creates
	// or destroys that replica.
	if len(here) == 1 && here[0] == wire.MetadataGroup && slices.Equal(o.Groups, here) {
		return nil // this saves an idle node the copy of the view below
	}

	scope := o.View
	if o.Groups != nil {
		scope = scope.Only(o.Groups)
	}

	create, destroy := placement.Replicas(scope, o.Self, here)
	for _, id := range destroy {
		tasks = append(tasks, o.removalTask(id))
	}
	// The files of a group that has moved away wait for its quorum as a replica does. This task
	// must come before the group's report below, which would remove them without asking.
	for _, id := range o.Strays {
		if g, found := o.View.FindGroup(id); found && !g.Deleted && !g.Members.Contains(o.Self) {
			tasks = append(tasks, o.removalTask(id))
		}
	}

	// Tell group 0 about the replicas that are gone, so that their groups may add this node again.
	// Generation says which data directory of this node the report comes from.
	for _, c := range placement.Ended(scope, o.Self, here) {
		c.Generation = o.View.Identity.Generation
		// The removal must be durable before it is reported. Repeating RemoveReplica waits
		// for that.
		tasks = append(tasks, groupTask(c.ID, "report that the local replica is removed", RemoveReplica{}, Propose{c}))
	}

	for _, id := range create {
		g, _ := o.View.FindGroup(id)
		tasks = append(tasks, groupTask(id, "create a local replica", CreateReplica{&g}))
	}
	return tasks
}

// removalTask returns the task that removes this node's replica of a group, which is deleted or
// has gone on without this node.
//
// The catalog proves only that the group had a quorum when it removed this node, which may be long
// ago. Its members may have been lost since, and this replica be the last one. So it stays until a
// member shows a quorum, or a recovery has set it aside.
func (o *Observation) removalTask(id wire.GroupID) Task {
	const what = "remove the local replica"
	if g, found := o.View.FindGroup(id); !found || g.Deleted {
		return groupTask(id, what, RemoveReplica{})
	}
	t := groupTask(id, what, ConfirmQuorum{}, RemoveReplica{})
	t.maxBackoff = maxRemovalBackoff
	return t
}

// repairTasks returns the tasks that report damaged replicas to group 0. Their groups then remove
// this node and add it again with an empty replica. That cannot work for the replica of group 0,
// because without it the node's catalog would never show those steps. If that one is damaged, the
// node's whole disk is replaced instead.
func (o *Observation) repairTasks() (tasks []Task) {
	var corrupt []wire.GroupID
	for i := range o.Replicas {
		if o.Replicas[i].Damaged {
			corrupt = append(corrupt, o.Replicas[i].Group)
		}
	}
	if slices.Contains(corrupt, wire.MetadataGroup) {
		if !o.CanReplaceDisk {
			return nil
		}
		return []Task{{
			Key:     TaskKey{kind: taskReplace},
			What:    "replace the disk here, which has lost the log of group 0",
			Actions: []Action{ReplaceDisk{}},
			backoff: backoffAfterRefusal,
		}}
	}

	for _, c := range placement.Broken(o.View, o.Self, corrupt) {
		c.Generation = o.View.Identity.Generation
		t := groupTask(c.ID, "report that the local replica is damaged", Propose{c})
		t.backoff = backoffAfterRefusal
		t.refusalError = func(why catalog.Outcome) error {
			return &wire.Error{
				Code:   wire.CodeUnsafe,
				Group:  c.ID,
				Detail: "it stays as it is: " + why.String(),
			}
		}
		tasks = append(tasks, t)
	}
	return tasks
}

// importTasks returns the tasks that cancel this node's interrupted imports, and that remove the
// files which deleted groups, such as cancelled imports, have left here.
func (o *Observation) importTasks() (tasks []Task) {
	if o.Importing == nil {
		return nil
	}
	for _, c := range placement.CalledOff(o.View, o.Self, o.Importing) {
		tasks = append(tasks, groupTask(c.ID, "roll back an interrupted import", Propose{c}))
	}
	if o.RunningImports > 0 {
		// Remove nothing while an import is running. An import stores its snapshot first and its
		// log second, even if the group was deleted meanwhile. Strays are found by their snapshots,
		// so a removal between the two steps would leave a log that nothing removes.
		return tasks
	}
	for _, id := range placement.Leftovers(o.View, o.Strays) {
		tasks = append(tasks, groupTask(id, "remove what is left of the replica here", RemoveReplica{}))
	}
	return tasks
}

// leaderTasks returns the next step of a group that this node leads, if there is one.
func (o *Observation) leaderTasks(r *Replica) []Task {
	serves := func(n wire.NodeID) bool { return o.Alive(n) && !slices.Contains(r.Refusing, n) }
	// placement.Next chooses the step. A node counts as alive for it only if it also serves the
	// group, that is, is not in r.Refusing. Unfit lists the nodes that must not be made leader:
	// those that decline it (r.Unfit), and those that keep failing (Unsteady).
	step := placement.Next(o.View, r.Group, placement.View{
		Self:    o.Self,
		Members: r.Members,
		Alive:   serves,
		Unfit:   slices.Concat(r.Unfit, o.Conditions.Unsteady),
		Behind:  r.Behind,
		Settled: r.Settled,
	})
	switch step.Kind {
	case placement.Report:
		// The catalog does not have the group's present members yet. A removed node destroys its
		// replica once they are reported. The barrier, an empty entry, first makes a majority store
		// on disk that the change is committed. Without it, the others could restart with the old
		// membership, and need the vote of the destroyed replica (DESIGN.md#automatic-membership).
		report := catalog.ReportMembers{ID: r.Group, Members: r.Members}
		return []Task{groupTask(r.Group, "report the members", Barrier{}, Propose{report})}
	case placement.Change:
		if g, _ := o.View.FindGroup(r.Group); len(g.Lost) > 0 {
			// A member has lost its disk and is to be removed. Another voter may have failed a
			// moment ago. The barrier proves that the group still has a majority before the removal
			// goes into its log.
			return []Task{groupTask(r.Group, "change the members", Barrier{}, ChangeMembers{step.Changes})}
		}
		return []Task{groupTask(r.Group, "change the members", ChangeMembers{step.Changes})}
	case placement.Transfer:
		t := groupTask(r.Group, fmt.Sprintf("hand leadership to node %d", step.To), Transfer{step.To})
		t.maxBackoff = maxTransferBackoff
		return []Task{t}
	}
	return nil
}

// planTask returns the task that proposes the changes which were planned for a version of the
// topology, or the first maxPlanned of them. A refusal by the catalog fails the task, unless the
// cause is only that the topology has changed.
func planTask(version uint64, changes []catalog.Change) Task {
	t := Task{Key: PlanKey(), What: "plan placements", backoff: backoffAfterError}
	for _, c := range changes[:min(len(changes), maxPlanned)] {
		t.Actions = append(t.Actions, Propose{c})
	}
	t.refusalError = func(why catalog.Outcome) error {
		if why == catalog.RefusedVersion {
			return nil // the topology has changed, and the next decision plans again
		}
		return &wire.Error{Code: wire.CodeInternal, Detail: fmt.Sprintf("a plan of version %d: %s", version, why)}
	}
	return t
}
