package hostsim

import (
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"time"

	"flotilla/integration/hostsim/check"
	"flotilla/integration/hostsim/replay"
	"flotilla/raft/wire"
)

// Sim is one simulated run of a cluster. It follows a Plan, which says how large the cluster is and
// which faults happen how often. The plan is normally drawn at random from a seed.
//
// It is a discrete-event simulation: loop takes the next task from the queue, advances the
// simulated time to it, and runs it. Tasks schedule further tasks. Everything runs in the goroutine
// that calls Run, so a plan always gives the same run.
//
// A run has one or more rounds. In each, faults are injected for a while. Then they stop, and the
// cluster must heal. Independently of that, the clients alternate between busy and idle phases. All
// along, the checkers (checks) are told what happens, and the first broken invariant ends the run.
//
// A host is a simulated machine, on which one node's process runs. The trace is the record of all
// events, of which the run normally keeps only a hash.
type Sim struct {
	plan   Plan
	rng    *rand.Rand
	now    time.Duration
	queue  replay.EventQueue[time.Duration, task]
	hosts  []*host
	links  []*link // the network between each pair of hosts; see Sim.link
	trace  trace
	stats  Stats
	checks checks
	err    error

	clients    []*client
	operations int
	transfers  int // counts the transfers of snapshots, to number them in the trace
	// busy says that the clients are in a busy phase.
	busy      bool
	busyUntil time.Duration // a fault keeps the clients busy until this time
	round     int           // number of the current round of faults and healing
	heal      healing
	// electionCounts counts, by group, how often a leader was elected.
	electionCounts []int
	// memberships has, by group, the latest membership that has taken effect on any node.
	memberships []wire.Membership
	// groupStates says of each group where it is in its life, for example live or being imported.
	groupStates []groupState
	// loss is the loss of a disk or a node that is in progress, if any.
	loss plannedLoss
	// load is the made-up load that the nodes report, so that rebalancing has something to do.
	load load
	// imports holds all imports of snapshots from outside the cluster. Each is identified by a
	// token. Tokens count from 1, so the import with the token t is at the index t-1.
	imports []*importCall
	// newDirs counts the data directories that were made during the run, not including those
	// with which the first nodes began.
	newDirs int
	// keyspace is the state of the group that runs a keyspace, or nil if the plan has none.
	keyspace *keyspace
	// disaster is the permanent loss of several nodes, if the plan has one, and the recovery
	// from it.
	disaster disaster
}

// checks are the checkers of a run.
type checks struct {
	elections   check.Elections
	logs        check.Logs
	machines    check.Machines
	durability  check.Durability
	epochs      check.Epochs
	fence       check.Fence
	readiness   check.Readiness
	watchers    check.Watchers
	callers     check.Callers
	outcomes    check.Outcomes
	identities  check.Identities
	recreations check.Recreations
	tombstones  check.Tombstones
	placed      check.Placement
	snapshots   check.Snapshots
	imports     check.Imports
	sessions    []check.Sessions  // by group
	registers   []check.Registers // by group
}

// Violation is a broken invariant.
type Violation struct {
	// Checker names the invariant. It is "panic" if the code has panicked, and "liveness" if the
	// cluster has not healed in time.
	Checker string
	At      time.Duration
	Err     error
}

// Error names the invariant and what broke it.
func (v *Violation) Error() string {
	return fmt.Sprintf("%s broken at %v: %v", v.Checker, v.At, v.Err)
}

// Unwrap returns what broke the invariant.
func (v *Violation) Unwrap() error { return v.Err }

// Result is the outcome of a run.
type Result struct {
	Seed uint64
	// Hash covers all events. Two runs of one seed on the same code have the same hash.
	Hash  uint64
	Stats Stats
	// Err is the first *Violation, or nil.
	Err error
}

// Simulate draws a plan from seed, and runs it.
func Simulate(seed uint64) Result { return Run(Draw(seed), nil) }

// Run runs a plan. If lines is not nil, it receives every line of the trace.
func Run(p Plan, lines func(at time.Duration, line string)) Result {
	// The constant is arbitrary. It makes these random numbers independent of those from which the
	// plan was drawn.
	s := &Sim{plan: p, rng: rand.New(rand.NewPCG(p.Seed, 0xd1b54a32d192ed03))}
	s.trace = trace{Hash: replay.NewHash(), lines: lines}
	s.checks.sessions = make([]check.Sessions, p.groups())
	s.checks.registers = make([]check.Registers, p.groups())
	s.guard(func() {
		s.open()
		s.loop()
	})
	for _, h := range s.hosts {
		h.stopCourier()
	}
	s.closeKeyspace()
	s.stats.Simulated = s.now
	s.stats.Epochs = int(s.checks.epochs.Allocated())
	return Result{Seed: p.Seed, Hash: uint64(s.trace.Hash), Stats: s.stats, Err: s.err}
}

// guard calls do, and turns a panic in it into a violation.
func (s *Sim) guard(do func()) {
	defer func() {
		if p := recover(); p != nil {
			s.failIf("panic", fmt.Errorf("%v\n%s", p, debug.Stack()))
		}
	}()
	do()
}

// open creates the cluster and schedules the first tasks.
func (s *Sim) open() {
	s.openKeyspace()
	s.disaster.groups = make([]dataHistory, s.plan.groups())
	s.links = make([]*link, maxNodes*maxNodes)
	s.electionCounts = make([]int, s.plan.groups())
	s.groupStates = make([]groupState, s.plan.groups())
	// Group 0 and the plan's data groups exist from the start.
	for g := range wire.GroupID(s.plan.Groups + 1) {
		s.memberships = append(s.memberships, wire.Membership{Voters: s.plan.voters(g)})
		s.membershipApplied(g, &s.memberships[g])
		s.groupStates[g] = groupLive
	}

	// Add empty memberships for the groups that may be created (Spare) or imported during the run.
	s.memberships = append(s.memberships, make([]wire.Membership, s.plan.Spare+s.plan.Imported)...)
	for n := range wire.NodeID(s.plan.Nodes) {
		s.addHost(s.newHost(n + 1))
	}

	for _, h := range s.hosts {
		s.start(h)
	}
	s.openClients()
	s.beginPhase()
	s.beginRound()
	// Lost is the number of voters that a disaster destroys.
	if s.plan.Lost > 0 {
		s.awaitDisaster()
	}
}

// failIf ends the run with a violation of checker if err is not nil. It returns true in that case.
func (s *Sim) failIf(checker string, err error) bool {
	if err != nil && s.err == nil {
		s.err = &Violation{Checker: checker, At: s.now, Err: err}
	}
	return err != nil
}

// clock returns the simulated time as the hosts' Raft engines see it. It begins at an
// arbitrary date.
func (s *Sim) clock() time.Time { return time.Unix(1_000_000_000, int64(s.now)) }

// rate returns perMille, the rate of a fault in thousandths, while faults are injected. It returns
// 0 while the cluster heals.
func (s *Sim) rate(perMille int) int {
	if s.heal.begun {
		return 0
	}
	return perMille
}

// loop runs the queued tasks in order, until the cluster has healed or an invariant is broken.
func (s *Sim) loop() {
	var t task
	for s.err == nil && !s.heal.done {
		at, ok := s.queue.Next(&t)
		if !ok {
			return
		}

		s.now = at
		if h := t.host; h != nil {
			// A host's incarnation changes whenever its process starts or ends. Drop a task of a
			// process that has ended.
			if t.incarnation != anyIncarnation && t.incarnation != h.incarnation {
				continue
			}
			if h.paused() { // the task waits for the end of the pause, as with SIGSTOP
				s.queue.Add(h.pausedUntil, &t)
				continue
			}
			s.trace.Word(uint64(h.id))
		}
		s.trace.Word(uint64(s.now))
		s.stats.Events++
		t.do()
	}
}
