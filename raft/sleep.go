package raft

import (
	"flotilla/raft/progress"
	"flotilla/raft/wire"
)

// An idle group can sleep: its replicas neither tick nor send. Instead of election timeouts, the host watches whole nodes and calls
// PeerLost.
//
// The leader may sleep once every member, learners included, has the whole log on disk and has reported it as committed in this
// term. It sends MsgSleep and sleeps. A follower with the same term and commit index sleeps silently, even if its log goes on with
// entries of a dead term; any other follower replies. A message, proposal, read or change wakes the replica that gets it. A
// follower woken by a third node tells the leader, which avoids an election.
//
// Safety does not depend on all replicas sleeping. If MsgSleep is lost, that follower's pre-vote wakes the others. If it arrives
// late, the next heartbeat wakes the follower again.

// CanSleep reports whether this node leads a group that may sleep now. The host decides how long a group must be idle first.
func (c *Core) CanSleep() bool {
	p := &c.persist
	if c.err != nil || c.role != Leader || c.asleep || c.commit < c.lead.start || c.commit != c.log.last() ||
		p.done != p.issued || p.dirty || p.compact != 0 || c.apply.handed != c.commit || len(c.out) > 0 || c.lead.dirty ||
		len(c.apply.changes) > 0 || c.reads.waitingCount() > 0 || c.lead.transfer.to != wire.NoNode || c.membership.Joint() {
		return false
	}
	for i := range c.lead.followers {
		f := &c.lead.followers[i]
		if f.State() != progress.Replicate || f.Match() != c.commit || f.Commit() != c.commit || f.Quiet() >= c.cfg.ElectionTicks {
			return false
		}
	}
	return true
}

// Sleep puts the group to sleep if it may, and reports whether it does. From then on the core need not be ticked, and it
// does nothing when it is.
func (c *Core) Sleep() bool {
	if !c.CanSleep() {
		return false
	}
	for i := range c.lead.followers {
		m := to(c.lead.followers[i].Node(), wire.MsgSleep)
		m.Commit = c.commit
		c.send(m)
	}
	c.asleep = true
	return true
}

// Asleep reports whether the core sleeps.
func (c *Core) Asleep() bool { return c.asleep }

// Wake ends the core's sleep. Its clock goes on from here: a leader's followers, and a follower's leader, are regarded as
// heard just now.
func (c *Core) Wake() {
	if !c.asleep {
		return
	}
	c.asleep, c.elapsed = false, 0
	for i := range c.lead.followers {
		c.lead.followers[i].Heard()
	}
	c.lead.sinceHeartbeat = c.cfg.HeartbeatTicks // the next tick wakes the followers
}

// wakeFor ends the core's sleep because of a message.
func (c *Core) wakeFor(m *wire.Message) {
	if !c.asleep || m.Type == wire.MsgSleep && m.Term == c.term {
		return
	}
	c.Wake()
	if c.role == Follower && c.leader != wire.NoNode && m.From != c.leader {
		c.send(c.present())
	}
}

// present returns a heartbeat reply with our commit index, which wakes the leader.
func (c *Core) present() wire.Message {
	m := to(c.leader, wire.MsgHeartbeatReply)
	m.Index = c.commit
	return m
}

// PeerLost tells the core that node n has restarted, or has been silent in all groups for an election timeout. A sleeping follower
// of n wakes up and campaigns at a random moment within half an election timeout, so the groups of a dead node do not all campaign
// at once. Other replicas ignore the call.
func (c *Core) PeerLost(n wire.NodeID) {
	if c.err != nil || !c.asleep || c.role != Follower || c.leader != n {
		return
	}
	c.Wake()
	c.elapsed = c.cfg.ElectionTicks
	c.electionTimeout = c.elapsed + 1 + int(c.rng.Uint64()%uint64(max(c.cfg.ElectionTicks/2, 1)))
}

// followSleep falls asleep if we have the leader's commit index and nothing pending. Otherwise it wakes the leader.
func (c *Core) followSleep(m wire.Message) error {
	if err := c.heed(&m); err != nil {
		return err
	}
	p := &c.persist
	if m.Commit == c.commit && c.verified >= c.commit && p.done == p.issued && !p.dirty && len(c.reads.asked) == 0 && !c.install.active {
		c.asleep = true
		return nil
	}
	c.Wake()
	c.send(c.present())
	return nil
}
