package mutant

// sleepFaults are the ways in which a sleeping group fails to wake, or acts without waking.
var sleepFaults = []Mutant{
	{
		Name: "sleep-wake-lost", Breaks: "lets followers sleep on when their leader's node is lost",
		Killer: "raft/multiraft TestLossOfTheLeadersNode", Also: ByHosts,
		Edits: []Edit{{
			"raft/multiraft/beacon.go",
			"if !alive {",
			"if !alive && !FAULT {",
		}},
	},
	{
		Name:   "sleep-beacon-outlives-leader",
		Breaks: "raises no wake-up for a replica that leaves service",
		Killer: "raft/multiraft TestSleepersNoticeThatTheLeaderIsGone",
		Also:   ByHosts,
		Edits: []Edit{{
			"raft/multiraft/group.go",
			"if g.sleep.slept {",
			"if g.sleep.slept && !FAULT {",
		}},
	},
	{
		Name: "sleep-sleeper-votes", Breaks: "lets a replica vote in its sleep",
		Killer: "raft/multiraft TestSleeperGrantsNoVote", Also: BySchedules | ByHosts,
		Edits: []Edit{{
			"raft/sleep.go",
			"if !c.asleep || m.Type == wire.MsgSleep",
			"if !c.asleep || FAULT && (m.Type == wire.MsgPreVote || m.Type == wire.MsgVote) || m.Type == wire.MsgSleep",
		}, {
			"raft/step.go",
			"func (c *Core) leaderAlive() bool {",
			"func (c *Core) leaderAlive() bool {\nif FAULT && c.asleep {\nreturn false\n}",
		}},
	},
	{
		Name: "sleep-wake-up-lost", Breaks: "overlooks a gap in the count of wake-ups",
		Killer: "raft/multiraft TestSleepersNoticeThatTheLeaderIsGone",
		Edits: []Edit{{
			"raft/multiraft/beacon.go",
			"case beacon.Alarms > p.wakeUpsIn:",
			"case beacon.Alarms > p.wakeUpsIn && !FAULT:",
		}},
	},
	{
		Name: "sleep-after-wake-up", Breaks: "obeys a MsgSleep that is older than a wake-up",
		Killer: "raft/multiraft TestSleepThatArrivesAfterItsWakeUp",
		Edits: []Edit{{
			"raft/multiraft/sleep.go",
			"uint64(m.Hint) < p.wakeUpsIn {",
			"uint64(m.Hint) < p.wakeUpsIn && !FAULT {",
		}},
	},
	{
		Name:   "sleep-return-unnoticed",
		Breaks: "lets a leader sleep on when an absent follower is back",
		Killer: "raft/multiraft TestLossOfAFollowersNode",
		Edits: []Edit{{
			"raft/multiraft/beacon.go",
			"if alive {",
			"if alive && !FAULT {",
		}},
	},
}
