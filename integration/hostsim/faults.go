package hostsim

import (
	"fmt"
	"slices"
	"time"

	"flotilla/kv"
	"flotilla/raft/logstore/logstoretest"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// beginFaults schedules each kind of fault that recurs. An interval of 0 in the plan turns a
// fault off.
//
// A run consists of rounds. In the first part of a round, faults are injected at random times, and
// each fault schedules the next one of its kind. The second part is the healing, in which no faults
// begin and the cluster must recover. s.heal.begun is true during the healing.
// The helpers for random choices, such as chance (in thousandths), are in plan.go. Those that
// schedule a task in simulated time, such as after, are in tasks.go.
func (s *Sim) beginFaults() {
	p := &s.plan
	// onRandomHost turns a fault of one host into a fault of a random host.
	onRandomHost := func(fault func(*host)) func() { return func() { fault(s.randomHost()) } }
	s.repeat(p.CrashInterval, s.crashSome)
	s.repeat(p.StopInterval, onRandomHost(s.stop))
	s.repeat(p.PauseInterval, onRandomHost(s.pause))
	s.repeat(p.PauseInterval, onRandomHost(s.falseDeath))
	s.repeat(p.CutInterval, s.cut)
	s.repeat(p.DiskInterval, onRandomHost(s.injectDiskFault))
	s.repeat(p.TransferInterval, onRandomHost(s.transferLeadership))
	// In a managed run, stewards change the memberships, and the fault is an operator who moves a
	// group. Otherwise the members are changed directly.
	if p.Managed {
		s.repeat(p.ChangeInterval, s.placeRandomly)
	} else {
		s.repeat(p.ChangeInterval, onRandomHost(s.changeMembers))
	}

	s.repeat(p.ZoneCrashInterval, s.crashZone)
	s.repeat(p.SettingInterval, s.changeSetting)
	s.repeat(p.LoadInterval, s.skewLoad)
	s.repeat(p.JoinInterval, s.addNode)
	s.repeat(p.LeaveInterval, s.removeNode)
	s.repeat(p.LossInterval, s.planLoss)
	s.repeat(p.GroupInterval, s.createOrDeleteGroup)
	s.repeat(p.PowerCutInterval, onRandomHost(s.cutPower))
	s.repeat(p.CorruptionInterval, onRandomHost(s.crashWithCorruption))
	s.repeat(p.SnapshotInterval, onRandomHost(s.makeSnapshot))
	s.repeat(p.ImportInterval, s.importGroup)
}

// repeat injects a fault at random intervals with the given mean, until the round ends.
func (s *Sim) repeat(mean time.Duration, inject func()) {
	if mean > 0 {
		s.injectAfter(between(s.rng, 0, 2*mean), mean, inject)
	}
}

// injectAfter injects a fault after d, and then repeats it at intervals with the given mean. It
// does nothing if the round's healing has begun by then, or if the round is over.
func (s *Sim) injectAfter(d, mean time.Duration, inject func()) {
	round := s.round
	s.after(d, func() {
		if !s.heal.begun && s.round == round {
			s.boostLoad()
			inject()
			s.repeat(mean, inject)
		}
	})
}

// boostLoad makes the clients busy for three election timeouts, and schedules a few reads in that
// time. It does so for about every third fault. A fault may break a guarantee only briefly, and the
// checks notice that only if requests are in progress.
func (s *Sim) boostLoad() {
	if s.heal.begun || chance(s.rng, 650) {
		return
	}
	window := 3 * s.plan.Election
	s.busyUntil = max(s.busyUntil, s.now+window)
	s.wakeClients()
	for range 2 + s.rng.IntN(6) {
		h := pick(s.rng, s.hosts...)
		h.afterInEngine(between(s.rng, 0, window), func() { s.probeRead(h) })
	}
}

// probeRead reads a random key at h, and checks that the answer is not stale. It prefers a group
// that h believes it leads, since a deposed leader is the likeliest to answer wrongly.
func (s *Sim) probeRead(h *host) {
	// Draw a data group, which is any but group 0.
	g := 1 + wire.GroupID(s.rng.IntN(int(s.plan.groups())-1))
	for led := range s.plan.groups() - 1 {
		if h.leads(led+1) && chance(s.rng, 700) {
			g = led + 1
		}
	}
	// Skip a host that has no replica of g. Also skip a host that is forked: a recovery from a lost
	// quorum has gone on without it, so its history differs from that of the other hosts.
	if h.watchers[g] == nil || h.forked(g) {
		return
	}
	if s.isKeyspace(g) {
		s.readKeyspace(h, func(error) {})
		return
	}

	key := s.randomKey()
	// registers is the checker that records the reads and writes of each key of g.
	registers := &s.checks.registers[g]
	// The answer must be at least as new as minIndex, the latest revision that any client has seen.
	// A recovery from a lost quorum may discard history while the read is in progress. notForked
	// then returns false, and the answer is not checked.
	minIndex, notForked := registers.MinIndex(key), s.sameHistory(g)
	s.stats.Reads++
	s.adminRequest(h, "probe read", func(done func(error)) *multiraft.Call {
		return h.stepper.Query(g, kv.AppendGet(nil, key), func(value []byte, err error) {
			if err == nil && notForked() {
				s.stats.ReadsOK++
				s.checkRead(g, key, minIndex, value)
			}
			done(err)
		})
	})
}

// randomHost draws a random host. Half of the time it draws a group instead, and returns that
// group's leader if there is one.
func (s *Sim) randomHost() *host {
	if chance(s.rng, 500) {
		g := wire.GroupID(s.rng.IntN(int(s.plan.groups())))
		for _, h := range s.hosts {
			if h.leads(g) {
				return h
			}
		}
	}
	return pick(s.rng, s.hosts...)
}

// crashSome crashes one node, or sometimes all nodes together.
func (s *Sim) crashSome() {
	victims := []*host{s.randomHost()}
	if chance(s.rng, 80) {
		victims = s.hosts
	}
	for _, h := range victims {
		s.crashAndRestart(h)
	}
}

// pause stops a process without notifying it, as SIGSTOP does.
func (s *Sim) pause(h *host) {
	if !h.up || h.paused() {
		return
	}
	d := between(s.rng, time.Millisecond, s.plan.PauseMax)
	s.stats.Pauses++
	s.traceAndHash("node %d is paused for %v", h.id, d)
	h.pausedUntil = s.now + d
	// make a read the first request that the process handles when it resumes
	if chance(s.rng, 700) {
		h.afterInEngine(d, func() { s.probeRead(h) })
	}
	h.after(d, func() {
		s.traceAndHash("node %d resumes", h.id)
		s.reviewLinks(h)
	})
	s.reviewLinks(h)
}

// cut partitions the network in a random way for a random time, unless it is partitioned already.
func (s *Sim) cut() {
	if s.isCut() {
		return
	}
	s.stats.Cuts++
	one := s.randomHost()
	hosts := slices.Clone(s.hosts)
	rest := slices.DeleteFunc(slices.Clone(s.hosts), func(h *host) bool { return h == one })
	length := between(s.rng, 10*time.Millisecond, s.plan.CutMax)
	switch s.rng.IntN(6) {
	case 0: // one node alone
		s.sever([]*host{one}, rest, cutBothWays)
	case 1: // two sides
		s.rng.Shuffle(len(hosts), func(i, j int) { hosts[i], hosts[j] = hosts[j], hosts[i] })
		k := s.rng.IntN(len(hosts))
		s.sever(hosts[:k], hosts[k:], cutBothWays)
	case 2: // one node can send but not receive, or the other way round
		out := chance(s.rng, 500)
		s.sever([]*host{one}, rest, cutDirections{forward: out, back: !out})
	case 3: // two sides that are cut from each other, and one node that reaches both
		s.sever(rest[:len(rest)/2], rest[len(rest)/2:], cutBothWays)
	case 4: // random links, each in random directions
		for _, l := range s.links {
			if l != nil && chance(s.rng, 400) {
				directions := cutDirections{forward: chance(s.rng, 700), back: chance(s.rng, 700)}
				s.sever([]*host{l.a}, []*host{l.b}, directions)
			}
		}
	case 5: // one node is cut off briefly, and more cuts follow soon
		s.sever([]*host{one}, rest, cutBothWays)
		length = between(s.rng, 10*time.Millisecond, s.plan.Election/2)
		for range s.rng.IntN(8) {
			s.injectAfter(between(s.rng, 0, 8*s.plan.Election), s.plan.CutInterval, s.cut)
		}
	}
	s.after(length, s.restoreLinks)
}

func (s *Sim) isCut() bool {
	return slices.ContainsFunc(s.links, func(l *link) bool {
		return l != nil && (l.cut[0] || l.cut[1])
	})
}

// cutDirections says which directions between two sets of hosts are cut.
type cutDirections struct {
	forward bool // from the first set to the second
	back    bool // from the second set to the first
}

var cutBothWays = cutDirections{forward: true, back: true}

// sever cuts the links between two sets of hosts. The hosts notice the change after a delay
// (Sim.review in link.go).
func (s *Sim) sever(first, second []*host, cut cutDirections) {
	for _, a := range first {
		for _, b := range second {
			l := s.link(a.id, b.id)
			side := l.side(a)
			l.cut[side] = l.cut[side] || cut.forward
			l.cut[1-side] = l.cut[1-side] || cut.back
			s.review(l)
		}
	}
	s.traceAndHash("cut: %v to %v %t, back %t", ids(first), ids(second), cut.forward, cut.back)
}

func ids(hosts []*host) (out []wire.NodeID) {
	for _, h := range hosts {
		out = append(out, h.id)
	}
	return out
}

// restoreLinks ends all partitions.
func (s *Sim) restoreLinks() {
	s.traceAndHash("all links are restored")
	for _, l := range s.links {
		if l != nil && (l.cut[0] || l.cut[1]) {
			l.cut = [2]bool{}
			s.review(l)
		}
	}
}

// injectDiskFault injects a random fault into the disk, the catalog or a state machine of h. It
// skips a host that is down, has a full disk, or has already lost its log or a group to a fault
// (h.failed).
func (s *Sim) injectDiskFault(h *host) {
	if !h.up || h.failed || h.disk.full {
		return
	}
	s.stats.DiskFaults++
	switch s.rng.IntN(5) {
	case 0: // the log's next commit reports an error, and its data is either lost or kept
		fate := logstoretest.Lost
		if chance(s.rng, 500) {
			fate = logstoretest.Kept
		}
		s.traceAndHash("node %d: the next commit fails, outcome %d", h.id, fate)
		h.disk.failing = true
		h.disk.FailNext(errIO, fate)
	case 1: // the disk is full for a while; with noReserve, even group 0 cannot write
		h.disk.full, h.disk.noReserve = true, chance(s.rng, 300)
		d := between(s.rng, time.Millisecond, 30*time.Second)
		s.traceAndHash("node %d: the disk is full for %v, tight %t", h.id, d, h.disk.noReserve)
		h.after(d, func() {
			s.traceAndHash("node %d has space again", h.id)
			h.disk.full = false
		})
	case 2: // the log's next commit hangs
		h.nextSyncTime = between(s.rng, s.plan.Election/2, 10*s.plan.Election)
		s.traceAndHash("node %d: the next commit takes %v", h.id, h.nextSyncTime)
	case 3: // the catalog's next transaction reports an error, and is either lost or kept
		h.catalogOutcome = outcomeLost
		if chance(s.rng, 500) {
			h.catalogOutcome = outcomeKept
		}
		s.traceAndHash("node %d: the catalog's next transaction fails, outcome %d", h.id, h.catalogOutcome)
	case 4: // a state machine fails
		m := h.machines[1+s.rng.IntN(int(s.plan.groups())-1)]
		if m != nil {
			m.fails = true
			s.traceAndHash("node %d: the machine of group %d fails", h.id, m.group)
		}
	}
}

// transferLeadership asks a host to hand a group's leadership over.
func (s *Sim) transferLeadership(h *host) {
	if !h.up || h.paused() {
		return
	}
	g := wire.GroupID(s.rng.IntN(int(s.plan.groups())))
	if h.watchers[g] == nil { // h has no replica of g
		return
	}
	s.requestTransfer(h, g, pick(s.rng, s.memberships[g].Members()...))
}

// requestTransfer asks h to have group g led by the node to.
func (s *Sim) requestTransfer(h *host, g wire.GroupID, to wire.NodeID) {
	s.stats.Transfers++
	s.traceAndHash("node %d is asked to have group %d led by node %d", h.id, g, to)
	s.adminRequest(h, "transfer", func(done func(error)) *multiraft.Call {
		return h.stepper.Transfer(g, to, done)
	})
}

// expectAnswer records a request at h that does not come from a client. The checker
// s.checks.callers then requires exactly one answer to it, unless the process dies. The caller must
// call answered when that answer comes.
func (s *Sim) expectAnswer(h *host, what string) (answered func()) {
	caller := s.checks.callers.Requested(func() string {
		return fmt.Sprintf("%s on node %d", what, h.id)
	})
	h.adminRequests = append(h.adminRequests, caller)
	return func() { s.failIf("callers", s.checks.callers.Answered(caller)) }
}

// adminRequest makes a request that does not come from a client, and checks that it is answered
// once. ask starts the request, which must call done with its result. After callTimeout, Leave
// cancels the request if it is still unanswered.
func (s *Sim) adminRequest(h *host, what string, ask func(done func(error)) *multiraft.Call) {
	answered := s.expectAnswer(h, what)
	call := ask(func(err error) {
		answered()
		s.tracef("node %d answers the %s: %v", h.id, what, err)
	})
	h.afterInEngine(callTimeout, func() { call.Leave(errDeadline) })
	s.scheduleDueWork(h)
}

// changeMembers asks a host to change a data group's membership by one to three random nodes. The
// change need not be sensible.
func (s *Sim) changeMembers(h *host) {
	if !h.up || h.paused() {
		return
	}
	g := wire.GroupID(1 + s.rng.IntN(s.plan.Groups))
	m := &s.memberships[g]
	// Sometimes make the change conditional (SetBase). It is then refused unless the group still
	// has the membership m, which is identified by its log index.
	set := wire.ChangeSet{SetBase: chance(s.rng, 300), Base: m.Index}
	if !set.SetBase {
		set.Base = 0
	}

	for _, at := range s.rng.Perm(len(s.hosts))[:pick(s.rng, 1, 1, 2, 2, 3)] {
		ch := wire.Change{Node: s.hosts[at].id}
		switch n := ch.Node; {
		case m.IsVoter(n):
			ch.Kind = pick(s.rng, wire.ChangeRemove, wire.ChangeDemote)
		case m.IsLearner(n):
			ch.Kind = pick(s.rng, wire.ChangePromote, wire.ChangeRemove)
		default:
			ch.Kind = pick(s.rng, wire.ChangeAddLearner, wire.ChangePromote)
		}
		set.Changes = append(set.Changes, ch)
	}

	s.traceAndHash("node %d is asked to change group %d: %+v", h.id, g, set)
	s.adminRequest(h, "change", func(done func(error)) *multiraft.Call {
		return h.stepper.Change(g, set, done)
	})
}
