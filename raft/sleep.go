package raft

import (
	"math/rand/v2"
	"slices"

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

// Presence is what the host knows about a follower when its leader wants to sleep.
type Presence uint8

const (
	// Doubtful keeps the group awake.
	Doubtful Presence = iota
	// Present says that the hosts of leader and follower watch each other.
	Present
	// Absent says that the follower's node is gone, and that the host will wake the leader when it is back.
	Absent
)

func allPresent(wire.NodeID, int) Presence { return Present }

// CanSleep reports whether this node leads a group that may sleep now. The host decides how long a group must be idle first.
func (c *Core) CanSleep() bool { return c.canSleep(allPresent) }

func (c *Core) canSleep(presence func(wire.NodeID, int) Presence) bool {
	p := &c.persist
	if c.err != nil || c.role != Leader || c.asleep || c.commit < c.lead.start || c.commit != c.log.last() ||
		p.done != p.issued || p.dirty || p.compact != 0 || c.apply.handed != c.commit || len(c.out) > 0 || c.lead.dirty ||
		len(c.apply.changes) > 0 || c.reads.waitingCount() > 0 || c.lead.transfer.to != wire.NoNode || c.membership.Joint() {
		return false
	}
	for i := range c.lead.followers {
		f := &c.lead.followers[i]
		is := presence(f.Node(), f.Quiet())
		if is == Absent && c.silent(f) && f.Sending() == 0 {
			continue
		}
		if is != Present {
			return false
		}
		if f.State() != progress.Replicate || f.Match() != c.commit || f.Commit() != c.commit || f.Quiet() >= c.cfg.ElectionTicks {
			return false
		}
	}
	return c.majorityHeard()
}

// silent reports whether f was not heard for an election timeout.
func (c *Core) silent(f *progress.Follower) bool { return f.Quiet() >= c.cfg.ElectionTicks }

// Sleep puts the group to sleep if it may, and reports whether it does. From then on the core need not be ticked, and a
// tick only frees its buffers.
func (c *Core) Sleep() bool { return c.SleepAmong(allPresent) }

// SleepAmong is Sleep for a host that knows which nodes are gone. presence gets each follower and the ticks since it was heard.
// The group sleeps without an absent minority that has been silent for an election timeout.
func (c *Core) SleepAmong(presence func(n wire.NodeID, quiet int) Presence) bool {
	if !c.canSleep(presence) {
		return false
	}
	for i := range c.lead.followers {
		f := &c.lead.followers[i]
		if c.silent(f) {
			continue
		}
		m := to(f.Node(), wire.MsgSleep)
		m.Commit, m.Reject = c.commit, f.Unfit
		c.send(m)
	}
	c.asleep = true
	return true
}

// Asleep reports whether the core sleeps.
func (c *Core) Asleep() bool { return c.asleep }

// Wake ends the core's sleep. Its clock goes on from here: a leader's followers, and a follower's leader, are regarded as
// heard just now, except followers that are absent or lost.
func (c *Core) Wake() {
	if !c.asleep {
		return
	}
	c.asleep, c.woken, c.elapsed = false, true, 0
	for i := range c.lead.followers {
		if f := &c.lead.followers[i]; !c.silent(f) {
			f.Heard()
		}
	}
	c.lead.sinceHeartbeat = c.cfg.HeartbeatTicks // the next tick wakes the followers
}

// Rouse is Wake for the whole group: a follower also wakes its leader.
func (c *Core) Rouse() {
	c.Wake()
	if c.err == nil && c.role == Follower && c.leader != wire.NoNode {
		c.send(c.present())
	}
}

// MissesLeader reports whether this follower has missed several heartbeats, while there is still time to avoid an election.
func (c *Core) MissesLeader() bool {
	overdue := max(c.cfg.ElectionTicks/3, 2*c.cfg.HeartbeatTicks)
	return c.role == Follower && c.leader != wire.NoNode && !c.asleep && c.elapsed >= overdue && c.elapsed < c.cfg.ElectionTicks
}

// shed frees the empty buffers of a sleeping core.
func (c *Core) shed() {
	c.log.shrink()
	freeIfEmpty(&c.log.batches)
	freeIfEmpty(&c.out)
	freeIfEmpty(&c.persist.held)
	freeIfEmpty(&c.reads.waiting)
	freeIfEmpty(&c.reads.started)
	freeIfEmpty(&c.reads.asked)
	freeIfEmpty(&c.reads.done)
}

func freeIfEmpty[T any](s *[]T) {
	if len(*s) == 0 {
		*s = nil
	}
}

// wakeFor ends the core's sleep because of a message.
func (c *Core) wakeFor(m *wire.Message) {
	if !c.asleep || m.Type == wire.MsgSleep && m.Term == c.term {
		return
	}
	c.Wake()
	if m.From != c.leader {
		c.Rouse()
	}
}

// present returns a heartbeat reply with our commit index, which wakes the leader.
func (c *Core) present() wire.Message {
	m := to(c.leader, wire.MsgHeartbeatReply)
	m.Index, m.Hint, m.Reject = c.commit, 1, c.unfit
	return m
}

// PeerLost tells the core that node n has restarted, or has been silent in all groups for an election timeout.
// A follower of n that sleeps, or has not heard n since it slept, grants votes at once and campaigns soon.
// A sleeping leader wakes if it has no majority left, and steps down at its next tick. Other replicas ignore the call.
func (c *Core) PeerLost(n wire.NodeID) {
	switch f := c.lead.follower(n); {
	case c.err != nil:
	case f != nil && c.asleep:
		if f.Unheard(c.cfg.ElectionTicks); !c.majorityHeard() {
			c.Wake()
		}
	case c.role == Follower && c.leader == n && (c.asleep || c.woken):
		c.Wake()
		c.elapsed, c.woken = c.cfg.ElectionTicks, false
		c.electionTimeout = c.elapsed + c.successionDelay()
	}
}

// successionDelay returns the ticks from the loss of the leader to this node's campaign. All voters draw the same heir and the
// same moment within half an election timeout, which spreads a dead node's groups over nodes and time. The other voters give the
// heir half a timeout's start: with independent draws, hundreds among thousands of groups would split their votes.
func (c *Core) successionDelay() int {
	half := uint64(max(c.cfg.ElectionTicks/2, 1))
	common := rand.NewPCG(uint64(c.group), uint64(c.term))
	delay := 1 + common.Uint64()%half
	heirs := slices.DeleteFunc(slices.Clone(c.membership.Voters), func(n wire.NodeID) bool { return n == c.leader })
	if len(heirs) > 0 && heirs[common.Uint64()%uint64(len(heirs))] != c.self {
		delay += half + c.rng.Uint64()%half
	}
	return int(delay)
}

// followSleep falls asleep if we have the leader's commit index and nothing pending, and the leader does not wrongly take us for
// unfit. Otherwise it wakes the leader.
func (c *Core) followSleep(m wire.Message) error {
	if err := c.heed(&m); err != nil {
		return err
	}
	p := &c.persist
	caughtUp := m.Commit == c.commit && c.verified >= c.commit
	pending := p.done != p.issued || p.dirty || len(c.reads.asked) > 0 || c.install.active
	misjudged := m.Reject && !c.unfit
	if caughtUp && !pending && !misjudged {
		c.asleep = true
		return nil
	}
	c.Rouse()
	return nil
}
