package hostsim

import (
	"bytes"
	"fmt"

	"flotilla/integration/hostsim/check"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// proposal is one call of Propose that has no answer yet. The simulation follows it through the
// requests that its host forwards, to count what becomes of a lost answer.
type proposal struct {
	group   wire.GroupID
	command []byte
	// lostIn is the term in the tag of the last request whose answer was lost, or 0.
	lostIn wire.Term
	// sentAgain says that the command was forwarded again after that loss.
	sentAgain bool
	// remote says that the host has no replica of the group.
	remote bool
	// forward is the last request that has carried the command with a tag, or nil.
	forward *forward
}

// proposeChecked calls Propose at h, and has the checkers judge the answer before done gets it. All
// proposals of a run must go through it, or check.Outcomes would miscount.
func (s *Sim) proposeChecked(
	h *host,
	g wire.GroupID,
	command []byte,
	done func(multiraft.Result, error),
) *multiraft.Call {
	p := &proposal{group: g, command: command, remote: h.stepper.Engine().Condition(g) == multiraft.Absent}
	h.proposals = append(h.proposals, p)
	s.checks.outcomes.Proposed(g, check.Sum(command))
	sameHistory := s.sameHistory(g)
	return h.stepper.Propose(g, command, func(r multiraft.Result, err error) {
		h.proposals = without(h.proposals, p)
		// An answer may belong to a history that a recovery has discarded (fork.go).
		if !h.forked(g) && sameHistory() {
			s.checkAnswer(p, r, err)
			s.countLostAnswer(p, r, err)
			if err == nil && h.isAnsweredEarly(p) {
				s.stats.EarlyAnswers++
			}
		}
		done(r, err)
	})
}

// checkAnswer checks the answer to p against what the machines have applied.
func (s *Sim) checkAnswer(p *proposal, r multiraft.Result, err error) {
	command := check.Sum(p.command)
	switch code := wire.CodeOf(err); {
	case err == nil:
		answer := check.Applied{Index: r.Index, Term: r.Term, Command: command, Result: check.Sum(r.Value)}
		s.failIf("machines", s.checks.machines.Acknowledged(p.group, answer))
	case code == 0:
		s.failIf("outcomes", fmt.Errorf("a proposal is answered with an error without a code: %w", err))
	case code != wire.CodeUnknownOutcome:
		// Any other error promises that the command was not applied, and never will be.
		s.failIf("outcomes", s.checks.outcomes.Refused(p.group, command, code))
	}
}

// countLostAnswer counts the way in which p has ended, if one of its answers was lost.
func (s *Sim) countLostAnswer(p *proposal, r multiraft.Result, err error) {
	switch {
	case p.lostIn == 0:
	case err != nil:
		s.stats.Unresolved++
	case p.remote && p.sentAgain:
		s.stats.RemoteSentAgain++
	case p.remote:
		s.stats.RemoteResolved++
	case r.Term > p.lostIn:
		s.stats.ResolvedByTerm++
	case p.sentAgain:
		s.stats.ResolvedByWithdrawal++
	default:
		s.stats.ResolvedByLog++
	}
}

// taggedProposal returns the proposal of h whose command a forwarded request carries, and the term
// in the request's tag. It returns nil for a request without a command or without a tag. Among
// equal commands it takes the oldest, which can only blur the counts.
func (h *host) taggedProposal(request []byte) (*proposal, wire.Term) {
	// A tagged request is [group, operation, data, id, term].
	r := wire.NewReader(request)
	r.Array(5)
	group := wire.GroupID(r.Uint())
	r.Uint()
	data := r.Bytes()
	r.Uint()
	term := wire.Term(r.Uint())
	if r.Done() != nil {
		return nil, 0
	}
	for _, p := range h.proposals {
		if p.group == group && bytes.Equal(p.command, data) {
			return p, term
		}
	}
	return nil, 0
}
