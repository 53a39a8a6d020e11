package main

import (
	"flotilla/raft"
	"flotilla/raft/wire"
)

// pair is one node: a core of ours and a RawNode of the reference.
type pair struct {
	id          wire.NodeID
	ours        *ours
	theirs      *theirs
	alive       bool
	incarnation int

	now, before state                 // our state after and before the present step
	unmatched   [2][]unmatchedMessage // by side: sent by this side, and not (yet) by the other one
	out         [2]output

	// verified is what the harness believes of the core's field of the same name: the log equals
	// the present leader's up to here.
	verified wire.Index
	rounds   map[wire.Term][]roundMapping // of this node's leaderships
	// our number of a forwarded read -> its number in the schedule
	reads   map[uint64]uint64
	numbers map[uint64]uint64 // the other way
	asked   map[uint64]*read  // reads asked here since the last restart
	// forwarded reads whose askers count -> our latest round when each first arrived
	arrivals map[uint64]uint64
	// by follower, the highest of our rounds that it has answered
	answered [maxNodes + 1]uint64
	// the highest that this follower has got from its present leader
	readIndex wire.Index
	heard     [maxNodes + 1]int // ticks since a leader heard a peer in its term
	acked     highestAck        // the last acknowledgement of ours
	// by node, stale requests for our vote to be answered
	noticed   [maxNodes + 1]notices
	theirNext [maxNodes + 1]wire.Index // as state.next, of the reference
	// followers that both halves sent the same to, before this step
	inStep [maxNodes + 1]bool
	// forwarded reads that ours ended before the reference, and why
	endedEarly     map[uint64]departure
	waiting        int // ticks since something waits for the disk
	currentStep    int // number of the present step
	roundStartStep int // step in which our latest read round began
}

// highestAck is the highest acknowledgement that our side has sent to a leader.
type highestAck struct {
	to    wire.NodeID
	term  wire.Term
	index wire.Index
}

// notices are stale requests for votes, and stale snapshots, that are to be answered with a term.
type notices struct {
	term  wire.Term
	count int
}

// unmatchedMessage is a message that only one side has sent so far.
type unmatchedMessage struct {
	message
	stepNum int
}

// roundMapping pairs the two sides' numbers of read rounds: our round, and the reference's position
// at the end of the step in which it began.
type roundMapping struct{ round, position uint64 }

// read is one read of the schedule at the node that asked.
type read struct {
	floor         wire.Index // highest commit index anywhere when it was asked for
	done, refused bool       // by ours
	index         wire.Index
	theirsDone    bool
	theirsIndex   wire.Index
}

// The sides.
const (
	sideOurs   = 0
	sideTheirs = 1
)

var sideNames = [...]string{"ours", "reference"}

func (w *simulation) newPair(id wire.NodeID, initial wire.Membership, seed uint64) *pair {
	p := &pair{
		id:    id,
		alive: true,
		ours: &ours{
			replicaLog: newReplicaLog(w.safety[sideOurs].committedUpTo),
			id:         id,
			seed:       seed,
			membership: initial,
		},
		theirs: newTheirs(id, initial, w.safety[sideTheirs].committedUpTo, w.countDeparture),
		// late messages outlive a restart
		rounds:  map[wire.Term][]roundMapping{},
		reads:   map[uint64]uint64{},
		numbers: map[uint64]uint64{},
	}
	p.forget()
	return p
}

// forget resets the state that a restart loses.
func (p *pair) forget() {
	p.unmatched = [2][]unmatchedMessage{}
	p.out = [2]output{}
	p.asked = map[uint64]*read{}
	p.endedEarly = map[uint64]departure{}
	p.arrivals = map[uint64]uint64{}
	p.answered = [maxNodes + 1]uint64{}
	p.waiting = 0
	p.verified, p.readIndex = 0, 0
	p.acked = highestAck{}
}

func (p *pair) pending() bool { return len(p.ours.pending) > 0 || len(p.theirs.pending) > 0 }

// oldest returns the step of the oldest write that is in flight on either side.
func (p *pair) oldest() int {
	switch {
	case len(p.ours.pending) == 0:
		return p.theirs.pending[0].stepNum
	case len(p.theirs.pending) == 0:
		return p.ours.pending[0].stepNum
	}
	return min(p.ours.pending[0].stepNum, p.theirs.pending[0].stepNum)
}

// recordRounds remembers what the heartbeats of this step say about rounds, then gives each the
// other side's number.
func (p *pair) recordRounds() {
	for side := range p.out {
		for i := range p.out[side].messages {
			if m := &p.out[side].messages[i]; m.typ == wire.MsgHeartbeat {
				p.recordRound(m.term, m)
			}
		}
	}
}

// recordRound records one heartbeat. Ours come first: the reference's position in the same step
// belongs to our round.
func (p *pair) recordRound(term wire.Term, m *message) {
	list := p.rounds[term]
	last := roundMapping{}
	if n := len(list); n > 0 {
		last = list[n-1]
	}
	switch {
	case m.round > last.round:
		p.rounds[term] = append(list, roundMapping{m.round, last.position})
		p.roundStartStep = p.currentStep
	case m.position > last.position && p.roundStartStep == p.currentStep && len(list) > 0:
		list[len(list)-1].position = m.position
	case m.position > last.position:
		p.rounds[term] = append(list, roundMapping{last.round, m.position})
	}
}

// position translates our round of a leadership of p.
func (p *pair) position(term wire.Term, round uint64) uint64 {
	for _, m := range p.rounds[term] {
		if m.round == round {
			return m.position
		}
	}
	return 0
}

// round translates the reference's position.
func (p *pair) round(term wire.Term, position uint64) uint64 {
	if position == 0 {
		return 0
	}
	for _, m := range p.rounds[term] {
		if m.position >= position {
			return m.round
		}
	}
	return 0
}

// soleVoter reports whether the node's membership has one voter.
func soleVoter(s *state) bool { return s.voting()&(s.voting()-1) == 0 }

// leads reports whether s is a leader's.
func leads(s *state) bool { return s.role == raft.Leader }
