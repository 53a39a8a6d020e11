package hostsim

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/integration/hostsim/snapdisk"
	"flotilla/internal/format/level"
	"flotilla/internal/host/starts"
	"flotilla/internal/host/steward"
	"flotilla/kv"
	"flotilla/mvcc"
	"flotilla/raft"
	"flotilla/raft/logstore/logstoretest"
	"flotilla/raft/multiraft"
	"flotilla/raft/rafttest"
	"flotilla/raft/wire"
)

// host is one simulated node. Its directory survives a crash, and its process does not.
//
// The host runs the product's engine without goroutines, through a multiraft.Stepper. After every
// call into the engine, scheduleDueWork asks which work is due (a turn of a worker, a write of the
// log, an apply or a snapshot), and schedules each as a task with a random delay. A task that is
// scheduled with host.after is dropped if the process ends first.
//
// The file uses these parts of the simulation:
//
//   - s.plan has the settings of the run. Its rates are in thousandths, so chance(s.rng, 400) is
//     true in 40% of the calls. In a run that is Managed, a steward on each node creates and
//     removes the replicas, as in the product.
//   - s.checks has the checkers, and s.failIf fails the run if one of them returns an error.
//   - A sabotage is a deliberate bug, which proves that the checkers would notice it.
//   - A host is forked in a group if it was lost in a disaster, and the survivors have recovered
//     the group without it. The checkers then ignore its history of that group.
type host struct {
	s    *Sim
	id   wire.NodeID
	tick time.Duration // the time between two ticks of its skewed clock

	links []*link // the connections to the other hosts

	directory
	// confirmedEpoch is the epoch that the catalog had after the last transaction that is known to
	// have succeeded. The catalog itself may be ahead, if a transaction failed but reached the
	// disk.
	confirmedEpoch epoch.Epoch
	// stage says whether the node has yet to join, is a member, or is gone.
	stage stage
	// staleDir is a data directory that the node has lost and replaced. While onStaleDir is set,
	// the node runs from the lost directory, and staleDir holds the new one.
	staleDir   *directory
	onStaleDir bool
	// reverted says that the directory was replaced by an older copy of itself.
	reverted bool

	// incarnation identifies the present process. It rises whenever a process starts or ends, so
	// the tasks of an earlier process are recognized and dropped. It is the simulation's own
	// counter, unlike catalog.Incarnation, which counts the starts from one data directory.
	incarnation int
	// pausedUntil is the simulated time at which a pause of the process ends.
	pausedUntil time.Duration
	// brokenGroup is the data group whose snapshots on this disk were all damaged by breakReplica.
	// It is noBrokenGroup if there is none.
	brokenGroup wire.GroupID
	process
}

// noBrokenGroup is the value of host.brokenGroup while no replica is damaged. The id of group 0 is
// free for that, because breakReplica never damages that group.
const noBrokenGroup = wire.MetadataGroup

// isBroken reports whether breakReplica has damaged h's replica of g.
func (h *host) isBroken(g wire.GroupID) bool {
	return h.brokenGroup != noBrokenGroup && h.brokenGroup == g
}

// process is the part of a host that is reset at each start. Among its fields, fence holds the
// node's epoch, by which outdated frames are refused, and starts is the node's record of the starts
// of processes. ready says that the engine has reported NodeReady, and stopping that a graceful
// stop has begun.
type process struct {
	up       bool
	courier  *hostCourier // sends and receives snapshots; nil before its first use
	stepper  *multiraft.Stepper
	fence    *epoch.Holder
	starts   starts.Record
	machines []*machine // by group, nil where there is none
	watchers []*multiraft.Watcher
	keyspace *keyspaceNode
	tries    []*try // pending client requests
	// proposals are its calls of Propose that have no answer yet, oldest first.
	proposals []*proposal
	held      []*heldRequest // requests of other nodes that have not reached the engine yet
	// adminRequests are the pending requests that do not come from a client. Each pointer only
	// identifies its request to the checker s.checks.callers.
	adminRequests  []*int
	turnScheduled  bool // a turn of the engine is in the task queue
	applyScheduled bool
	applying       bool // the engine is in Apply
	saving         bool // a snapshot is being written
	starting       bool // groups are being opened
	dying          bool // the power is cut, and the crash is scheduled
	corruptOnCrash bool // the next crash damages a snapshot
	ready          bool
	stopping       bool
	failed         bool // its log has halted, or a group is quarantined
	// catalogOutcome is the result that the catalog's next transaction will have. A fault sets it.
	catalogOutcome catalogOutcome
	nextSyncTime   time.Duration // if not 0, the duration of the log's next commit
	steward        stewardState
	// sleep is the state of the check that no replica sleeps without reason.
	sleep sleepWatch
}

// catalogOutcome says whether a transaction succeeds, fails and is lost, or fails although it
// reached the disk.
type catalogOutcome uint8

const (
	outcomeOK catalogOutcome = iota
	outcomeLost
	outcomeKept
)

func (h *host) engine() *multiraft.Engine { return h.stepper.Engine() }

// leads reports whether h believes that it leads group g.
func (h *host) leads(g wire.GroupID) bool { return h.up && h.status(g).Role == raft.Leader }

// status returns the status of h's replica of g, or the zero status if there is none.
func (h *host) status(g wire.GroupID) multiraft.GroupStatus {
	st, _ := h.engine().GroupStatus(g)
	return st
}

func (h *host) paused() bool { return h.pausedUntil > h.s.now }

// fakesSyncs reports whether the run has a sabotage in which the disk acknowledges writes that are
// not durable. HoldSyncs puts the simulated disk into that mode.
func (h *host) fakesSyncs() bool {
	return h.s.plan.sabotage == forgetfulDisk || h.s.plan.sabotage == earlyAck
}

// newHost makes a host with the data directory of a newly bootstrapped cluster.
func (s *Sim) newHost(id wire.NodeID) *host {
	h := &host{s: s, id: id, tick: s.plan.Heartbeat}
	// Make the host's clock fast or slow by up to skew percent.
	if skew := int64(s.plan.Skew); skew > 0 {
		h.tick += s.plan.Heartbeat * time.Duration(s.rng.Int64N(2*skew+1)-skew) / 100
	}

	store := logstoretest.NewMemory()
	var initialLogs []wire.LogUpdate
	// Create the logs of the groups in which the node votes. If members change at random and no
	// steward creates replicas (the run is not Managed), create a log of every group, since the
	// node may become a member of any.
	for g := range wire.GroupID(s.plan.Groups + 1) {
		voters := s.plan.voters(g)
		if (s.plan.ChangeInterval > 0 && !s.plan.Managed) || slices.Contains(voters, id) {
			initialLogs = append(initialLogs, wire.LogUpdate{
				Group:      g,
				Create:     true,
				Membership: wire.Membership{Voters: voters},
			})
		}
	}

	s.failIf("disk", store.Commit(initialLogs))
	h.disk = newDisk(h, store)
	if h.fakesSyncs() {
		store.HoldSyncs()
	}
	h.snapDisk = snapdisk.New()
	h.catalog = s.initialCatalog(id)
	h.persisted = make([]persistedState, s.plan.groups())
	return h
}

// initialCatalog returns the catalog of a bootstrap node.
func (s *Sim) initialCatalog(id wire.NodeID) catalog.View {
	c := catalog.View{
		Born: true,
		Identity: catalog.Identity{
			ClusterID:   wire.ClusterID{1},
			ClusterName: "simulated",
			NodeID:      id,
			Generation:  wire.Generation(id),
		},
		Settings: catalog.Settings{Groups: uint64(s.plan.Groups), Replication: uint64(s.plan.Replicas)},
		Topology: catalog.Topology{Version: 1},
		Routing:  catalog.Routing{Version: 1},
	}
	for n := range wire.NodeID(s.plan.Nodes) {
		c.Topology.Nodes = append(c.Topology.Nodes, catalog.Node{
			ID:         n + 1,
			Addr:       fmt.Sprintf("node%d", n+1),
			Generation: wire.Generation(n + 1),
			State:      catalog.NodeActive,
		})
	}

	for g := range wire.GroupID(s.plan.Groups + 1) {
		c.Groups = append(c.Groups, catalog.Group{ID: g, Voters: s.plan.voters(g)}.Founded())
	}
	// The recovery from a disaster (plan.Lost) needs a finalized upgrade. Simulated nodes register
	// no version and so cannot finalize one. So the catalog starts finalized.
	if s.plan.Lost > 0 {
		c.Upgraded, c.Finalized = true, level.Top
	}

	s.plan.setInitialZones(&c)
	for i := range c.Routing.Shards {
		c.Routing.Shards[i] = wire.GroupID(i%s.plan.Groups + 1)
	}
	return c
}

// start opens the node as flotilla.Open does. It takes the epoch from the catalog, begins a new
// incarnation, and starts every group that has a log.
func (s *Sim) start(h *host) {
	h.incarnation++
	h.process = process{up: true, starting: true}
	h.pausedUntil = 0
	h.steward = stewardState{schedule: steward.NewSchedule(), imports: map[uint64]bool{}}
	if !s.openSnapDisk(h) {
		s.crashQuietly(h)
		return
	}

	h.catalog.Incarnation++
	s.openStarts(h)
	h.confirmedEpoch = h.catalog.Epoch
	h.fence = epoch.NewHolder(h.catalog.Epoch)
	port := &port{h}
	h.sleep = sleepWatch{unsupported: make([]int, s.plan.groups())}
	stepper, err := multiraft.NewStepper(s.engineConfig(h, port), port.forward)
	if s.failIf("engine", err) {
		return
	}

	h.stepper = stepper
	s.openReplicas(h)

	h.starting = false
	s.stats.Restarts++
	s.traceAndHash("node %d starts: incarnation %d, epoch %d, metadata applied to %d",
		h.id, h.catalog.Incarnation, h.catalog.Epoch, h.catalog.Applied)
	s.startTimers(h)
	s.resetConnections(h)
	s.scheduleDueWork(h)
}

// engineConfig returns the configuration of the engine of h, which is starting.
func (s *Sim) engineConfig(h *host, port *port) multiraft.Config {
	// The Seed differs for each run, node and start. The large factor only spreads the bits of the
	// incarnation.
	cfg := multiraft.Config{
		Self:            h.id,
		Workers:         s.plan.Workers,
		ApplyWorkers:    1,
		Heartbeat:       s.plan.Heartbeat,
		ElectionTimeout: s.plan.Election,
		Seed:            uint64(h.catalog.Incarnation)*0x9e3779b97f4a7c15 ^ s.plan.Seed ^ uint64(h.id)<<40,
		Log:             h.disk,
		Transport:       port,
		EpochBump:       func(t wire.Term) []byte { return catalog.EpochBump{Term: t}.Append(nil) },
		GroupBytes:      s.plan.GroupBytes,
		Promote:         s.promote(h),
		Events:          func(e multiraft.Event) { s.handleEvent(h, e) },
		Now:             s.clock,
		MayOffer:        s.mayOffer,
	}
	s.configure(h, &cfg, port)
	return cfg
}

// openReplicas opens the state machine of each group that has a log on h, and adds the group to
// the engine.
func (s *Sim) openReplicas(h *host) {
	h.machines = make([]*machine, s.plan.groups())
	s.openStore(h)
	h.watchers = make([]*multiraft.Watcher, s.plan.groups())
	for _, st := range h.disk.Groups() {
		if !h.forked(st.Group) {
			s.membershipApplied(st.Group, &st.Membership)
		}
		err := h.engine().AddGroup(h.groupConfig(st.Group))
		s.failIf("engine", err)
		s.watchGroup(h, st.Group)
	}
}

// startTimers schedules the periodic work of a new process.
func (s *Sim) startTimers(h *host) {
	h.after(between(s.rng, 0, h.tick), func() { s.tick(h) })
	if s.plan.Managed {
		h.after(between(s.rng, 0, steward.LookEvery), func() { s.poll(h) })
	}
	if s.plan.Zones > 0 {
		h.after(steward.WeighEvery, func() { s.collectLoad(h) })
	}
}

// resetConnections makes a new process connect to its peers.
func (s *Sim) resetConnections(h *host) {
	for _, l := range h.links {
		if l.up {
			s.disconnect(l, wire.PeerDown) // the previous process's connection is reset
		} else {
			// review schedules the attempt to connect.
			s.review(l)
		}
	}
}

// groupConfig returns the engine's configuration for a group.
func (h *host) groupConfig(id wire.GroupID) multiraft.GroupConfig {
	g, _ := h.catalog.FindGroup(id)
	cfg := multiraft.GroupConfig{
		ID:      id,
		Machine: &catalogMachine{h},
		Applied: h.catalog.Applied,
		Vet:     catalog.VetChange,
	}
	if h.s.plan.Managed { // Only with stewards does the catalog record when replicas join.
		cfg.Since = g.ReplicaSince(h.id)
	}
	if id != wire.MetadataGroup {
		h.machines[id] = h.newMachine(id)
		cfg.Machine = h.machines[id]
		cfg.Applied = h.machines[id].at
		vet := kv.Vet
		if h.s.isKeyspace(id) {
			vet = mvcc.Vet
		}
		cfg.Vet = steward.Gate(func() *catalog.View { return &h.catalog }, id, vet)
	}
	return cfg
}

// watchGroup starts to watch a group's applied index.
func (s *Sim) watchGroup(h *host, g wire.GroupID) {
	var err error
	h.watchers[g], err = h.engine().Watch(g)
	s.failIf("engine", err)
}

// reportDiskState tells the durability checker which term, vote and last index h's log has on disk,
// for each group.
func (s *Sim) reportDiskState(h *host) {
	for g := range s.plan.groups() {
		st, _ := h.disk.State(g)
		s.checks.durability.Synced(h.id, g, st.HardState, st.Last)
	}
}

// crash ends the process like kill -9 or a power cut. A commit in progress is kept or lost as
// a whole.
func (s *Sim) crash(h *host) {
	if !h.up {
		return
	}
	kept := false
	// Sometimes the commit that is being written still reaches the disk.
	if batch := h.stepper.Writing(); batch != nil && s.plan.sabotage != earlyAck && chance(s.rng, 400) {
		kept = h.disk.Commit(batch) == nil
	}
	s.traceAndHash("node %d crashes; commit under way kept %t", h.id, kept)
	s.discardProcess(h)
	// The peers may notice the crash early, because they find the node's port closed.
	s.detectCrash(h)
}

// crashAndRestart crashes h, and starts it again some time later.
func (s *Sim) crashAndRestart(h *host) {
	if !h.up {
		return
	}
	s.stats.Crashes++
	s.crash(h)
	s.restart(h, s.plan.DownMax)
}

// discardProcess discards the state of a process that has ended.
func (s *Sim) discardProcess(h *host) {
	s.countSleeps(h)
	for _, t := range h.tries {
		t.call = nil
		s.checks.callers.Died(t.caller)
		s.after(s.clientDelay(), func() { s.endTry(t) }) // the client sees the connection end
	}

	for _, caller := range h.adminRequests {
		s.checks.callers.Died(caller)
	}
	s.countInterruptedImports(h)
	s.abandonStore(h)
	h.up = false
	h.stepper = nil
	h.machines = nil
	h.watchers = nil
	h.tries = nil
	h.adminRequests = nil
	h.incarnation++
	s.crashSnapDisk(h)
	h.stopCourier()
	h.disk = h.disk.crash()
	if h.fakesSyncs() {
		h.disk.HoldSyncs()
	}
	s.reportDiskState(h)
	s.forgetForwards(h)
	s.reviewLinks(h)
}

// stop closes a node gracefully: it hands over leaderships, answers all callers and says goodbye to
// its peers.
func (s *Sim) stop(h *host) {
	if !h.up || h.stopping {
		return
	}
	h.stopping = true
	s.stats.Stops++
	s.traceAndHash("node %d is stopped", h.id)
	h.stepper.Drain()
	h.after(2*s.plan.Election, func() { s.finishStop(h) })
	s.scheduleDueWork(h)
}

// finishStop ends the process of a node that has had time to stop gracefully. It checks that the
// node has answered all clients.
func (s *Sim) finishStop(h *host) {
	s.traceAndHash("node %d has stopped, drained %t", h.id, h.stepper.Drained())
	h.stepper.Kill()
	for _, t := range h.tries {
		s.failIf("callers", fmt.Errorf("node %d has stopped and has not answered %s", h.id, t))
	}
	s.sayGoodbye(h)
	s.crashQuietly(h)
}

// crashQuietly ends a process and schedules a restart. Unlike crash, it never completes a commit in
// progress, and the peers get no early sign of the death.
func (s *Sim) crashQuietly(h *host) {
	s.discardProcess(h)
	s.restart(h, s.plan.DownMax)
}

// scheduleDueWork schedules the work that is due in the engine of h.
func (s *Sim) scheduleDueWork(h *host) {
	due := h.stepper.Due()
	if due&multiraft.TurnDue != 0 && !h.turnScheduled {
		h.turnScheduled = true
		h.after(s.delay(s.plan.TurnMax, s.plan.Hiccup, s.plan.HiccupMax), func() { s.runTurn(h) })
	}
	// A commit ends after the simulated sync. The sabotage earlyAck reports it as durable
	// before that.
	if due&multiraft.CommitDue != 0 && h.stepper.BeginCommit() {
		if s.plan.sabotage == earlyAck {
			h.stepper.EndCommit()
		}
		h.after(s.syncTime(h), func() { s.finishCommit(h) })
	}
	if due&multiraft.ApplyDue != 0 && !h.applyScheduled {
		h.applyScheduled = true
		h.after(s.delay(s.plan.ApplyMax, s.plan.Slow, s.plan.SlowMax), func() { s.runApply(h) })
	}

	if due&multiraft.SaveDue != 0 && !h.saving {
		h.saving = true
		h.after(between(s.rng, 0, s.plan.WriteMax), func() {
			h.saving = false
			h.stepper.Save()
			s.scheduleDueWork(h)
		})
	}
	s.endIfPowerCut(h)
}

// delay returns a random duration. Normally it is between 0 and usual. With a probability of
// perMille thousandths, it is between 0 and slow instead. That never happens once the run has
// stopped injecting faults, since s.rate then returns 0.
func (s *Sim) delay(usual time.Duration, perMille int, slow time.Duration) time.Duration {
	if chance(s.rng, s.rate(perMille)) {
		return between(s.rng, 0, slow)
	}
	return between(s.rng, 0, usual)
}

// syncTime draws how long a disk commit takes.
func (s *Sim) syncTime(h *host) time.Duration {
	d := between(s.rng, s.plan.SyncMax/10, s.plan.SyncMax)
	if chance(s.rng, s.rate(s.plan.SlowSync)) {
		d = between(s.rng, 0, s.plan.SlowSyncMax)
	}
	if h.nextSyncTime > 0 {
		d, h.nextSyncTime = h.nextSyncTime, 0
	}
	return d
}

// tick runs one tick of h's clock and schedules the next.
func (s *Sim) tick(h *host) {
	h.after(h.tick, func() { s.tick(h) })
	h.stepper.Tick()
	s.runTurn(h)
	s.watchSleepers(h)
	s.tickKeyspace(h)
}

// runTurn runs one turn of the engine.
func (s *Sim) runTurn(h *host) {
	h.turnScheduled = false
	s.stats.Turns++
	h.stepper.Turn()
	s.scheduleDueWork(h)
}

// finishCommit ends the log's commit when the simulated sync is over. With the sabotage earlyAck,
// the commit was reported as durable when it began, and only now really reaches the disk.
func (s *Sim) finishCommit(h *host) {
	if s.plan.sabotage == earlyAck {
		h.disk.Sync()
		h.disk.HoldSyncs()
		s.reportDiskState(h)
	}
	h.stepper.EndCommit()
	s.scheduleDueWork(h)
}

// runApply lets the engine apply committed entries.
func (s *Sim) runApply(h *host) {
	h.applyScheduled = false
	h.applying = true
	h.stepper.Apply()
	h.applying = false
	for g := range h.watchers {
		// Check the applied index that the group's Watcher reports. The 0 means that no entry is
		// being applied.
		s.checkAppliedIndex(h, wire.GroupID(g), 0)
	}
	s.scheduleDueWork(h)
}

// handleEvent handles an event of the engine.
func (s *Sim) handleEvent(h *host, e multiraft.Event) {
	switch e := e.(type) {
	case multiraft.LeaderChanged:
		s.traceAndHash("node %d: group %d is led by %d in term %d", h.id, e.Group, e.Leader, e.Term)
		s.leaderChanged(h, &e)
	case multiraft.NodeReady:
		s.traceAndHash("node %d is ready in term %d", h.id, e.Term)
		h.ready = true
		s.failIf("readiness", s.checks.readiness.BecameReady(h.id, h.incarnation, e.Term, s.appliedTerm(h)))
	case multiraft.GroupQuarantined:
		s.groupQuarantined(h, e)
	case multiraft.MembershipChanged:
		s.traceAndHash("node %d: group %d has %s", h.id, e.Group, rafttest.FormatMembership(&e.Membership))
		if h.forked(e.Group) {
			return
		}
		s.membershipApplied(e.Group, &e.Membership)
		if m := &s.memberships[e.Group]; m.Index < e.Membership.Index {
			*m = e.Membership
			s.stats.Changes++
		}
	case multiraft.ChangeRefused:
		s.failIf("membership", fmt.Errorf("node %d, group %d, change at %d: %w", h.id, e.Group, e.Index, e.Err))
	case multiraft.LogFenced:
		s.traceAndHash("node %d: log halted: %v", h.id, e.Err)
		if !h.disk.failing {
			s.failIf("disk", fmt.Errorf("node %d: %w", h.id, e.Err))
		}
		s.fail(h, 5*time.Second)
	default:
		s.snapshotEvent(h, e)
	}
}

// groupQuarantined handles a replica that the engine has taken out of service. That fails the run,
// unless an injected fault explains it.
func (s *Sim) groupQuarantined(h *host, e multiraft.GroupQuarantined) {
	s.stats.Quarantined++
	s.traceAndHash("node %d: group %d is quarantined: %v", h.id, e.Group, e.Err)
	switch {
	case errors.Is(e.Err, errMachine):
		// The failure of the machine was injected.
		s.fail(h, 20*time.Second)
	case h.snapDisk.PowerIsCut():
		// Without power, damaged files cannot be set aside, so any error is possible.
	case s.quarantineExpected(h, e.Group, e.Err):
		// A full disk or the deletion of the group explains it.
	case h.isBroken(e.Group) && errors.Is(e.Err, raft.ErrInconsistent):
		// The simulation has damaged all snapshots of this replica.
	default:
		s.failIf("quarantine", fmt.Errorf("node %d, group %d: %w", h.id, e.Group, e.Err))
	}
}

// fail marks the process of h as failed, and schedules its restart.
func (s *Sim) fail(h *host, within time.Duration) {
	h.failed = true
	s.restart(h, within)
}

// restart schedules the next start of h after a random delay of at most within. If its process
// still runs then, it crashes first.
func (s *Sim) restart(h *host, within time.Duration) {
	h.after(between(s.rng, time.Millisecond, within), func() {
		s.crash(h)
		if h.stage == stageMember {
			s.start(h)
		}
	})
}

// leaderChanged tells the checkers that h has learned of a leader. If h itself is that leader, and
// is the first to report it, leaderChanged also checks that h's log holds all committed entries.
func (s *Sim) leaderChanged(h *host, e *multiraft.LeaderChanged) {
	if e.Leader == wire.NoNode || h.forked(e.Group) {
		return
	}
	knownLeader := s.checks.elections.Leader(e.Group, e.Term)
	if s.failIf("elections", s.checks.elections.Led(e.Group, e.Term, e.Leader)) {
		return
	}
	// The rest is done once for each term, when the winner itself first reports it.
	if knownLeader != wire.NoNode || e.Leader != h.id {
		return
	}

	s.stats.Elections++
	s.releaseToLeader(h, e.Group)
	// If this is the first election after a disaster, the lost hosts become forked in the group.
	s.forkIfRescued(h, e.Group, e.Term)
	if s.isKeyspace(e.Group) {
		// An election restarts the period after which the checker expects leases to have expired.
		s.keyspace.elected[e.Term], s.keyspace.steadySince = s.now, 0
	}

	s.electionCounts[e.Group]++
	if s.plan.FaultFree && s.electionCounts[e.Group] > 1 {
		s.failIf("calm", fmt.Errorf("node %d takes over group %d in term %d with nothing wrong", h.id, e.Group, e.Term))
	}

	s.failIf("machines", s.checks.machines.Elected(h.id, e.Group, e.Term, func(i wire.Index) wire.Term {
		term, err := h.disk.Term(e.Group, i)
		if errors.Is(err, wire.ErrCompacted) { // the entry precedes the start of h's log
			return s.checks.machines.Term(e.Group, i)
		}
		return term
	}))
}
