package raft

import (
	"flotilla/internal/util/assert"
	"flotilla/raft/progress"
	"flotilla/raft/wire"
)

// transfer is a hand-over of the leadership to another voter, the transferee (thesis section 3.10).
// The zero value means that no transfer is under way.
//
// The leader stops taking proposals, and waits until the transferee has the leader's whole log. It
// then sends MsgTimeoutNow, which makes the transferee campaign immediately. The field to is the
// transferee, and ticks counts the time since the transfer began.
//
// A replica is "unfit" if its host has asked it to avoid the leadership (SetUnfit). Such a replica
// normally declines a transfer.
type transfer struct {
	to    wire.NodeID
	ticks int32
	// timeoutNowSent says that the voter was told to campaign.
	timeoutNowSent bool
}

// TransferTo hands the leadership to the voter to, which is told to campaign as soon as it holds
// the whole log. Meanwhile proposals are refused with CodeNoLeader. The transfer is given up after
// an election timeout, or if the voter declines or becomes unreachable. A transfer to the leader
// itself succeeds immediately.
//
// TransferTo fails whenever Propose would. It also fails with CodeBadRequest if to is not a voter,
// and with CodeUnreachable if to needs a snapshot or was not heard from within an election timeout.
func (c *Core) TransferTo(to wire.NodeID) error {
	if c.err == nil && c.role == Leader && to == c.self {
		return nil
	}
	if err := c.checkCanPropose(); err != nil {
		return err
	}

	f := c.lead.follower(to)
	switch {
	case c.rescue != nil:
		// This node leads only to rescue a group that has lost its quorum (rescue.go).
		return c.deny(wire.CodeOverloaded, duringRescue)
	case f == nil || f.Kind() != voter:
		return c.deny(wire.CodeBadRequest, "leadership goes to voters only")
	case c.isInactive(f) || f.State() == progress.Snapshot:
		return c.deny(wire.CodeUnreachable, "the voter has not responded recently, or needs a snapshot")
	}

	c.lead.transfer = transfer{to: to}
	// Have the next Ready send the followers the entries that they lack.
	c.lead.sendPending = true
	c.continueTransfer(f)
	return nil
}

// continueTransfer tells f to campaign, if f is the transferee, holds the whole log, and has not
// been told yet.
func (c *Core) continueTransfer(f *progress.Follower) {
	t := &c.lead.transfer
	if t.to != f.Node() || t.timeoutNowSent || f.Match() < c.log.last() {
		return
	}
	// I13 is one of the invariants that the package comment lists.
	assert.That(f.Kind() == voter, "I13: leadership handed to who does not vote")
	t.timeoutNowSent = true
	timeoutNow := newMessage(t.to, wire.MsgTimeoutNow)
	if c.unfit {
		// A voter that is unfit to lead (unfit.go) normally declines. This mark makes it accept,
		// because the leader is unfit too.
		timeoutNow.Context = byUnfitLeader
	}
	c.send(timeoutNow)
}

// HandingOver reports whether this replica knows of a leadership transfer that is under way. That
// is so if it is the leader and has begun a transfer, or if it takes part in the election that a
// transfer has started. Each of these two phases lasts at most an election timeout.
func (c *Core) HandingOver() bool { return c.lead.transfer.to != wire.NoNode || c.transferElection }

// AbortTransfer gives up a leadership transfer, and proposals are accepted again. A voter already
// told to campaign may still win.
func (c *Core) AbortTransfer() { c.lead.transfer = transfer{} }

// abortTransferTo gives up the leadership transfer if its target is n.
func (c *Core) abortTransferTo(n wire.NodeID) {
	if n != wire.NoNode && c.lead.transfer.to == n {
		c.AbortTransfer()
	}
}

// tickTransfer counts one tick, and gives up the transfer once it has lasted an election timeout.
func (c *Core) tickTransfer() {
	t := &c.lead.transfer
	if t.to == wire.NoNode {
		return
	}
	t.ticks++
	if int(t.ticks) >= c.cfg.ElectionTicks {
		*t = transfer{}
	}
}

// handleTimeoutNow obeys the leader's order to campaign. A node declines if it may not campaign
// (electable). It also declines if it is unfit to lead, unless the message says that the leader is
// unfit too. The refusal is sent as a heartbeat reply with a flag.
func (c *Core) handleTimeoutNow(m wire.Message) error {
	if m.From != c.leader {
		return nil
	}
	if !c.electable() || (c.unfit && m.Context != byUnfitLeader) {
		reply := newMessage(m.From, wire.MsgHeartbeatReply)
		reply.Index = c.commit
		reply.SetDeclinesLeadership(true)
		c.send(reply)
		return nil
	}
	c.campaign(byTransfer)
	return nil
}
