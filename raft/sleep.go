package raft

import (
	"flotilla/raft/progress"
	"flotilla/raft/wire"
)

// An idle group can sleep: its replicas neither tick nor send. They then have no election timeouts
// to detect a failed leader. Instead the host, which is the program that drives the core, watches
// whole nodes, and calls PeerLost when one fails. This file has the rules of one replica;
// multiraft/sleep.go has the host's part and describes the whole mechanism.
//
// The leader may sleep once every member, learners included, has the whole log on disk and has
// reported it as committed in this term. It sends MsgSleep and sleeps. A follower with the same
// term and commit index sleeps without a reply, even if its log goes on with uncommitted entries of
// an earlier term. Any other follower replies, which wakes the leader.
//
// A message, proposal, read or change wakes the replica that gets it. A follower that is woken by a
// node other than its leader wakes the leader too. Otherwise it would miss the heartbeats, and
// start an election.
//
// Safety does not depend on all replicas sleeping. If MsgSleep is lost, the follower that stays
// awake times out, and its pre-vote wakes the others. If MsgSleep arrives late, the next heartbeat
// wakes the follower again.

// Presence is what the host knows about a follower when its leader wants to sleep.
type Presence uint8

const (
	// Doubtful says that the follower's state is uncertain, which keeps the group awake.
	Doubtful Presence = iota
	// Present says that the hosts of leader and follower watch each other, so each would notice if
	// the other failed.
	Present
	// Absent says that the follower's node is gone, and that the host will wake the leader when it
	// is back.
	Absent
)

func allPresent(wire.NodeID, int) Presence { return Present }

// canSleep reports whether this leader has nothing left to do, and nothing left to tell any
// follower that it can reach. It must also have heard from a majority within an election timeout
// (quorumActive).
func (c *Core) canSleep(presence func(wire.NodeID, int) Presence) bool {
	return c.isAwakeLeader() && c.allCommitted() && c.allDurable() && c.allHandedOut() && c.nothingInProgress() &&
		c.followersCaughtUp(presence) && c.quorumActive()
}

func (c *Core) isAwakeLeader() bool { return c.err == nil && c.role == Leader && !c.asleep }

// allCommitted reports whether the leader's whole log is committed, including the entry that began
// its term.
func (c *Core) allCommitted() bool {
	return c.commit >= c.lead.termStart && c.commit == c.log.last()
}

// allDurable reports whether the last write that was issued is done, and no change of term or vote
// and no compaction waits to be written.
func (c *Core) allDurable() bool {
	p := &c.persist
	return p.done == p.issued && !p.termOrVoteDirty && p.compactTo == 0
}

// allHandedOut reports whether the host has been given every committed entry and every outgoing
// message, and nothing waits to be sent to the followers.
func (c *Core) allHandedOut() bool {
	return c.apply.handedOut == c.commit && len(c.out) == 0 && !c.lead.sendPending
}

// nothingInProgress reports whether no membership change, read or leadership transfer is
// unfinished.
func (c *Core) nothingInProgress() bool {
	return len(c.apply.changes) == 0 &&
		c.reads.waitingCount() == 0 &&
		c.lead.transfer.to == wire.NoNode &&
		!c.membership.Joint()
}

// followersCaughtUp reports whether every follower is present, has answered lately, holds the whole
// log and knows that it is committed. An absent follower is left out once it has been silent for an
// election timeout, unless it is being sent a snapshot.
func (c *Core) followersCaughtUp(presence func(wire.NodeID, int) Presence) bool {
	for i := range c.lead.followers {
		f := &c.lead.followers[i]
		seen := presence(f.Node(), f.Quiet())
		if seen == Absent && c.isInactive(f) && f.Sending() == 0 {
			continue
		}
		if seen != Present {
			return false
		}
		if f.State() != progress.Replicate ||
			f.Match() != c.commit ||
			f.Commit() != c.commit ||
			f.Quiet() >= c.cfg.ElectionTicks {
			return false
		}
	}
	return true
}

// isInactive reports whether f was not heard for an election timeout.
func (c *Core) isInactive(f *progress.Follower) bool { return f.Quiet() >= c.cfg.ElectionTicks }

// Sleep puts the group to sleep if canSleep allows it, and reports whether it has done so. From
// then on the core need not be ticked, and a tick only frees its buffers.
func (c *Core) Sleep() bool { return c.SleepAmong(allPresent) }

// SleepAmong is like Sleep, for a host that knows which nodes are gone. presence is called with
// each follower's node, and the number of ticks since that follower was last heard. The group may
// sleep although a minority is Absent, once that minority has been silent for an election timeout.
func (c *Core) SleepAmong(presence func(n wire.NodeID, quiet int) Presence) bool {
	if !c.canSleep(presence) {
		return false
	}
	for i := range c.lead.followers {
		f := &c.lead.followers[i]
		if c.isInactive(f) {
			continue
		}
		m := newMessage(f.Node(), wire.MsgSleep)
		m.Commit = c.commit
		// f.Unfit says that the follower has told us that it does not want to lead. Echo that, so
		// that the follower can wake us and correct it if it has changed its mind.
		m.SetReceiverDeclined(f.Unfit)
		c.send(m)
	}
	c.asleep = true
	return true
}

// Asleep reports whether the core sleeps.
func (c *Core) Asleep() bool { return c.asleep }

// Wake ends the sleep of this replica alone and sends nothing. That is enough for a leader, whose
// next heartbeats wake its followers. It is also enough for a follower that has just heard from its
// leader or is about to ask it something. Any other follower needs Rouse, or it would get no
// heartbeats and then campaign.
//
// The time asleep does not count as silence. A follower acts as if it had just heard from its
// leader, and a leader as if it had just heard from its followers. The exceptions are followers
// that had been silent for an election timeout before the sleep, or that PeerLost has
// reported since.
func (c *Core) Wake() {
	if !c.asleep {
		return
	}
	c.asleep, c.elapsed = false, 0
	for i := range c.lead.followers {
		if f := &c.lead.followers[i]; !c.isInactive(f) {
			f.Heard()
		}
	}
	c.lead.sinceHeartbeat = int32(c.cfg.HeartbeatTicks) // the next tick sends heartbeats
}

// Rouse wakes the whole group from any of its replicas. On a leader it is the same as Wake. A
// follower also sends its leader a message that wakes it, even if the follower itself was awake
// already.
func (c *Core) Rouse() {
	c.Wake()
	if c.err == nil && c.role == Follower && c.leader != wire.NoNode {
		c.send(c.wakingReply())
	}
}

// MissesLeader reports whether this follower has missed several heartbeats, while there is still
// time to avoid an election.
func (c *Core) MissesLeader() bool {
	// A third of the election timeout, and two heartbeats at least.
	overdue := max(c.cfg.ElectionTicks/3, 2*c.cfg.HeartbeatTicks)
	return c.role == Follower &&
		c.leader != wire.NoNode &&
		!c.asleep &&
		c.elapsed >= overdue &&
		c.elapsed < c.cfg.ElectionTicks
}

// freeBuffers frees the empty buffers of a sleeping core.
func (c *Core) freeBuffers() {
	c.log.shrink()
	freeIfEmpty(&c.log.batches)
	freeIfEmpty(&c.out)
	freeIfEmpty(&c.persist.held)
	freeIfEmpty(&c.reads.waiting)
	freeIfEmpty(&c.reads.started)
	freeIfEmpty(&c.reads.forwarded)
	freeIfEmpty(&c.reads.done)
}

func freeIfEmpty[T any](s *[]T) {
	if len(*s) == 0 {
		*s = nil
	}
}

// wakeFor ends the core's sleep because of m, unless m is one more MsgSleep of this term. If the
// message is not from the leader, the leader is woken too.
func (c *Core) wakeFor(m *wire.Message) {
	if !c.asleep || m.Type == wire.MsgSleep && m.Term == c.term {
		return
	}
	c.Wake()
	if m.From != c.leader {
		c.Rouse()
	}
}

// wakingReply returns the message with which a follower wakes its leader: a heartbeat reply with
// our commit index, and with Hint set to 1. The leader's host may drop a late reply to a real
// heartbeat, so that it does not wake the group. The Hint tells the host that this message must be
// delivered.
func (c *Core) wakingReply() wire.Message {
	m := newMessage(c.leader, wire.MsgHeartbeatReply)
	m.Index, m.Hint = c.commit, 1
	m.SetDeclinesLeadership(c.unfit)
	return m
}

// PeerLost tells the core that node n has restarted, or has been silent in all groups for an
// election timeout. The followers of n, awake or asleep, hold an election immediately
// (succession.go). A sleeping leader wakes if it has no majority left, and steps down at its
// next tick.
func (c *Core) PeerLost(n wire.NodeID) {
	if c.expedite(n) {
		// n was our leader. expedite has arranged the immediate election, and has restarted the
		// election timer. The leader has been silent for a whole timeout already, so halve the
		// timer: if the immediate election fails, the next one should follow soon.
		c.electionTimeout /= 2
	}
	if f := c.lead.follower(n); f != nil && c.asleep && c.err == nil {
		f.Unheard(c.cfg.ElectionTicks) // marks f as inactive
		if !c.quorumActive() {
			c.Wake()
		}
	}
}

// handleSleep handles the leader's MsgSleep. This follower falls asleep if it has the leader's
// commit index and nothing pending. Otherwise it wakes the leader. It also wakes a leader that
// wrongly believes that this follower declines the leadership (c.unfit).
func (c *Core) handleSleep(m wire.Message) error {
	if err := c.recordLeader(&m); err != nil {
		return err
	}
	p := &c.persist
	// verified is the index up to which our log is known to equal the leader's.
	caughtUp := m.Commit == c.commit && c.verified >= c.commit
	// A write to the disk, a read or a snapshot install is unfinished.
	pending := p.done != p.issued || p.termOrVoteDirty || len(c.reads.forwarded) > 0 || c.install.active
	misjudged := m.ReceiverDeclined() && !c.unfit
	if caughtUp && !pending && !misjudged {
		c.asleep = true
		return nil
	}
	c.Rouse()
	return nil
}
