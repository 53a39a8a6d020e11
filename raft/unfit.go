package raft

import "flotilla/raft/wire"

// A host may know that its replica would be a poor leader, for example because its state machine
// hangs. It then calls SetUnfit. An unfit replica votes and replicates as any other, and only
// avoids the leadership:
//
//   - Its heartbeat replies have DeclinesLeadership set, so its leader knows (FollowerStatus.Unfit)
//     and gives up a transfer to it.
//   - It declines a leader's order to campaign (MsgTimeoutNow), unless that leader is unfit too.
//   - It campaigns one election timeout later than others. It does campaign, because its log may be
//     the only one that can win.
//
// An idle group sleeps, on its leader's MsgSleep, and then sends no heartbeats. Its leader must
// still learn when a follower is fit again. So a follower that becomes fit in its sleep wakes the
// group. And if a MsgSleep says that the leader considers the follower unfit although it is fit,
// the follower stays awake.
//
// Safety depends on none of this.

// byUnfitLeader is MsgTimeoutNow's Context when its sender is unfit.
const byUnfitLeader = 1

// SetUnfit says whether this replica should avoid the leadership. A leader stays one until the host
// calls TransferTo. The host must keep calling SetUnfit for an unfit replica even while it sleeps,
// so that the replica can wake the group when it recovers.
func (c *Core) SetUnfit(unfit bool) {
	recovered := c.unfit && !unfit
	c.unfit = unfit
	if recovered && c.asleep && c.role == Follower {
		c.Rouse()
	}
}

// UnfitFollowers returns the followers of a leader that declined the leadership when they were last
// heard. Unlike Status, it allocates only if there are any.
func (c *Core) UnfitFollowers() (nodes []wire.NodeID) {
	if c.role != Leader {
		return nil
	}
	for i := range c.lead.followers {
		if f := &c.lead.followers[i]; f.Unfit {
			nodes = append(nodes, f.Node())
		}
	}
	return nodes
}

// campaignDelay returns how many ticks this replica waits beyond its election timeout, so that
// fitter replicas can campaign first.
func (c *Core) campaignDelay() int {
	if c.unfit && !c.soleVoter() {
		return c.cfg.ElectionTicks
	}
	return 0
}
