package raft

import (
	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// handler processes a message whose term equals the core's own.
type handler func(*Core, wire.Message) error

// handlers maps the core's role and a message's type to a handler. A message without a handler is
// late or mistaken, and is ignored. Requests for pre-votes are not listed, because dispatch passes
// them to stepPreVote whatever their term.
var handlers = [...][wire.MsgSleep + 1]handler{
	Follower: {
		wire.MsgVote:           (*Core).handleVote,
		wire.MsgAppend:         (*Core).handleAppend,
		wire.MsgHeartbeat:      (*Core).handleHeartbeat,
		wire.MsgReadIndex:      (*Core).refuseReadIndex,
		wire.MsgReadIndexReply: (*Core).handleReadIndexReply,
		wire.MsgTimeoutNow:     (*Core).handleTimeoutNow,
		wire.MsgSnapshot:       (*Core).handleSnapshot,
		wire.MsgSleep:          (*Core).handleSleep,
	},
	PreCandidate: {
		wire.MsgPreVoteReply: (*Core).countVote,
		wire.MsgVote:         (*Core).handleVote,
		wire.MsgAppend:       (*Core).handleAppend,
		wire.MsgHeartbeat:    (*Core).handleHeartbeat,
		wire.MsgSnapshot:     (*Core).handleSnapshot,
		wire.MsgSleep:        (*Core).handleSleep,
		wire.MsgReadIndex:    (*Core).refuseReadIndex,
	},
	Candidate: {
		wire.MsgVote:      (*Core).handleVote,
		wire.MsgVoteReply: (*Core).countVote,
		wire.MsgAppend:    (*Core).handleAppend,
		wire.MsgHeartbeat: (*Core).handleHeartbeat,
		wire.MsgSnapshot:  (*Core).handleSnapshot,
		wire.MsgSleep:     (*Core).handleSleep,
		wire.MsgReadIndex: (*Core).refuseReadIndex,
	},
	Leader: {
		wire.MsgVote:           (*Core).handleVote,
		wire.MsgAppend:         (*Core).handleSecondLeader,
		wire.MsgAppendReply:    (*Core).handleAppendReply,
		wire.MsgHeartbeat:      (*Core).handleSecondLeader,
		wire.MsgHeartbeatReply: (*Core).handleHeartbeatReply,
		wire.MsgReadIndex:      (*Core).handleReadIndex,
		wire.MsgSnapshot:       (*Core).handleSecondLeader,
		wire.MsgSleep:          (*Core).handleSecondLeader,
	},
}

// Step processes a message from a peer. Late and useless messages are ignored, and no message
// causes a panic. A *MessageError means that the message was refused: it is misdirected, malformed,
// or proves that replicas have diverged. Any other error means that the core has stopped
// permanently, and the method Err returns it too.
func (c *Core) Step(m wire.Message) error {
	if c.err != nil {
		return c.err
	}
	if err := c.validateMessage(&m); err != nil {
		return err
	}
	c.wakeFor(&m)
	if err := c.dispatch(m); err != nil {
		return err
	}
	return c.err
}

// dispatch passes m to its handler, according to how its term compares with ours.
//
// Ordinarily a higher term makes this node a follower in that term, and a lower term shows that the
// sender is out of date. Pre-votes are the exception. With a pre-vote, a node asks whether it could
// win an election in the next term, before it raises its own term. So the request and a granted
// reply carry a term that may not have begun.
func (c *Core) dispatch(m wire.Message) error {
	switch {
	case m.Type == wire.MsgPreVote:
		return c.stepPreVote(m)
	case m.Type == wire.MsgPreVoteReply && !m.Refused():
		// A granted pre-vote carries the term after ours, in which we have asked to campaign. That
		// term has not begun, so do not adopt it.
		if c.role == PreCandidate && m.Term == c.term+1 {
			return c.countVote(m)
		}
		return nil
	case m.Term > c.term:
		return c.stepHigherTerm(m)
	case m.Term < c.term:
		return c.stepLowerTerm(m)
	}

	if h := handlers[c.role][m.Type]; h != nil {
		return h(c, m)
	}
	return nil
}

// validateMessage checks m without looking at the log. A message that passes has no numbers that
// could overflow, and no gaps in its entries.
func (c *Core) validateMessage(m *wire.Message) error {
	switch {
	case m.Group != c.group || m.To != c.self:
		return refuse(m, ErrMisdirected, "wrong group or node")
	case m.From == wire.NoNode || m.From > wire.MaxNodeID || m.From == c.self:
		return refuse(m, ErrMalformed, "impossible sender")
	case !m.Type.Valid() || m.Type == wire.MsgGroupRefused:
		return refuse(m, ErrMalformed, "not for a core")
	case m.Term > wire.MaxNumber || (m.Term > c.term && m.Term-c.term > maxTermJump):
		return refuse(m, ErrMalformed, "implausible term")
	case max(m.Index, m.Commit, m.Hint) > maxIndex || max(m.LogTerm, m.HintTerm) > wire.MaxNumber:
		return refuse(m, ErrMalformed, "number out of range")
	case len(m.Entries) > 0 && m.Type != wire.MsgAppend:
		return refuse(m, ErrMalformed, "entries outside an append")
	case m.Type == wire.MsgAppend && !previousEntryPossible(m):
		return refuse(m, ErrMalformed, "previous entry impossible")
	case m.Type == wire.MsgSnapshot && (m.Index == 0 || m.LogTerm == 0 || m.LogTerm > m.Term):
		return refuse(m, ErrMalformed, "snapshot impossible")
	}
	return validateEntries(m)
}

// validateEntries checks that the entries of m follow each other without a gap, and that their
// terms neither fall nor exceed the sender's.
func validateEntries(m *wire.Message) error {
	prev, term := m.Index, m.LogTerm
	for i := range m.Entries {
		e := &m.Entries[i]
		badIndex := e.Index != prev+1 || e.Index > maxIndex
		badTerm := e.Term < term || e.Term == 0 || e.Term > m.Term
		if badIndex || badTerm || !e.Kind.Valid() {
			return refuse(m, ErrMalformed, "entries not continuous")
		}
		prev, term = e.Index, e.Term
	}
	return nil
}

// previousEntryPossible reports whether Index and LogTerm of the append m can describe the entry
// before the appended ones.
func previousEntryPossible(m *wire.Message) bool {
	if m.Index == 0 {
		return m.LogTerm == 0 // no entry precedes the start of the log
	}
	return m.LogTerm != 0 && m.LogTerm <= m.Term
}

// stepHigherTerm handles a message whose term is higher than ours. Most such messages make this
// node a follower in that term. The exceptions keep a node that was cut off or removed from
// deposing a working leader.
func (c *Core) stepHigherTerm(m wire.Message) error {
	switch m.Type {
	case wire.MsgAppend, wire.MsgHeartbeat, wire.MsgSnapshot, wire.MsgSleep:
		c.becomeFollower(m.Term, m.From)
		return handlers[Follower][m.Type](c, m)
	case wire.MsgVote:
		// A vote request has transferContext if the leader itself has ordered the election, to hand
		// over its leadership.
		if c.leaderAlive() && m.Context != transferContext {
			// Ignore the request. A node that still hears from its leader does not help to depose
			// it (thesis section 4.2.3).
			return nil
		}
		c.becomeFollower(m.Term, wire.NoNode)
		c.transferElection = m.Context == transferContext
		return c.handleVote(m)
	case wire.MsgPreVoteReply, wire.MsgVoteReply, wire.MsgAppendReply, wire.MsgHeartbeatReply, wire.MsgReadIndexReply:
		// A reply of a higher term shows that our term is over. But it counts only if it comes from
		// a member, because a node that has been removed must not raise our term.
		if c.membership.Contains(m.From) {
			// transferElection says that the leader has ordered this election, to hand over its
			// leadership. The host then holds proposals until the election ends, instead of
			// refusing them. Only the vote request says whether an election was ordered, and this
			// reply may arrive before that request. So assume a handover if our leader was alive,
			// since hardly anything else deposes a live leader.
			ordered := c.leaderAlive()
			c.becomeFollower(m.Term, wire.NoNode)
			c.transferElection = ordered
		}
	case wire.MsgReadIndex:
		return c.refuseReadIndex(m)
	}
	return nil
}

// stepLowerTerm handles a message whose term is lower than ours. Replies are ignored. A request is
// answered with our term, so that an old leader steps down and a stale candidate catches up.
//
// The answer is a heartbeat reply, and not a refusal of the append or the vote. By the time the
// answer arrives, the sender may have become leader or candidate in our term. It would then mistake
// a refusal for the answer to one of its new requests.
func (c *Core) stepLowerTerm(m wire.Message) error {
	assert.That(m.Term < c.term, "I16: not a lower term")
	switch m.Type {
	case wire.MsgAppend, wire.MsgHeartbeat, wire.MsgSnapshot, wire.MsgSleep, wire.MsgVote:
		notice := newMessage(m.From, wire.MsgHeartbeatReply)
		notice.Index = c.commit
		c.send(notice)
	case wire.MsgReadIndex:
		return c.refuseReadIndex(m)
	}
	return nil
}

// leaderAlive reports whether this node leads, or has heard its leader within the shortest election
// timeout.
func (c *Core) leaderAlive() bool {
	return c.role == Leader || (c.leader != wire.NoNode && c.elapsed < c.cfg.ElectionTicks)
}
