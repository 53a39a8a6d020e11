package hostsim

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"flotilla/raft"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// This file checks the sleep of groups. An idle group falls asleep: it stops its own heartbeats,
// and relies on the beacons that nodes exchange. A sleeping replica is supported if it is a
// follower connected to its leader, or a leader connected to a majority. The simulation checks
// three rules:
//   - An unsupported replica wakes up (watchSleepers).
//   - A sleeping replica grants no vote (checkNoVoteAsleep).
//   - The groups fall asleep once the cluster has healed, that is, after the faults have ended
//     (awakeMember).

// unsupportedTimeouts is for how many election timeouts an unsupported replica may stay asleep, in
// addition to the time for which the simulated network may delay frames. The replica needs one
// timeout to notice that it is unsupported. The rest allows for a peer's slow clock and for lost
// beacons.
const unsupportedTimeouts = 4

// sleepWatch is the state of watchSleepers for one process.
type sleepWatch struct {
	ticks       int
	unsupported []int // by group: consecutive samples without support
}

// drawSleep chooses the plan's parameters that concern sleep at random. The argument of chance is
// in thousandths.
//
// In half of the runs, drawSleep lengthens the clients' pauses in the idle phases (ThinkIdle), so
// that these phases are nearly silent. Otherwise the clients' requests would wake the groups, and
// hide a bug that keeps a group from waking up automatically.
func (p *Plan) drawSleep(r *rand.Rand) {
	if chance(r, 500) {
		p.ThinkIdle *= 6
	}
}

// watchSleepers runs at each tick of h, which is once per heartbeat interval. Once per election
// timeout, it samples h's replicas, and fails the run if one has slept without support for
// too long.
func (s *Sim) watchSleepers(h *host) {
	h.sleep.ticks++
	if !h.up || h.sleep.ticks%int(s.plan.Election/s.plan.Heartbeat) != 0 {
		return
	}

	// limit counts election timeouts. It allows for a late frame, of up to LateMax, in each
	// direction.
	limit := unsupportedTimeouts + int(2*s.plan.LateMax/s.plan.Election)
	for g := wire.GroupID(1); g < s.plan.groups(); g++ {
		st, here := h.engine().GroupStatus(g)
		if here {
			s.stats.Sampled++
		}
		if st.Asleep {
			s.stats.Asleep++
			s.quarantineSleeper(h, &st)
		}
		if !st.Asleep || s.supported(h, &st) {
			h.sleep.unsupported[g] = 0
		} else {
			h.sleep.unsupported[g]++
			if h.sleep.unsupported[g] > limit {
				s.failIf("sleep", fmt.Errorf("node %d sleeps on in group %d, which node %d cannot lead in term %d\n%s",
					h.id, g, st.Leader, st.Term, s.report()))
			}
		}
	}
}

// supported reports whether the replica on h, whose status is st, is supported. A follower must be
// connected to its leader. A leader must be connected to a majority that follows it.
func (s *Sim) supported(h *host, st *multiraft.GroupStatus) bool {
	// agrees reports whether node n is up, is h itself or is connected to h, and has the same term
	// and leader as st.
	agrees := func(n wire.NodeID) bool {
		if n == wire.NoNode || !s.hosts[n-1].up || (n != h.id && !s.link(h.id, n).up) {
			return false
		}
		other := s.hosts[n-1].status(st.ID)
		return other.Term == st.Term && other.Leader == st.Leader
	}
	if st.Role != raft.Leader {
		return agrees(st.Leader)
	}

	votes := 0
	for _, n := range st.Voters {
		if agrees(n) {
			votes++
		}
	}
	return votes > len(st.Voters)/2
}

// checkNoVoteAsleep returns an error if m, a message that h sends, grants a vote or pre-vote
// although h's replica is asleep.
func (h *host) checkNoVoteAsleep(m *wire.Message) error {
	if m.Reject || (m.Type != wire.MsgPreVoteReply && m.Type != wire.MsgVoteReply) {
		return nil
	}
	if st := h.status(m.Group); st.Asleep {
		return fmt.Errorf("node %d sleeps in group %d and votes for node %d", h.id, m.Group, m.To)
	}
	return nil
}

// awakeMember names a replica that is awake although its group should sleep, or returns "". It is
// called once the cluster has healed. A group is not expected to sleep if a removed voter keeps
// waking it.
func (s *Sim) awakeMember() string {
	for g := wire.GroupID(1); g < s.plan.groups(); g++ {
		members := s.memberships[g].Members()
		if s.groupStates[g] != groupLive || s.hasUnawareRemovedVoter(g) {
			continue
		}
		for _, n := range members {
			if st := s.hosts[n-1].status(g); !st.Asleep {
				return fmt.Sprintf("group %d does not sleep on node %d", g, n)
			}
		}
	}
	return ""
}

// hasUnawareRemovedVoter reports whether a removed voter of g has not learned of its removal. Its
// pre-votes keep waking the group.
func (s *Sim) hasUnawareRemovedVoter(g wire.GroupID) bool {
	return slices.ContainsFunc(s.remainingMembers(), func(h *host) bool {
		st := h.status(g)
		return st.Members.IsVoter(h.id) && !s.memberships[g].Contains(h.id)
	})
}

// quarantineSleeper sometimes takes a sleeping replica out of service, as the background check of a
// node's files does after finding damage. This is a hard case for the replica's peers, because its
// node keeps sending beacons as if all were well.
func (s *Sim) quarantineSleeper(h *host, st *multiraft.GroupStatus) {
	perMille := 1
	if st.Role == raft.Leader {
		perMille = 15
	}
	// Do this only in a run with disk faults, and only on a node that has no halted log or
	// quarantined group yet. s.rate returns 0 while the cluster heals.
	if s.plan.DiskInterval > 0 && !h.failed && chance(s.rng, s.rate(perMille)) {
		h.engine().Quarantine(st.ID, errMachine)
		s.scheduleDueWork(h)
	}
}

// countSleeps adds to the statistics how often h's replicas have fallen asleep. It is called when
// h's process ends. If h has no stepper, which runs its engine, there is nothing to count.
func (s *Sim) countSleeps(h *host) {
	if h.stepper != nil {
		s.stats.Sleeps += int(h.engine().Stats().Sleeps)
	}
}
