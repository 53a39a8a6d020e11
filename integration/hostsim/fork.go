package hostsim

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"flotilla/integration/hostsim/check"
	"flotilla/mvcc/mvccwire"
	"flotilla/raft/wire"
)

// firstRescueTerm is below the term of every rescue, and above any that ordinary elections reach in
// a run.
const firstRescueTerm = 1 << 19

// dataHistory is what a disaster knows of one data group.
//
// The lost nodes may be its majority. They then serve clients, and the checkers follow them, until
// a survivor wins a rescue election. At that moment the history forks: the checkers go back to what
// the winner has, and ignore the lost nodes from then on.
type dataHistory struct {
	// commands are those that the checkers know, so that their models can be built again
	// from fewer.
	commands []recorded
	forked   bool
	// givenOut is the highest revision of a keyspace that the lost nodes had reached at the fork.
	givenOut int64
	bumped   bool
	// back says that the group has committed a barrier with a majority of survivors, which ends its
	// recovery.
	back bool
}

// forked reports whether h has a history of group g of its own, which the checkers must not compare
// with the others.
func (h *host) forked(g wire.GroupID) bool {
	return h.lost() && (g == wire.MetadataGroup || h.s.disaster.groups[g].forked)
}

// sameHistory returns a function that reports whether the history of g has not forked since this
// call. An answer to a request from before the fork may show what was given up.
func (s *Sim) sameHistory(g wire.GroupID) func() bool {
	was := s.disaster.groups[g].forked
	return func() bool { return s.disaster.groups[g].forked == was }
}

// recordForDisaster keeps a command for a later fork. After the fork, it checks those of a
// keyspace.
func (s *Sim) recordForDisaster(g wire.GroupID, c recorded) {
	switch history := &s.disaster.groups[g]; {
	case s.plan.Lost == 0:
	case !history.forked:
		c.Data = bytes.Clone(c.Data)
		c.result = bytes.Clone(c.result)
		history.commands = append(history.commands, c)
	case s.isKeyspace(g) && c.Term >= firstRescueTerm:
		s.failIf("recovery", s.checkBumped(history, &c))
	}
}

// checkBumped checks a command of the survivors' own terms. The first must be the bump, and none
// may leave a revision of the lost nodes.
func (s *Sim) checkBumped(history *dataHistory, c *recorded) error {
	isBump := mvccwire.Op(c.Data[0]) == mvccwire.OpRecover
	if !isBump && !history.bumped {
		return fmt.Errorf("the command at %d, of operation %d, precedes the bump", c.Index, c.Data[0])
	}
	if isBump && history.bumped {
		s.stats.Rebumped++
	}
	history.bumped = true
	if answer, _ := mvccwire.ReadAnswer(c.result); answer.Revision <= history.givenOut {
		return fmt.Errorf("the command at %d leaves revision %d, but the lost nodes have reached %d",
			c.Index, answer.Revision, history.givenOut)
	}
	return nil
}

// holds returns what the log of group g has on the disk of h.
func (h *host) holds(g wire.GroupID) check.Holds {
	return func(i wire.Index, want wire.Term) bool {
		term, err := h.disk.Term(g, i)
		return errors.Is(err, wire.ErrCompacted) || err == nil && term == want
	}
}

// forkIfRescued forks the history of a data group when h is the first to win a rescue election. It
// must have all that any survivor has. The checkers then demand of every later leader and machine
// that they keep this.
func (s *Sim) forkIfRescued(h *host, g wire.GroupID, term wire.Term) {
	history := &s.disaster.groups[g]
	if g == wire.MetadataGroup || term < firstRescueTerm || history.forked {
		return
	}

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
	s.checks.snapshots.Forget(g, h.holds(g))
	s.rebuildModels(g, commands)
	for _, c := range s.clients {
		if c.group == g { // its session may be lost, and with it the outcome of its operation
			c.op, c.session, c.final = nil, &session{}, false
			s.scheduleNext(c)
		}
	}
}

// rebuildModels makes the models of group g those of the commands.
func (s *Sim) rebuildModels(g wire.GroupID, commands []recorded) {
	stats, k := s.stats, s.keyspace
	s.checks.sessions[g], s.checks.registers[g] = check.Sessions{}, check.Registers{}
	if s.isKeyspace(g) {
		s.disaster.groups[g].givenOut = k.revisions.Now()
		k.revisions = check.Revisions{}
		k.leases = check.Leases{}
	}
	for i := range commands {
		s.recordCommand(g, &commands[i])
	}
	s.stats = stats
	if s.isKeyspace(g) {
		k.acknowledged = min(k.acknowledged, k.revisions.Now())
	}
}
