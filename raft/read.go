package raft

import (
	"slices"

	"flotilla/internal/util/assert"
	"flotilla/raft/progress"
	"flotilla/raft/wire"
)

// reads holds the linearizable reads that wait for a read index (thesis section 6.4). The read
// index is the leader's CommitBound, or its commit index if no follower has used the offer. It is
// valid once the leader has confirmed that it still leads. On a leader, each read passes through
// two lists:
//
//	waiting   until an entry of this term is committed, and the next Ready is taken
//	started   in a round, until a majority has answered that round and the index is committed
//
// The host gets only read indexes that are committed, since an index that is merely offered
// (offer.go) may never be reached. A voter can commit such an index sooner than the leader. So the
// leader answers it with the offer, and the read waits at the voter instead.
//
// A round is a heartbeat to all followers under a number that this core never reuses. It confirms
// only reads that arrived before it began. Later heartbeats repeat the latest number, so a lost
// message costs one heartbeat interval.
//
// An answer to a round shows that its sender was still in the leader's term after the read began.
// When a follower asks for a read index, its request shows the same, though only for that read. So
// that follower, the asker, counts as having answered. If it and the leader are a quorum, as two of
// three voters are, the read needs no round (DESIGN.md#follower-reads).
//
// For example, A leads five voters, and its commit index is 20:
//
//  1. Follower B forwards a read (ReadIndex), and A queues it (handleReadIndex).
//  2. startReadRound gives the read the index 20. A and B are no quorum, so it begins round 7.
//  3. C answers round 7. A, B and C are a quorum, so confirmRead sends B the index 20.
//  4. B hands the read to its host (handleReadIndexReply), which serves it once 20 is applied.
type reads struct {
	round   uint64 // the latest round
	waiting []readRequest
	started []readRequest // by rising round
	// forwarded holds the reads that this node, as a follower, has sent to the leader. Those that
	// have an index wait until it is known to be committed.
	forwarded []readRequest
	// nonce numbers the forwarded reads. It starts at random, so that a reply from before a restart
	// matches no new read.
	nonce uint64
	// leaderCommit is the highest commit index that this follower has got from its present leader
	// in the answer to a read.
	leaderCommit wire.Index
	// done are this node's own finished reads, which the next Ready hands out.
	done []Read
}

// readRequest is one read without an answer.
type readRequest struct {
	from    wire.NodeID // the asker: this node or a follower
	counts  bool        // the asker is a follower that counts as having answered
	context uint64      // the asker's number for the read
	round   uint64      // if started, the round that confirms it; if forwarded, the nonce sent
	// index is the read index: the leader's CommitBound when the read was started.
	index     wire.Index
	arrivedAt uint64 // the tick at which it arrived
}

func (r *reads) waitingCount() int { return len(r.waiting) + len(r.started) + len(r.forwarded) }

// ReadIndex asks for a read index. Every write that was acknowledged before the call is at or below
// that index, so a read is linearizable once the machine has applied it. The index is committed.
// context is the caller's number for the read.
//
// Exactly one Read with the same context comes in Ready.Reads, with the index or with a
// *wire.Error: CodeNotLeader or CodeNoLeader (also when no majority answered within an election
// timeout), CodeOverloaded.
func (c *Core) ReadIndex(context uint64) {
	c.Wake()
	req := readRequest{from: c.self, context: context, arrivedAt: c.ticks}
	switch {
	case c.err != nil:
		c.finishRead(req, 0, &wire.Error{Code: wire.CodeQuarantined, Group: c.group, Cause: c.err})
	case c.reads.waitingCount() >= maxWaitingReads:
		c.finishRead(req, 0, c.deny(wire.CodeOverloaded, "too many reads are pending"))
	case c.role == Leader:
		c.reads.waiting = append(c.reads.waiting, req)
	case c.leader == wire.NoNode:
		c.finishRead(req, 0, c.notLeader())
	default:
		// This is a follower that knows its leader. Forward the read.
		c.reads.nonce++
		req.round = c.reads.nonce
		c.reads.forwarded = append(c.reads.forwarded, req)
		m := newMessage(c.leader, wire.MsgReadIndex)
		m.Context = req.round
		// A rebuilt replica must not count towards the quorum until the leader knows of its return
		// (rebuilt.go).
		m.SetSenderCounts(c.mayHelpLeader())
		c.send(m)
	}
}

// handleReadIndex queues a follower's request for a read index at the leader.
func (c *Core) handleReadIndex(m wire.Message) error {
	if c.reads.waitingCount() >= maxWaitingReads {
		return c.refuseReadIndex(m)
	}
	c.reads.waiting = append(c.reads.waiting, readRequest{
		from:      m.From,
		counts:    m.SenderCounts(),
		context:   m.Context,
		arrivedAt: c.ticks,
	})
	return nil
}

// refuseReadIndex answers a follower's request for a read index with a refusal.
func (c *Core) refuseReadIndex(m wire.Message) error {
	c.finishRead(readRequest{from: m.From, context: m.Context}, 0, c.notLeader())
	return nil
}

// handleReadIndexReply gives a forwarded read the leader's answer, m. m.Context is the nonce that
// was sent, which a forwarded read keeps in its field round.
func (c *Core) handleReadIndexReply(m wire.Message) error {
	i := slices.IndexFunc(c.reads.forwarded, func(req readRequest) bool {
		return req.round == m.Context
	})
	if m.From != c.leader || i < 0 {
		return nil
	}
	if m.Refused() {
		c.finishRead(c.reads.forwarded[i], 0, c.notLeader())
		c.reads.forwarded = slices.Delete(c.reads.forwarded, i, i+1)
		return nil
	}

	committed := m.Index
	if m.Offer() != 0 {
		committed = m.Commit
	}
	c.reads.forwarded[i].index = m.Index
	c.reads.leaderCommit = max(c.reads.leaderCommit, committed)
	c.commitReadIndex()
	c.acceptOffer(&m)
	c.finishForwardedReads(committed)
	return nil
}

// finishForwardedReads hands out the answered reads whose index is committed, here or according to
// the leader, whose commit index is at least leaderCommit.
func (c *Core) finishForwardedReads(leaderCommit wire.Index) {
	committed := max(c.commit, leaderCommit)
	c.reads.forwarded = slices.DeleteFunc(c.reads.forwarded, func(req readRequest) bool {
		isDone := req.index != 0 && req.index <= committed
		if isDone {
			c.finishRead(req, req.index, nil)
		}
		return isDone
	})
}

// commitReadIndex raises a follower's commit index to reads.leaderCommit, but not beyond
// c.verified, the index up to which its log is known to match the leader's. A read then need not
// wait for the leader to announce the commit in a message that may be lost. commitReadIndex also
// runs after an append, because a read index can arrive before its entries.
func (c *Core) commitReadIndex() {
	c.setCommit(max(c.commit, min(c.reads.leaderCommit, c.verified)))
}

// shouldStartReadRound reports whether a leader should begin a round. Some reads must be waiting,
// and the first entry of this term (termStart) must be committed. Only then does the commit index
// cover everything that earlier leaders have acknowledged.
func (c *Core) shouldStartReadRound() bool {
	return c.role == Leader && len(c.reads.waiting) > 0 && c.commit >= c.lead.termStart
}

// startReadRound gives the waiting reads their index. It answers those that have a quorum already,
// and begins one round for the rest.
func (c *Core) startReadRound() {
	if !c.shouldStartReadRound() {
		return
	}
	r := &c.reads
	// Try each read against the next round, which nobody has answered yet. It is confirmed
	// immediately only if the leader and the asker are a quorum.
	earlier := len(r.started)
	for _, req := range r.waiting {
		req.round, req.index = r.round+1, c.CommitBound()
		if !c.confirmRead(req) {
			r.started = append(r.started, req)
		}
	}
	r.waiting = r.waiting[:0]
	if len(r.started) > earlier {
		r.round++
		c.sendHeartbeats()
	}
}

// confirmReads answers the started reads that can be answered now.
func (c *Core) confirmReads() {
	c.reads.started = slices.DeleteFunc(c.reads.started, c.confirmRead)
}

// confirmRead answers req if a quorum is known to have been in this term after the read began, and
// reports whether it has answered. This node, the asker, and the followers that have answered req's
// round all count towards that quorum.
//
// A read whose index is neither committed nor offered to the asker waits, unless the answers to its
// round show that no follower has used the offer.
func (c *Core) confirmRead(req readRequest) bool {
	if req.index > c.committableBy(c.lead.follower(req.from)) {
		if !c.isOfferUnused(req.round) {
			return false
		}
		// The followers' disks may be full or hang, and the read must not wait for them.
		req.index = c.commit
	}
	// confirmed is the highest round that a majority has answered. The leader itself, and an asker
	// that counts, are taken to have answered req.round.
	confirmed := c.quorumValue(req.round, func(f *progress.Follower) uint64 {
		if req.counts && f.Node() == req.from {
			return req.round
		}
		return f.Round()
	})
	if confirmed < req.round {
		return false
	}
	assert.That(req.index >= c.lead.termStart, "I14: read index of an earlier term")
	c.finishRead(req, req.index, nil)
	return true
}

// Spare reports whether m, a message of the last Ready, is a redundant heartbeat: one that asks for
// a read round which will probably be confirmed without its receiver. That is assumed if the
// receiver is late (Follower.Late): it answered its last round only after a majority had.
//
// A host may delay such a heartbeat, and drop it if the next one comes first. Reads still go on if
// a quicker follower stalls. The delayed heartbeat is then answered first, and the stalled follower
// becomes the late one.
func (c *Core) Spare(m *wire.Message) bool {
	if m.Type != wire.MsgHeartbeat {
		return false
	}
	f := c.lead.follower(m.To)
	return f != nil && f.Late && m.Context > f.Round()
}

// finishRead ends a read with the read index i, or with err. A follower's read gets a reply, and
// this node's own read goes into the next Ready.
func (c *Core) finishRead(req readRequest, i wire.Index, err *wire.Error) {
	if req.from != c.self {
		m := newMessage(req.from, wire.MsgReadIndexReply)
		m.Context, m.Index = req.context, i
		m.SetRefused(err != nil)
		if i > c.commit {
			m.Commit = c.commit
			c.attachOffer(c.lead.follower(req.from), &m)
		}
		c.send(m)
		return
	}
	read := Read{Context: req.context, Index: i}
	if err != nil {
		read.Err = err
	}
	c.reads.done = append(c.reads.done, read)
}

// refuseReads ends all reads with err, or with the error of notLeader if err is nil. It is called
// at every change of role, term or leader.
func (c *Core) refuseReads(err *wire.Error) {
	r := &c.reads
	if r.waitingCount() == 0 {
		return
	}
	if err == nil {
		err = c.notLeader()
	}
	for _, list := range [...]*[]readRequest{&r.started, &r.waiting, &r.forwarded} {
		for _, req := range *list {
			c.finishRead(req, 0, err)
		}
		*list = (*list)[:0]
	}
}

// expireReads ends reads that nobody has answered for an election timeout: the request or the reply
// was lost, or no majority is left.
func (c *Core) expireReads() {
	r := &c.reads
	if r.waitingCount() == 0 {
		return
	}
	for _, list := range [...]*[]readRequest{&r.started, &r.waiting, &r.forwarded} {
		n := 0
		// Each list is in the order of arrival, so the expired reads are at its front.
		for n < len(*list) && c.ticks-(*list)[n].arrivedAt >= uint64(c.cfg.ElectionTicks) {
			c.finishRead((*list)[n], 0, c.deny(wire.CodeNoLeader, "no answer within an election timeout"))
			n++
		}
		*list = append((*list)[:0], (*list)[n:]...)
	}
}
