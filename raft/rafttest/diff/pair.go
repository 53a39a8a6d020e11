package main

import (
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// pair is one node of the simulated cluster, run twice: with our core, and with the reference,
// etcd's raft. These two sides get the same input at each step, and must then send the same
// messages and reach the same state, except for the intended differences in departures.go.
//
// Most fields record what the node has been sent, so that the comparison can tell an intended
// difference from a bug without trusting our core. For example, our leader may step down before the
// reference does, but only if silentTicks shows that a majority was silent.
//
// A leader confirms linearizable reads with numbered heartbeats, and the sides number them
// differently. Our core counts rounds of heartbeats, while the reference counts reads, and its
// number is called a position. If the first three reads share a round, round 1 corresponds to
// position 3. The field rounds records such correspondences.
type pair struct {
	id     wire.NodeID
	ours   *ours
	theirs *theirs
	alive  bool
	// incarnation counts the node's restarts.
	incarnation int

	now, before state                 // our state after and before the present step
	unmatched   [2][]unmatchedMessage // for each side, messages that only it has sent so far
	// out is what each side has produced in the present step.
	out [2]output

	// verified is the index up to which the log is known to equal the current leader's. It mirrors
	// the core's field of the same name, but is computed by the harness.
	verified wire.Index
	rounds   map[wire.Term][]roundMapping // for each term that this node has led
	// readIDByContext maps the Context that our core has given to a forwarded read to the number
	// that the simulation has given to that read.
	readIDByContext map[uint64]uint64
	contextByReadID map[uint64]uint64 // the inverse of readIDByContext
	asked           map[uint64]*read  // reads asked here since the last restart
	// roundAtArrival holds, by the number of a forwarded read, the latest round that this leader
	// had begun when the request first arrived. It has only the reads whose sender counts towards
	// the majority that confirms the leader (see reads.go).
	roundAtArrival map[uint64]uint64
	// answeredRound holds, for each follower, the highest round that it has answered.
	answeredRound [maxNodes + 1]uint64
	// lastReadAtRemoval holds, for each follower that has answered a round and was then removed,
	// the number of the latest read at that time.
	lastReadAtRemoval [maxNodes + 1]uint64
	// readIndex is the highest read index that this follower has got from its current leader.
	readIndex   wire.Index
	silentTicks [maxNodes + 1]int // by peer, ticks since this leader last heard from it
	acked       highestAck        // the last acknowledgement of ours
	// owedNotices counts, for each sender, the requests that carried an old term. Our core must
	// still answer each of them with its current term.
	owedNotices [maxNodes + 1]notices
	theirNext   [maxNodes + 1]wire.Index // the reference's next index for each follower
	// sameNext marks the followers for which both sides had the same next index before this step.
	sameNext [maxNodes + 1]bool
	// owedReadIndex holds the forwarded reads that the reference has confirmed before our core, and
	// the index of its reply.
	owedReadIndex map[uint64]wire.Index
	// endedEarly holds the forwarded reads that our core ended before the reference did, and why.
	endedEarly        map[uint64]departure
	pendingWriteTicks int // ticks for which a write has been pending
	currentStep       int // number of the present step
	roundStartStep    int // step in which our latest read round began
}

// highestAck is the highest acknowledgement that our side has sent to a leader.
type highestAck struct {
	to    wire.NodeID
	term  wire.Term
	index wire.Index
}

// notices counts the vote requests and snapshots of old terms that our core has yet to answer. term
// is the term that the answers must carry.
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

// read records the progress of one read of the schedule, at the node that has asked for it. index
// and theirsIndex are the read indexes that our side and the reference have returned.
type read struct {
	minIndex      wire.Index // the highest commit index of any node when the read began
	done, refused bool       // whether our core has ended the read, and whether by refusing it
	index         wire.Index
	theirsDone    bool
	theirsIndex   wire.Index
}

// The sides of a pair, as indexes into its arrays.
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
		// These maps survive a restart, because delayed messages do.
		rounds:          map[wire.Term][]roundMapping{},
		readIDByContext: map[uint64]uint64{},
		contextByReadID: map[uint64]uint64{},
	}
	p.resetVolatile()
	return p
}

// resetVolatile resets the state that a restart loses.
func (p *pair) resetVolatile() {
	p.unmatched = [2][]unmatchedMessage{}
	p.out = [2]output{}
	p.asked = map[uint64]*read{}
	p.endedEarly = map[uint64]departure{}
	p.owedReadIndex = map[uint64]wire.Index{}
	p.roundAtArrival = map[uint64]uint64{}
	p.answeredRound = [maxNodes + 1]uint64{}
	p.lastReadAtRemoval = [maxNodes + 1]uint64{}
	p.pendingWriteTicks = 0
	p.verified = 0
	p.readIndex = 0
	p.acked = highestAck{}
}

// pending reports whether either side has a write that is not durable yet.
func (p *pair) pending() bool { return len(p.ours.pending) > 0 || len(p.theirs.pending) > 0 }

// oldestWriteStep returns the step in which the oldest pending write of either side began. At least
// one side must have a pending write.
func (p *pair) oldestWriteStep() int {
	switch {
	case len(p.ours.pending) == 0:
		return p.theirs.pending[0].stepNum
	case len(p.theirs.pending) == 0:
		return p.ours.pending[0].stepNum
	}
	return min(p.ours.pending[0].stepNum, p.theirs.pending[0].stepNum)
}

// recordRounds extends p.rounds with the rounds and positions in this step's heartbeats.
func (p *pair) recordRounds() {
	for side := range p.out {
		for i := range p.out[side].messages {
			if m := &p.out[side].messages[i]; m.typ == wire.MsgHeartbeat {
				p.recordRound(m.term, m)
			}
		}
	}
}

// recordRound extends p.rounds with one heartbeat. Our heartbeats are recorded first, so a new
// position of the reference in the same step is assigned to the round that ours just began.
func (p *pair) recordRound(term wire.Term, m *message) {
	list := p.rounds[term]
	last := roundMapping{}
	if n := len(list); n > 0 {
		last = list[n-1]
	}
	switch {
	case m.round > last.round:
		// Our side has begun a round.
		p.rounds[term] = append(list, roundMapping{m.round, last.position})
		p.roundStartStep = p.currentStep
	case m.position > last.position && p.roundStartStep == p.currentStep && len(list) > 0:
		// The reference has moved on in the step in which our round began, so the position belongs
		// to that round.
		list[len(list)-1].position = m.position
	case m.position > last.position:
		// The reference has moved on alone.
		p.rounds[term] = append(list, roundMapping{last.round, m.position})
	}
}

// position returns the reference's position for one of our rounds in a term that p has led, or 0.
func (p *pair) position(term wire.Term, round uint64) uint64 {
	for _, m := range p.rounds[term] {
		if m.round == round {
			return m.position
		}
	}
	return 0
}

// hasBegun reports whether p has begun this round as the leader of term.
func (p *pair) hasBegun(term wire.Term, round uint64) bool {
	return slices.ContainsFunc(p.rounds[term], func(m roundMapping) bool { return m.round == round })
}

// round returns our round for a position of the reference in a term that p has led, or 0.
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

// soleVoter reports whether the node's membership has no more than one voter.
func soleVoter(s *state) bool { return s.voting().count() <= 1 }

// leads reports whether s is the state of a leader.
func leads(s *state) bool { return s.role == raft.Leader }
