package hostsim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/raft"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

const (
	// probeInterval is the interval between checks whether the cluster has healed.
	probeInterval = 500 * time.Millisecond
	// stableTimeouts is the number of election timeouts for which a healed cluster must keep its
	// leaders and terms.
	stableTimeouts = 10
	// The time limit for healing is healTime plus healTimeouts election timeouts. It runs from the
	// end of the faults, or from the end of the last pause of a process if that is later.
	healTimeouts = 60
	healTime     = time.Minute
	// placementTime is added to the time limit in runs where nodes join or leave and groups move
	// (plan.Managed).
	placementTime = 2 * time.Minute
)

// healing is the state of the last phase of a round. A run has one or more rounds, each of which
// begins with a period of faults. Then the faults stop, and the cluster must heal before the
// simulated time reaches deadline, or the run fails. Sim.probeHealing checks that periodically. The
// cluster has healed when:
//
//   - Every member runs and is ready.
//   - The replicas of each group agree on their leader, their members and their state.
//   - Each client has completed an operation since the faults stopped (client.finalDone).
//   - Replicas are where the catalog wants them, if the run moves replicas at all (plan.Managed).
//   - All this has lasted for a while, and the idle groups have fallen asleep.
//
// begun says that the faults of this round have stopped. done says that the whole run is over.
type healing struct {
	begun, done bool
	deadline    time.Duration
	// stableSince is when the cluster was first seen healed, or 0. leadership describes the
	// leaders, terms and members at that time; any change of them restarts the wait.
	stableSince time.Duration
	leadership  string
}

// beginHealing stops the faults, repairs the network and the disks, starts all members, and sets
// the time limit. A process that is paused stays so until its pause ends.
func (s *Sim) beginHealing() {
	s.traceAndHash("no more faults")
	s.heal.begun = true
	// A late message (LateMax) or a slow sync (SlowSyncMax) may still be under way, so allow for
	// those too.
	s.heal.deadline = s.now + healTime + healTimeouts*s.plan.Election + s.plan.LateMax + s.plan.SlowSyncMax
	if s.plan.Managed {
		s.heal.deadline += placementTime
	}
	if s.keyspace != nil {
		// Allow time for all leases to expire. Also reset steadySince, which is the time since
		// which the keyspace has had the same leader.
		s.keyspace.steadySince = 0
		s.heal.deadline += 2 * longestTTL * time.Second
	}

	s.restoreLinks()
	for _, h := range s.hosts {
		s.heal.deadline = max(s.heal.deadline, h.pausedUntil+healTime+healTimeouts*s.plan.Election)
		h.disk.full, h.nextSyncTime = false, 0
		switch {
		case h.onStaleDir:
			// The node had been put back on an outdated data directory.
			s.returnToNewDir(h)
		case !h.up && h.stage == stageMember:
			s.start(h)
		}
	}

	for _, c := range s.clients {
		if c.op == nil {
			s.after(s.clientDelay(), func() { s.beginOperation(c) })
		}
	}
	s.after(probeInterval, s.probeHealing)
}

// beginRound starts a period of faults.
func (s *Sim) beginRound() {
	s.round++
	s.traceAndHash("round %d of faults", s.round)
	s.heal = healing{}
	s.beginFaults()
	for _, c := range s.clients {
		c.finalDone = false
		if c.op == nil {
			s.scheduleNext(c)
		}
	}
	s.after(s.plan.Length, s.beginHealing)
}

// probeHealing checks whether the cluster has healed. If it has, the next round of faults begins.
// After the last round, some runs test the replacement of a dead node, and then the run ends.
func (s *Sim) probeHealing() {
	switch why := s.whyNotHealed(); {
	case why == "" && s.round < s.plan.Rounds:
		s.beginRound()
	case why == "":
		if !s.replaceDeadNode() {
			s.end()
		}
	case s.now > s.heal.deadline:
		s.failIf("liveness", fmt.Errorf("not healed: %s\n%s", why, s.report()))
	default:
		s.tracef("probe: %s", why)
		s.after(probeInterval, s.probeHealing)
	}
}

// whyNotHealed returns the first reason why the cluster is not healed yet, or "" if it is.
func (s *Sim) whyNotHealed() string {
	if s.plan.Lost > 0 && !s.disaster.over {
		// This run has a disaster, in which plan.Lost voters are lost permanently.
		return "the recovery has not ended"
	}
	if why := s.unreadyMember(); why != "" {
		return why
	}

	// The replicas of each group must agree. leadership collects their leaders, terms and members.
	var leadership strings.Builder
	for g := range s.plan.groups() {
		if s.groupStates[g] != groupLive {
			continue
		}
		st, why := s.commonStatus(g)
		if why != "" {
			return why
		}
		fmt.Fprintf(&leadership, "%d@%d %v %v ", st.Leader, st.Term, st.Voters, st.Learners)
	}

	problems := []func() string{s.driveFinalOperations, s.placementProblem, s.keyspaceUnhealed, s.checkConvergence}
	for _, problem := range problems {
		if why := problem(); why != "" {
			return why
		}
	}
	// The healed state must last for a while. After that, awakeMember checks that the idle groups
	// have fallen asleep.
	if s.heal.stableSince == 0 || s.heal.leadership != leadership.String() {
		s.heal.stableSince, s.heal.leadership = s.now, leadership.String()
	}
	if s.now < s.heal.stableSince+stableTimeouts*s.plan.Election {
		return "waiting for it to last"
	}
	return s.awakeMember()
}

// unreadyMember describes a node that does not run or is not ready, or returns "".
func (s *Sim) unreadyMember() string {
	for _, h := range s.hosts {
		switch {
		case h.stage == stageGone:
			// The node was removed and switched off, so it does not count.
		case h.stage == stageOutside:
			return fmt.Sprintf("node %d has not joined", h.id)
		case !h.up || h.failed || h.stopping || h.paused():
			return fmt.Sprintf("node %d does not run", h.id)
		case !h.ready:
			return fmt.Sprintf("node %d is not ready", h.id)
		}
	}
	return ""
}

// driveFinalOperations finds a client that has completed no operation since the faults ended. It
// starts that client if it is idle, and describes it. It returns "" if there is no such client.
func (s *Sim) driveFinalOperations() string {
	for _, c := range s.clients {
		if c.finalDone || s.groupStates[c.group] != groupLive {
			continue
		}
		if c.op == nil {
			s.beginOperation(c)
		}
		return fmt.Sprintf("client %d has not succeeded", c.id)
	}
	return ""
}

// placementProblem describes a replica or snapshot that is not where the catalog wants it, or
// returns "".
func (s *Sim) placementProblem() string {
	if !s.plan.Managed {
		return ""
	}
	// Use the newest catalog, because a node that was removed by force may not know of its removal.
	v := *s.newestCatalog()
	replicas := map[wire.NodeID][]wire.GroupID{}
	for _, h := range s.remainingMembers() {
		if n, _ := v.Topology.Find(h.id); n.State == catalog.NodeRemoved {
			s.switchOff(h)
			return fmt.Sprintf("node %d was removed and runs", h.id)
		}
		for _, st := range h.disk.Groups() {
			replicas[h.id] = append(replicas[h.id], st.Group)
		}
	}

	if err := s.checks.placed.Healed(&v, replicas); err != nil {
		return err.Error()
	}
	for _, h := range s.remainingMembers() {
		// Imports must leave nothing behind: no snapshots of groups without a replica, and no
		// temporary (staged) files.
		err := s.checks.imports.Healed(&h.catalog, h.orphanedSnapshots(), h.snapDisk.Staged())
		if err != nil {
			return err.Error()
		}
	}
	return s.pendingPlacement(&v)
}

// commonStatus returns the status that all members of group g share. If they differ or the group is
// not settled, why says how.
func (s *Sim) commonStatus(g wire.GroupID) (common multiraft.GroupStatus, why string) {
	leaders := 0
	if s.memberships[g].Joint() {
		return common, fmt.Sprintf("group %d is in a joint configuration", g)
	}

	for i, n := range s.memberships[g].Members() {
		if !s.hosts[n-1].up {
			return common, fmt.Sprintf("group %d has node %d, which is gone", g, n)
		}
		st := s.hosts[n-1].status(g)
		if st.Role == raft.Leader {
			leaders++
		}

		switch {
		case i == 0:
			common = st
		case st.Term != common.Term || st.Leader != common.Leader:
			return common, fmt.Sprintf("group %d is led by %d in term %d and by %d in term %d",
				g, common.Leader, common.Term, st.Leader, st.Term)
		case !slices.Equal(st.Voters, common.Voters) || !slices.Equal(st.Learners, common.Learners):
			return common, fmt.Sprintf("group %d has voters %v or %v, learners %v or %v",
				g, common.Voters, st.Voters, common.Learners, st.Learners)
		case st.Commit != common.Commit || st.Applied != common.Applied:
			return common, fmt.Sprintf("group %d is at %d, %d and at %d, %d",
				g, common.Commit, common.Applied, st.Commit, st.Applied)
		}
	}

	if leaders != 1 || common.Commit != common.Applied {
		return common, fmt.Sprintf("group %d has %d leaders, has committed %d and applied %d",
			g, leaders, common.Commit, common.Applied)
	}
	// Until a leader has committed an entry of its own term, all replicas may agree on a commit
	// index below that of its predecessor. An entry that its disk lacks yet is of its own term.
	if term, err := s.hosts[common.Leader-1].disk.Term(g, common.Commit); err == nil && term != common.Term {
		return common, fmt.Sprintf("group %d has committed nothing in term %d", g, common.Term)
	}
	return common, ""
}

// checkConvergence fails the run if the state machines of two replicas differ. It is called once
// the replicas have applied the same entries.
//
// Its result is a reason to keep waiting, or "". The only such reason concerns the epoch, which
// each new leader of group 0 raises: a node has yet to apply the epoch of the present leader.
func (s *Sim) checkConvergence() string {
	first := s.remainingMembers()[0]
	meta := first.status(wire.MetadataGroup)
	for _, h := range s.remainingMembers() {
		switch {
		case h.catalog.Digest() != first.catalog.Digest():
			s.failIf("convergence", fmt.Errorf("nodes %d and %d differ in their metadata", h.id, first.id))
		case h.catalog.EpochTerm != meta.Term || h.fence.Applied() != s.checks.epochs.Allocated():
			return fmt.Sprintf("node %d has applied epoch %d of term %d, allocated is %d, the leader's term is %d",
				h.id, h.fence.Applied(),
				h.catalog.EpochTerm, s.checks.epochs.Allocated(), meta.Term)
		}
		s.compareMachines(h)
	}
	return ""
}

// compareMachines fails the run if a machine of h lacks commands, or differs from the machine of
// its group's first member.
func (s *Sim) compareMachines(h *host) {
	for g, m := range h.machines {
		members := s.memberships[g].Members()
		if m == nil || s.groupStates[g] != groupLive || !slices.Contains(members, h.id) {
			continue
		}
		s.checkImportedValue(m)
		other := s.hosts[members[0]-1].machines[g]
		want := s.checks.machines.Count(wire.GroupID(g))
		// Hashing is slow, so do it only when the cluster first looks healed.
		compareHashes := m != other && s.heal.stableSince == 0
		if m.count != want || (compareHashes && m.hash() != other.hash()) {
			s.failIf("convergence", fmt.Errorf("nodes %d and %d differ in group %d: %d and %d commands of %d",
				h.id, other.h.id, g, m.count, other.count, want))
		}
	}
}

// end stops all nodes and checks that every caller was answered.
func (s *Sim) end() {
	s.traceAndHash("healed for good")
	s.heal.done = true
	s.checkLogSizes()
	for _, h := range s.remainingMembers() {
		s.countSleeps(h)
		h.stepper.Kill()
	}
	s.failIf("callers", s.checks.callers.CheckAllAnswered())
}

// report describes the state of all nodes, for the message of a failure.
func (s *Sim) report() string {
	var b strings.Builder
	for _, h := range s.hosts {
		if !h.up {
			fmt.Fprintf(&b, "node %d is down\n", h.id)
			continue
		}
		fmt.Fprintf(&b, "node %d ready %t paused %t stopping %t failed %t epoch %+v\n",
			h.id, h.ready, h.paused(), h.stopping, h.failed, h.fence.Stamp())
		for _, st := range h.engine().Status() {
			_, last := h.disk.Bounds(st.ID)
			fmt.Fprintf(&b, "  group %d %s term %d leader %d commit %d applied %d last %d asleep %t\n",
				st.ID, st.Role, st.Term, st.Leader, st.Commit, st.Applied, last, st.Asleep)
		}
	}
	return b.String()
}
