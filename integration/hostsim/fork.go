package hostsim

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"flotilla/integration/hostsim/check"
	"flotilla/internal/format/mvccwire"
	"flotilla/raft/wire"
)

// firstRescueTerm tells the terms of rescue elections from ordinary ones. A recovery holds a rescue
// election to let the surviving nodes lead a group that has lost its majority. The term of such an
// election is at least firstRescueTerm, which ordinary elections never reach in a run.
const firstRescueTerm = 1 << 19

// dataHistory lets the checkers follow one data group through a disaster (disaster.go), in which
// committed commands may rightly be lost.
//
// Suppose that nodes 1 and 2 of three are declared lost, but still run and commit up to index 90,
// while node 3, the survivor, has the log only up to 80. The checkers follow nodes 1 and 2 until
// node 3 wins a rescue election. At that moment the history forks. The checkers' models of what the
// group must hold are rebuilt from the commands up to 80, and the lost nodes are ignored from then
// on.
//
// The first command of a rescued keyspace must be a bump, which raises its revision above all
// revisions that the lost nodes may have given to clients.
type dataHistory struct {
	// commands are the commands reported to the checkers before the fork. At the fork, the
	// checkers' models are rebuilt from those that the winner has.
	commands []recorded
	forked   bool
	// lostRevision is the highest revision that the lost nodes had reached at the fork, and so may
	// have given to clients. It is used only if the group is a keyspace.
	lostRevision int64
	// bumped says that the bump has been applied.
	bumped bool
	// recovered says that the group has committed a barrier (an empty entry) with a majority of
	// survivors, which ends its recovery.
	recovered bool
}

// forked reports whether h is a lost node whose history of group g has parted from the survivors'.
// The checkers must not compare it with theirs.
func (h *host) forked(g wire.GroupID) bool {
	return h.lost() && (g == wire.MetadataGroup || h.s.disaster.groups[g].forked)
}

// sameHistory returns a function that reports whether group g has not forked since sameHistory was
// called. The answer to a request from before a fork may show writes that the recovery has
// discarded.
func (s *Sim) sameHistory(g wire.GroupID) func() bool {
	was := s.disaster.groups[g].forked
	return func() bool { return s.disaster.groups[g].forked == was }
}

// recordForDisaster takes note of a command that group g has applied. Before the fork, it keeps the
// command, so that the models can be rebuilt. After the fork, it checks the commands of a keyspace
// with checkBumped instead.
func (s *Sim) recordForDisaster(g wire.GroupID, c recorded) {
	switch history := &s.disaster.groups[g]; {
	case s.plan.Lost == 0:
		// No nodes are to be lost, so this run has no disaster.
	case !history.forked:
		c.Data = bytes.Clone(c.Data)
		c.result = bytes.Clone(c.result)
		history.commands = append(history.commands, c)
	case s.isKeyspace(g) && c.Term >= firstRescueTerm:
		s.failIf("recovery", s.checkBumped(history, &c))
	}
}

// checkBumped checks a keyspace's command from the rescue term or later. The first such command
// must be the bump, and each must leave the revision above the highest that the lost nodes reached.
func (s *Sim) checkBumped(history *dataHistory, c *recorded) error {
	isBump := mvccwire.Op(c.Data[0]) == mvccwire.OpRecover
	if !isBump && !history.bumped {
		return fmt.Errorf("the command at %d, of operation %d, precedes the bump", c.Index, c.Data[0])
	}
	if isBump && history.bumped {
		s.stats.Rebumped++
	}
	history.bumped = true
	if answer, _ := mvccwire.ReadAnswer(c.result); answer.Revision <= history.lostRevision {
		return fmt.Errorf("the command at %d leaves revision %d, but the lost nodes have reached %d",
			c.Index, answer.Revision, history.lostRevision)
	}
	return nil
}

// holds returns a function that reports whether h's log of group g has a given entry. Compacted
// entries count as present.
func (h *host) holds(g wire.GroupID) check.Holds {
	return func(i wire.Index, want wire.Term) bool {
		term, err := h.disk.Term(g, i)
		return errors.Is(err, wire.ErrCompacted) || (err == nil && term == want)
	}
}

// forkIfRescued is called when h has won an election of group g in term. If that is the group's
// first rescue election, it forks the group's history. The winner must have every committed entry
// that any survivor has. The checkers then require every later leader and machine to keep those
// entries.
func (s *Sim) forkIfRescued(h *host, g wire.GroupID, term wire.Term) {
	history := &s.disaster.groups[g]
	if g == wire.MetadataGroup || term < firstRescueTerm || history.forked {
		return
	}

	// kept is the index of the last command that any node has applied and that is in the winner's
	// log. The commands after it are given up.
	kept := s.checks.machines.HeldBy(g, h.holds(g))
	for _, other := range s.survivors() {
		if held := s.checks.machines.HeldBy(g, other.holds(g)); held > kept {
			s.failIf("recovery", fmt.Errorf("node %d recovers group %d up to %d, but node %d has it up to %d",
				h.id, g, kept, other.id, held))
		}
	}

	s.traceAndHash("node %d rescues group %d, which gives up what it has committed after %d", h.id, g, kept)
	commands := slices.DeleteFunc(slices.Clone(history.commands), func(c recorded) bool {
		return c.Index > kept
	})
	s.stats.Rescued++
	s.stats.GivenUp += len(history.commands) - len(commands)
	*history = dataHistory{forked: true}
	s.checks.machines.Forget(g, kept)
	s.checks.outcomes.Forget(g, kept)
	s.checks.snapshots.Forget(g, h.holds(g))
	s.rebuildModels(g, commands)
	// Start the group's clients afresh. Clearing finalDone makes each prove once more that the
	// group works.
	for _, c := range s.clients {
		if c.group == g { // its session and its pending operation may be lost
			c.op, c.session, c.finalDone = nil, &session{}, false
			s.scheduleNext(c)
		}
	}
}

// rebuildModels resets the checkers' models of group g, and replays the commands into them. Every
// group has models of its sessions and registers. The run's keyspace, s.keyspace, also has models
// of its revisions and leases.
func (s *Sim) rebuildModels(g wire.GroupID, commands []recorded) {
	stats := s.stats // restored below, because the replay must not count
	k := s.keyspace
	s.checks.sessions[g], s.checks.registers[g] = check.Sessions{}, check.Registers{}
	if s.isKeyspace(g) {
		s.disaster.groups[g].lostRevision = k.revisions.Now()
		k.revisions = check.Revisions{}
		k.leases = check.Leases{}
	}
	for i := range commands {
		s.recordCommand(g, &commands[i])
	}
	s.stats = stats
	if s.isKeyspace(g) {
		// k.acknowledged is the highest revision that was acknowledged to a client. That revision
		// may have been given up too.
		k.acknowledged = min(k.acknowledged, k.revisions.Now())
	}
}
