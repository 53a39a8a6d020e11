package hostsim

import (
	"errors"
	"fmt"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/host/steward"
	"flotilla/raft"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// A leader counts as settled once it has led for settledElections election timeouts. The root
// package has the same constant.
const settledElections = 3

// In one of every bulkSeeds runs, the steward plans the placements of many groups together ("in
// bulk"), as it does in a large cluster.
const bulkSeeds = 3

// stewardState is what a simulated process keeps between calls of steward.Decide.
//
// The steward brings a node's replicas in line with the catalog. The simulation uses the product's
// own steward.Decide, which turns an Observation into a Decision with tasks. This file imitates the
// code around it: observe gathers the Observation, and runTask carries out a task. A task is a list
// of actions, and each action reports its outcome to a callback, since nothing in the simulation
// may block.
//
// In this file, h is a simulated node, and h.stepper makes calls to its Raft engine. s.checks holds
// the checkers, which are told what happens and fail the run if an invariant is broken. s.stats
// only counts events.
type stewardState struct {
	// schedule tracks the running tasks and their retries.
	schedule *steward.Schedule
	// balanced is the latest version of the topology that needed no new placements. It is handed
	// from each Decision to the next Observation, so that this version is not planned again.
	// Setting it to 0 forces a new plan.
	balanced uint64
	// agenda lists the groups that Decide must examine again. It is nil before the first poll.
	agenda *steward.Agenda
	// feed reports the groups whose status in the engine has changed.
	feed    *multiraft.Feed
	imports map[uint64]bool // the imports of groups that run on this node, by their tokens

	// These hold the steward's view of the other nodes and of the load. newLoad says that the nodes
	// have reported a new load, which no Decision has evaluated yet.
	absences   steward.Absences
	scales     placement.Scales
	conditions placement.Conditions
	newLoad    bool
}

// poll calls pollNow periodically.
func (s *Sim) poll(h *host) {
	h.after(steward.LookEvery, func() { s.poll(h) })
	if h.steward.agenda != nil {
		h.steward.agenda.Tick()
	}
	s.pollNow(h)
}

// pollNow starts the tasks that the product's steward decides on.
func (s *Sim) pollNow(h *host) {
	if h.stopping {
		return
	}
	if h.steward.agenda == nil {
		h.steward.agenda, h.steward.feed = steward.NewAgenda(), h.engine().Follow()
	}
	d := steward.Decide(s.observe(h))
	// Keep puts the groups that d leaves unfinished on the agenda of the next poll.
	h.steward.agenda.Keep(&d)
	h.steward.balanced = d.Balanced
	h.steward.newLoad = h.steward.newLoad && !d.Weighed
	for i := range d.Tasks {
		if t := &d.Tasks[i]; h.steward.schedule.Begin(t, s.clock()) {
			s.runTask(h, t, 0)
		}
	}
	s.scheduleDueWork(h)
}

// observe gathers the input of steward.Decide: the catalog, and the status of the replicas that are
// next on the agenda.
func (s *Sim) observe(h *host) *steward.Observation {
	view := h.catalog
	o := &steward.Observation{
		Self:     h.id,
		View:     &view,
		Planning: h.steward.schedule.Running(steward.PlanKey()),
		Balanced: h.steward.balanced,
		Alive: func(n wire.NodeID) bool {
			return n == h.id || (int(n) <= len(s.hosts) && s.link(h.id, n).up)
		},
	}
	if s.plan.Seed%bulkSeeds == 0 {
		o.Bulk = placement.BulkAlways
	}

	s.observeConditions(h, o)
	// Put the groups that have changed on the agenda, and then take as many from it as there is
	// room for new tasks.
	h.steward.agenda.Follow(o.View, o.Alive, h.steward.feed.Take())
	o.Groups = h.steward.agenda.Take(h.steward.schedule.Room())
	for _, id := range o.Groups {
		r, here := h.engine().GroupStatus(id)
		if !here {
			continue
		}
		o.Replicas = append(o.Replicas, steward.Replica{
			Group:    r.ID,
			Leads:    r.Leader == h.id,
			Members:  r.Members,
			Refusing: r.Refusing,
			Unfit:    r.Unfit,
			Behind:   r.Behind,
			Out:      r.Err != nil,
			Damaged:  errors.Is(r.Err, raft.ErrInconsistent),
			Settled:  r.SteadyTicks > settledElections*int(s.plan.Election/s.plan.Heartbeat),
		})
	}

	// The steward needs these fields to cancel an interrupted import. Strays are the groups that
	// have snapshots here but no replica. The sabotage abandonedImport leaves the fields out on
	// purpose, to prove that the checkers notice the resulting fault.
	if s.plan.sabotage != abandonedImport {
		o.Importing = func(token uint64) bool { return h.steward.imports[token] }
		o.Strays = h.orphanedSnapshots()
		o.RunningImports = len(h.steward.imports)
	}
	return o
}

// runTask performs the actions of t, beginning at index next.
func (s *Sim) runTask(h *host, t *steward.Task, next int) {
	incarnation := h.incarnation
	s.perform(h, t.Key.Group, t.Actions[next], func(r catalog.Result, err error) {
		// Drop the task if the node has restarted meanwhile.
		if h.incarnation != incarnation {
			return
		}
		stop, err := t.Stops(r, err)
		if !stop && next+1 < len(t.Actions) {
			s.later(h, func() { s.runTask(h, t, next+1) })
			return
		}
		h.steward.schedule.End(t, err, s.clock())
		h.steward.agenda.Touch(t.Key.Group)
		if err != nil {
			s.tracef("node %d: %s: %v", h.id, t.What, err)
			return
		}
		s.later(h, func() { s.pollNow(h) })
	})
}

// perform carries out one action of the steward for group g, and calls then with the outcome.
func (s *Sim) perform(h *host, g wire.GroupID, a steward.Action, then func(catalog.Result, error)) {
	ended := func(err error) { then(catalog.Result{}, err) }
	switch a := a.(type) {
	case steward.CreateReplica:
		s.createGroup(h, g, a.Group.Origin, ended)
	case steward.ConfirmQuorum:
		s.later(h, func() { ended(s.confirmQuorum(h, g)) })
	case steward.RemoveReplica:
		s.endReplica(h, g, ended)
	case steward.Barrier:
		barrier := func(done func(error)) *multiraft.Call { return h.stepper.Barrier(g, done) }
		s.requestThen(h, "barrier", barrier, ended)
	case steward.ChangeMembers:
		s.traceAndHash("node %d changes group %d: %+v", h.id, g, a.Set)
		change := func(done func(error)) *multiraft.Call { return h.stepper.Change(g, a.Set, done) }
		s.requestThen(h, "change", change, ended)
	case steward.Transfer:
		s.traceAndHash("node %d hands group %d to %d", h.id, g, a.To)
		transfer := func(done func(error)) *multiraft.Call { return h.stepper.Transfer(g, a.To, done) }
		s.requestThen(h, "transfer", transfer, ended)
	case steward.Propose:
		if _, report := a.Command.(catalog.ReportMembers); report {
			s.stats.Reports++
		}
		s.traceAndHash("node %d proposes %T %+v", h.id, a.Command, a.Command)
		s.propose(h, a.Command, then)
	case steward.PlaceAll:
		s.perform(h, wire.MetadataGroup, steward.Barrier{}, func(_ catalog.Result, err error) {
			if err != nil {
				ended(err)
				return
			}
			s.placeAll(h, a, ended)
		})
	case steward.Relieve:
		// Relieve is a PlaceAll that moves replicas because of load or disk space. It leaves some
		// nodes with more than others on purpose. Record those differences (Shifts), and force a
		// new plan.
		s.stats.MovedForLoad += len(a.Commands)
		s.perform(h, g, a.PlaceAll, func(_ catalog.Result, err error) {
			h.steward.conditions.Shifts = a.Relief.Shifts(&h.catalog)
			h.steward.balanced = 0
			ended(err)
		})
	default:
		s.failIf("steward", fmt.Errorf("%T is not simulated", a))
	}
}

// placeAll proposes all commands of a bulk plan concurrently, and calls done when all are answered.
// If h has lost the leadership of group 0, a command is forwarded to the new leader and arrives
// late. The product does not forward these commands.
func (s *Sim) placeAll(h *host, a steward.PlaceAll, done func(error)) {
	var failed error
	unanswered := 1 // the commands, plus one until the loop ends
	answered := func(_ catalog.Result, err error) {
		failed = errors.Join(failed, err)
		unanswered--
		if unanswered == 0 {
			done(failed)
		}
	}
	for _, c := range a.Commands {
		if !a.Outdated(&h.catalog, c.ID) {
			unanswered++
			s.stats.BulkPlaced++
			s.perform(h, c.ID, steward.Propose{Command: c}, answered)
		}
	}
	answered(catalog.Result{}, nil)
}

// requestThen makes a request to the engine of h by calling ask, with a timeout and a check that it
// is answered only once (adminRequest). In a separate step of the simulation, it calls
// then(answer).
func (s *Sim) requestThen(h *host, what string, ask func(done func(error)) *multiraft.Call, then func(error)) {
	s.adminRequest(h, what, func(done func(error)) *multiraft.Call {
		return ask(func(err error) {
			done(err)
			s.later(h, func() { then(err) })
		})
	})
}

// submit proposes a command to group g at h, and calls then with the checked answer.
func (s *Sim) submit(h *host, what string, g wire.GroupID, command []byte, then func(multiraft.Result, error)) {
	var result multiraft.Result
	s.requestThen(h, what, func(done func(error)) *multiraft.Call {
		return s.proposeChecked(h, g, command, func(r multiraft.Result, err error) {
			result = r
			done(err)
		})
	}, func(err error) { then(result, err) })
}

// propose proposes c to group 0 and calls then once h has applied it.
func (s *Sim) propose(h *host, c catalog.Change, then func(catalog.Result, error)) {
	command, err := catalog.Encode(c)
	s.failIf("catalog", err)
	s.submit(h, "proposal", wire.MetadataGroup, command, func(result multiraft.Result, err error) {
		if err != nil {
			then(catalog.Result{}, err)
			return
		}
		wait := func(done func(error)) *multiraft.Call {
			return h.stepper.Wait(wire.MetadataGroup, result.Index, done)
		}
		s.requestThen(h, "wait", wait, func(err error) {
			r, malformed := catalog.ParseResult(result.Value)
			s.failIf("catalog", malformed)
			then(r, err)
		})
	})
}

// confirmQuorum returns nil if h reaches another node that leads the group.
func (s *Sim) confirmQuorum(h *host, g wire.GroupID) error {
	for _, other := range s.hosts {
		if other != h && s.link(h.id, other.id).up && other.leads(g) {
			return nil
		}
	}
	return &wire.Error{Code: wire.CodeNoLeader, Group: g}
}

// endReplica removes h's replica of a group, if it has one.
func (s *Sim) endReplica(h *host, g wire.GroupID, done func(error)) {
	h.stepper.RemoveGroup(g, func(err error) {
		// h.watchers has an entry for each replica that h holds.
		if err == nil && h.watchers[g] != nil {
			s.replicaEnded(h, g)
		}
		done(err)
	})
}

// replicaEnded forgets h's replica of g, which the engine has removed, and tells the checkers.
func (s *Sim) replicaEnded(h *host, g wire.GroupID) {
	s.stats.Ended++
	s.traceAndHash("node %d has ended its replica of group %d", h.id, g)
	h.watchers[g], h.machines[g] = nil, nil
	if h.isBroken(g) {
		h.brokenGroup = noBrokenGroup
	}
	s.checks.watchers.Ended(h.id, g)

	// The other checkers ignore a node that runs from a replaced or reverted data directory.
	if h.obsolete() {
		return
	}
	s.checks.recreations.Lost(h.id, g)
	if found, _ := h.catalog.FindGroup(g); found.Deleted {
		s.checks.tombstones.Ended(h.id, g)
	}
}

// createGroup creates a replica, or opens one whose log exists.
func (s *Sim) createGroup(h *host, g wire.GroupID, origin wire.Membership, done func(error)) {
	h.stepper.CreateGroup(h.groupConfig(g), origin, func(err error) {
		if err == nil {
			s.stats.Made++
			s.traceAndHash("node %d has made a replica of group %d", h.id, g)
			s.watchGroup(h, g)
		}
		if err == nil && !h.obsolete() {
			s.failIf("recreations", s.checks.recreations.Made(h.id, g))
			s.failIf("tombstones", s.checks.tombstones.Served(h.id, g))
		}
		done(err)
	})
}

// promote returns the engine's Config.Promote, which decides whether a learner that has caught up
// becomes a voter. In a run in which the stewards place the groups (Managed), the catalog decides.
// Otherwise promote returns nil, which promotes every learner.
func (s *Sim) promote(h *host) func(wire.GroupID, wire.NodeID) bool {
	if !s.plan.Managed {
		return nil
	}
	return func(g wire.GroupID, n wire.NodeID) bool {
		return placement.Promotable(&h.catalog, g, n)
	}
}
