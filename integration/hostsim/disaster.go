package hostsim

import (
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/integration/hostsim/check"
	"flotilla/internal/host/recovery"
	"flotilla/kv"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// disaster simulates the permanent loss of Plan.Lost voters of group 0, and the recovery from it.
// Each data group keeps at least one replica.
//
// The lost nodes are not stopped but only partitioned away, which is the harder case: they keep
// running every group in which they have a majority. The partition ends as soon as all survivors
// have shut them out, that is, refuse their connections. Meanwhile two operators run the recovery
// concurrently, and the plan's other faults interrupt it.
//
// The recovery is the product's package recovery. It collects a report from each survivor, and
// derives the next step from the reports. A step sends orders to survivors, such as to shut nodes
// out or to take the lead.
//
// awaitDisaster begins the disaster, operateRecovery repeats until all groups are back, and
// endDisaster switches the lost nodes off. s.after schedules a function in simulated time.
// chance(s.rng, 300) is true in 300 of 1,000 cases.
type disaster struct {
	// gone are the lost nodes.
	gone []wire.NodeID
	// partitioned says that the network separates the lost nodes from the others.
	partitioned bool
	// The field recovered says that all groups work again. The field over says that endDisaster has
	// switched the lost nodes off.
	recovered, over bool
	groups          []dataHistory // by group
}

// DrawDisaster returns a random plan, chosen by seed, in which group 0 loses three of its five
// voters. The cluster has seven nodes, and one data group, which keeps a majority.
func DrawDisaster(seed uint64) Plan {
	p := Draw(seed)
	p.Lost = 3
	p.FaultFree = false
	p.Keyspace = false
	p.Nodes = 7
	p.Replicas = 7
	p.Groups = 1
	p.Clients = 1
	p.Rounds = 1
	p.Length = 40 * time.Second
	p.CrashInterval = 4 * time.Second
	p.DownMax = time.Second
	p.ChangeInterval = 0
	p.Membership = Membership{Managed: true, Spare: 1}
	p.Placement = Placement{}
	p.Imports = Imports{}
	p.CorruptionInterval = 0
	return p
}

// DrawDataDisaster returns a random plan, chosen by seed, in which a busy keyspace, a group of kv
// or both lose their majority. Group 0 may lose its majority too.
func DrawDataDisaster(seed uint64) Plan {
	p := DrawDisaster(seed)
	shapes := [...]struct{ lost, nodes, replicas int }{{2, 3, 3}, {2, 5, 3}, {3, 5, 5}, {3, 5, 3}}
	shape := shapes[seed%uint64(len(shapes))]
	p.Lost = shape.lost
	p.Nodes = shape.nodes
	p.Replicas = shape.replicas
	p.Keyspace = true
	p.Durable = true
	p.Groups = 2
	p.Clients = 2
	p.Length = time.Minute
	p.BusyMean = 10 * time.Second
	p.QuietMean = 2 * time.Second
	p.ThinkBusy = 150 * time.Millisecond
	return p
}

// lost reports whether h is one of the nodes that the disaster has taken.
func (h *host) lost() bool { return slices.Contains(h.s.disaster.gone, h.id) }

// isCutOffFrom reports whether the disaster or the recovery keeps h from receiving frames of
// node n.
func (h *host) isCutOffFrom(n wire.NodeID) bool {
	d := &h.s.disaster
	acrossPartition := d.partitioned && h.lost() != slices.Contains(d.gone, n)
	// The sabotage noShutOut disables shutting out, to test that the checkers notice.
	shutOut := slices.Contains(h.shutOut, n) && h.s.plan.sabotage != noShutOut
	return acrossPartition || shutOut
}

// awaitDisaster polls until the cluster is ready, and then starts the disaster. The cluster is
// ready when group 0 has at most five voters (the other nodes are made learners), all groups have
// their members, and the keyspace, if any, has some history.
func (s *Sim) awaitDisaster() {
	members := s.memberships[wire.MetadataGroup]
	view := s.newestCatalog()
	tooEarly := s.keyspace != nil && s.keyspace.revisions.Now() < 20 && s.now < s.plan.Length/4
	meta, _ := view.FindGroup(wire.MetadataGroup)
	if len(members.Voters) > 5 || !s.settled(view) || tooEarly {
		if h, all := s.randomReadyMember(), ids(s.hosts); h != nil && len(meta.Voters) > 5 {
			s.propose(h, catalog.PlaceGroup{Voters: all[:5], Learners: all[5:]}, func(catalog.Result, error) {})
		}
		s.after(s.plan.Election, s.awaitDisaster)
		return
	}

	d := &s.disaster
	s.drawLostNodes(members.Voters)
	s.traceAndHash("nodes %v are lost", d.gone)
	s.setPartitioned(true)
	s.continueInMinority()
	pause := between(s.rng, 0, 8*s.plan.Election)
	for range 2 {
		s.after(pause, s.operateRecovery)
	}
}

// drawLostNodes sets disaster.gone to Plan.Lost random voters. It draws again until they fit.
func (s *Sim) drawLostNodes(voters []wire.NodeID) {
	d := &s.disaster
	for d.gone == nil || !s.disasterFits() {
		d.gone = nil
		for _, i := range s.rng.Perm(len(voters))[:s.plan.Lost] {
			d.gone = append(d.gone, voters[i])
		}
	}
	slices.Sort(d.gone)
}

// disasterFits reports whether the drawn nodes leave each data group a replica. If the plan has a
// keyspace, some data group must also lose its majority.
func (s *Sim) disasterFits() bool {
	someMajorityLost := false
	for _, m := range s.memberships[1 : s.plan.Groups+1] {
		left := len(slices.DeleteFunc(slices.Clone(m.Voters), func(n wire.NodeID) bool {
			return s.hosts[n-1].lost()
		}))
		if left == 0 {
			return false
		}
		if 2*left <= len(m.Voters) {
			someMajorityLost = true
		}
	}
	return someMajorityLost || !s.plan.Keyspace
}

// setPartitioned begins or ends the partition between the lost nodes and the survivors.
func (s *Sim) setPartitioned(partitioned bool) {
	s.disaster.partitioned = partitioned
	for _, h := range s.hosts {
		s.reviewLinks(h)
	}
}

func (s *Sim) survivors() []*host { return slices.DeleteFunc(slices.Clone(s.hosts), (*host).lost) }

// continueInMinority has the lost nodes go on creating a group and moving leaderships until the
// disaster is over. They thereby use up terms, epochs and a group id, which the survivors must not
// use again.
func (s *Sim) continueInMinority() {
	if s.disaster.over {
		return
	}
	if h := s.hosts[pick(s.rng, s.disaster.gone...)-1]; h.up && !h.paused() {
		create := catalog.CreateGroup{ID: s.plan.groups() - 1, Voters: ids(s.survivors())}
		s.propose(h, create, func(catalog.Result, error) {})
		s.transferLeadership(h)
	}
	s.after(s.plan.Election, s.continueInMinority)
}

// survivor returns the product's recovery.Survivor for h, which serves the calls of a recovery.
func (h *host) survivor() *recovery.Survivor {
	return &recovery.Survivor{
		Engine:   h.engine(),
		Log:      h.disk,
		Fence:    h.fence,
		Gone:     h.shutOut,
		View:     func() *catalog.View { return &h.catalog },
		Starting: func() bool { return false },
		Store: func(gone []wire.NodeID) error {
			h.shutOut = gone
			return nil
		},
		Connected: func() (peers []wire.NodeID) {
			for _, l := range h.links {
				if l.up {
					peers = append(peers, l.other(h).id)
				}
			}
			return peers
		},
	}
}

// operateRecovery is one attempt of the recovery command, which the operator repeats until it
// succeeds. Its calls to the survivors may be late, repeated or lost.
func (s *Sim) operateRecovery() {
	d := &s.disaster
	if d.recovered {
		return
	}
	s.after(between(s.rng, 0, s.plan.Election), s.operateRecovery)
	answering := slices.DeleteFunc(s.survivors(), func(h *host) bool { return !h.up || h.paused() })
	if len(answering) == 0 || !s.recoverCatalog(answering) {
		return
	}
	d.recovered = true
	for g := range wire.GroupID(s.plan.Groups) {
		d.recovered = s.recoverGroup(g+1, answering) && d.recovered
	}
	if d.recovered {
		s.after(3*s.plan.Election, s.endDisaster)
	}
}

// callSurvivor runs do on node n after a delay, unless the call is lost. Sometimes a survivor
// crashes soon afterwards, so that every step of the recovery gets interrupted in some run.
//
// Lost or not, the call may also arrive much later, several times, and after restarts.
func (s *Sim) callSurvivor(n wire.NodeID, do func(*host) error) {
	h := s.hosts[n-1]
	for chance(s.rng, 500) {
		s.after(span(s.rng, s.plan.Election, s.plan.Length), func() {
			if h.up && h.stage == stageMember {
				s.later(h, func() { s.tracef("node %d answers a late order: %v", n, do(h)) })
			}
		})
	}
	if !chance(s.rng, 700) {
		return
	}
	h.afterInEngine(between(s.rng, 0, s.plan.Election), func() {
		s.tracef("node %d answers the recovery: %v", n, do(h))
		victim := pick(s.rng, s.survivors()...)
		if chance(s.rng, s.rate(250)) {
			victim.after(span(s.rng, s.plan.SyncMax, s.plan.Election/2), func() {
				s.crashAndRestart(victim)
			})
		}
	})
}

// recoverCatalog takes the next step in the recovery of group 0, as recovery.Run would. It reports
// whether that recovery is done. answering are the survivors that are running.
func (s *Sim) recoverCatalog(answering []*host) bool {
	d := &s.disaster
	var reports []recovery.Report
	for _, h := range answering {
		reports = append(reports, h.survivor().Report())
	}

	step, err := recovery.NextOrRemove(d.gone, reports)
	s.tracef("recovery: %+v, %v", step, err)
	for _, n := range step.ShutOutAt {
		s.callSurvivor(n, func(h *host) error { return h.survivor().ShutOut(step.NodesOrder(d.gone)) })
	}
	// Either of these steps means that all survivors have shut the lost nodes out, so the partition
	// can end. Remove says that group 0 has kept its quorum, and so loses no entries.
	if d.partitioned && (step.Leader != wire.NoNode || step.Remove) {
		if !step.Remove {
			s.forgetLostHistory()
		}
		s.setPartitioned(false)
	}
	if step.Leader != wire.NoNode {
		if chance(s.rng, 300) { // as if chosen from outdated reports
			other := pick(s.rng, reports...)
			step.Leader, step.Order.For = other.Node, other.LogEnd()
		}
		s.callSurvivor(step.Leader, func(h *host) error { return h.survivor().Lead(step.Order) })
	}

	if step.Remove {
		s.callSurvivor(pick(s.rng, answering...).id, func(h *host) error {
			s.propose(h, catalog.ShutOut{Gone: d.gone}, func(catalog.Result, error) {})
			return nil
		})
	}
	return step.Done
}

// recoverGroup takes the next step in the recovery of a data group, as recovery.Groups would. It
// reports whether the group is back, which means that it has committed an entry again.
func (s *Sim) recoverGroup(id wire.GroupID, answering []*host) bool {
	history := &s.disaster.groups[id]
	answers := map[wire.NodeID]recovery.ReplicaReport{}
	for _, h := range answering {
		answers[h.id] = h.survivor().ReportGroup(id)
	}

	g, _ := pick(s.rng, answering...).catalog.FindGroup(id)
	// firstCommand is the first command that the recovered group is to commit.
	firstCommand := kv.AppendCommand(nil, &kv.Command{Op: kv.OpOpen})
	if s.isKeyspace(id) {
		g.Name, firstCommand = "keyspace", recovery.FirstOfKeyspace(0, s.clock())
	}
	// The command may equal a client's, so check.Outcomes must count this step as one more call.
	s.checks.outcomes.Proposed(id, check.Sum(firstCommand))

	step, err := recovery.NextGroup(&g, ids(s.survivors()), answers)
	s.tracef("recovery of group %d: %+v, %v", id, step, err)
	switch {
	case err != nil:
	case step.Done:
		s.confirmRecovered(id, answering)
	case step.Source != wire.NoNode:
		if history.recovered {
			s.failIf("recovery", fmt.Errorf("group %d was recovered, and needs that again", id))
		}
		// Order the survivor Source to lead the group. Sometimes choose another, as outdated
		// reports might.
		if chance(s.rng, 300) {
			step.Source = pick(s.rng, step.Survivors...)
		}
		source := answers[step.Source].Report
		order := recovery.GroupOrder{
			Group:     id,
			Survivors: step.Survivors,
			First:     firstCommand,
			For:       source.LogEnd(),
		}
		s.callSurvivor(step.Source, func(h *host) error { return h.survivor().LeadGroup(order) })
	}
	return history.recovered
}

// confirmRecovered has a random survivor commit a barrier, which is an empty entry, in group id. If
// that succeeds, the group counts as recovered.
func (s *Sim) confirmRecovered(id wire.GroupID, answering []*host) {
	history := &s.disaster.groups[id]
	onAnswer := func(err error) {
		if err == nil {
			history.recovered = true
		}
	}
	s.callSurvivor(pick(s.rng, answering...).id, func(h *host) error {
		barrier := func(done func(error)) *multiraft.Call { return h.stepper.Barrier(id, done) }
		s.requestThen(h, "barrier", barrier, onAnswer)
		return nil
	})
}

// forgetLostHistory makes the checkers forget the entries of group 0 that no survivor has applied,
// since the recovery may lose those. The checkers still require the recovery to keep all others.
func (s *Sim) forgetLostHistory() {
	var applied wire.Index
	var highest epoch.Epoch
	for _, h := range s.survivors() {
		applied = max(applied, h.catalog.Applied)
		highest = max(highest, h.catalog.Epoch)
	}
	s.traceAndHash("what group 0 has committed after %d may be lost", applied)
	s.checks.machines.Forget(wire.MetadataGroup, applied)
	s.checks.outcomes.Forget(wire.MetadataGroup, applied)
	s.checks.snapshots.Forget(wire.MetadataGroup, func(i wire.Index, _ wire.Term) bool {
		return i <= applied
	})
	s.checks.epochs.Forget(highest)
}

// endDisaster switches the lost nodes off, and checks that the recovery has skipped every epoch and
// group id that they have used.
func (s *Sim) endDisaster() {
	r := s.newestCatalog().Recovery()
	for _, n := range s.disaster.gone {
		h := s.hosts[n-1]
		s.switchOff(h)
		if len(r.Forks) == 0 { // group 0 has kept its majority
			continue
		}
		last := h.catalog.Groups[len(h.catalog.Groups)-1].ID
		if h.catalog.Epoch >= r.Epoch || last >= r.FirstFree {
			s.failIf("recovery", fmt.Errorf("the lost node %d has epoch %d and group %d, and the recovery is %+v",
				n, h.catalog.Epoch, last, r))
		}
		// Count the cases in which a lost node has really used one of the skipped group ids.
		if last >= r.Forks[0].FirstSkipped {
			s.stats.Forked++
		}
	}
	s.disaster.over = true
}
