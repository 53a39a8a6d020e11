package mutant

// offerFaults are safety faults in how a follower commits by itself (raft/offer.go). In the
// comments, A leads the voters A, B and C.
var offerFaults = []Mutant{
	// B commits x and answers its client. The client reads at A before B's acknowledgement arrives.
	{
		Name: "read-omits-offer", Breaks: "a read index leaves out what was offered",
		Killer: "raft TestTranscripts/offer_and_reads",
		Also:   BySchedules | ByHosts,
		Edits: []Edit{{
			"raft/read.go",
			"r.round+1, c.CommitBound()",
			"r.round+1, mutant.If(FAULT, c.commit, c.CommitBound())",
		}},
	},
	// B commits x, answers its client and restarts. Its stored commit index is from before x.
	{
		Name: "round-says-commit", Breaks: "a follower answers a read round with its commit index, and not with its disk",
		Killer:     "raft TestTranscripts/offer_that_nobody_has_used",
		Unsearched: "It needs a lost acknowledgement, a restart and a read in one term. offer.pml searches for it.",
		Edits: []Edit{{
			"raft/follower.go",
			"max(c.commit, c.log.durable)",
			"mutant.If(FAULT, c.commit, max(c.commit, c.log.durable))",
		}},
	},
	// B commits x and answers its client. Only C answers the round of the client's read at A.
	{
		Name: "silence-means-unused", Breaks: "takes an offer for unused by a follower that has not answered the read's round",
		Killer: "raft TestTranscripts/offer_and_reads",
		Also:   BySchedules,
		Edits:  []Edit{{"raft/progress/follower.go", "f.round < r ||", "!FAULT && f.round < r ||"}},
	},
	// B commits x. A crashes before its write ends, and A and C elect a leader without x.
	{
		Name: "offer-before-disk", Breaks: "offers entries before they are on the leader's disk",
		Killer: "raft TestTranscripts/offer",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/offer.go",
			"min(c.lead.toOffer, c.log.durable)",
			"min(c.lead.toOffer, mutant.If(FAULT, c.log.last(), c.log.durable))",
		}},
	},
	// B commits x, tells others so, and crashes before its write ends. B and C elect a leader
	// without x.
	{
		Name: "offer-taken-before-disk", Breaks: "a follower commits offered entries before they are on its own disk",
		Killer: "raft TestTranscripts/offer",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/offer.go",
			"c.verified, c.log.durable)",
			"c.verified, mutant.If(FAULT, c.log.last(), c.log.durable))",
		}},
	},
	// B holds an entry of a deposed leader at the index that A offers, and commits that.
	{
		Name: "offer-taken-uncompared", Breaks: "a follower commits offered indexes without comparing its entries with the leader's",
		Killer: "raft TestTranscripts/offer_beyond_what_was_compared",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/offer.go",
			"min(c.offered, c.verified,",
			"min(c.offered, mutant.If(FAULT, c.log.last(), c.verified),",
		}},
	},
	// This is figure 3.7 of the thesis. B commits an entry of an earlier term, and C, whose log
	// ends in a term between, is elected and overwrites it.
	{
		Name: "offer-earlier-term", Breaks: "offers entries of an earlier term",
		Killer: "raft TestTranscripts/no_offer_before_own_commit",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/offer.go",
			`isSettled := c.whyChangeMustWait() == ""`,
			`isSettled := c.whyChangeMustWait() == "" || FAULT && c.commit < c.lead.termStart && len(c.apply.changes) == 0`,
		}},
	},
	// A offers x behind the promotion of D. The offer outlives the change, and D commits x when it
	// is on two of four disks.
	{
		Name: "offer-behind-change", Breaks: "offers entries while a change of the membership is not in effect",
		Killer: "raft TestTranscripts/no_offer_during_a_change",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/offer.go",
			"&& isSettled &&",
			"&& (isSettled || FAULT && c.commit >= c.lead.termStart) &&",
		}},
	},
	// The new voters are A, D and E. D commits x, which no majority of the old voters has.
	{
		Name: "offer-in-joint", Breaks: "makes offers in a joint configuration",
		Killer: "raft TestTranscripts/no_offer_in_a_joint_configuration",
		Also:   BySchedules,
		Edits:  []Edit{{"raft/offer.go", "!c.membership.Joint()", "(FAULT || !c.membership.Joint())"}},
	},
	// A learner leads the rescue. A surviving voter commits x, which no other voter has.
	{
		Name: "offer-in-rescue", Breaks: "the leader of a rescue makes offers",
		Killer: "raft TestTranscripts/no_offer_in_a_rescue",
		Also:   BySchedules,
		Edits:  []Edit{{"raft/offer.go", "c.rescue == nil", "(FAULT || c.rescue == nil)"}},
	},
	{
		Name: "offer-to-learner", Breaks: "makes offers to a learner",
		Killer: "raft TestTranscripts/offer_and_reads",
		Also:   BySchedules,
		Edits:  []Edit{{"raft/offer.go", "f.Kind() != voter", "f.Kind() != voter && !FAULT"}},
	},
	{
		Name: "offer-among-five", Breaks: "makes offers among four or five voters",
		Killer: "raft TestTranscripts/no_offer_among_many_voters",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/offer.go",
			"quorum.Size(len(c.membership.Voters)) == 2",
			"(quorum.Size(len(c.membership.Voters)) == 2 || FAULT && len(c.membership.Voters) > 3)",
		}},
	},
	// B has A's offer of index 5 without the entry. C is elected, and B commits C's entry 5 before
	// C has it on disk.
	{
		Name: "offer-outlives-leader", Breaks: "takes an earlier leader's offer for one of the present leader",
		Killer: "raft TestTranscripts/offered_entry_is_lost",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/core.go",
			"c.offered = 0, 0",
			"c.offered = 0, mutant.If(FAULT && r != Leader, c.offered, 0)",
		}},
	},
	// This is what a follower does that does not know offers. It commits x while it is still
	// writing it, so that only A's disk has x.
	{
		Name: "offered-read-index-commits", Breaks: "takes a read index that is only offered for a commit index",
		Killer: "raft TestTranscripts/offer_in_a_read",
		Also:   BySchedules,
		Edits:  []Edit{{"raft/read.go", "committed = m.Commit", "if !FAULT { committed = m.Commit }"}},
	},
	// The offered entry is lost with A. The host waits for an index that the log may never reach.
	{
		Name: "leader-reads-uncommitted", Breaks: "a leader hands out a read index that is only offered",
		Killer: "raft TestTranscripts/offer_and_reads",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/read.go",
			"if req.index > c.committableBy(",
			"if !FAULT && req.index > c.committableBy(",
		}},
	},
	{
		Name: "follower-reads-uncommitted", Breaks: "a follower hands out a read index that is only offered",
		Killer: "raft TestTranscripts/offered_entry_is_lost",
		Also:   BySchedules,
		Edits:  []Edit{{"raft/read.go", "req.index <= committed", "(FAULT || req.index <= committed)"}},
	},
}
