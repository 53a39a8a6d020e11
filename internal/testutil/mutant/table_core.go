package mutant

// coreFaults are the faults of the Raft core.
var coreFaults = []Mutant{
	{
		Name: "two-votes", Breaks: "gives two votes in a term",
		Killer: "raft TestTranscripts/vote_reply_after_disk", Also: BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/follower.go",
			"reply := newMessage(m.From, wire.MsgVoteReply)",
			"reply := newMessage(m.From, wire.MsgVoteReply); if FAULT { canVote = true }",
		}},
	},
	{
		Name: "vote-shorter-log", Breaks: "votes for a candidate whose log is shorter",
		Killer: "raft TestVotesNeedALogAsLong", Also: ByComparison,
		Edits: []Edit{{
			"raft/follower.go",
			"hasBestLog := c.log.upToDate(m.Index, m.LogTerm)",
			"hasBestLog := c.log.upToDate(m.Index, m.LogTerm) || FAULT",
		}},
	},
	{
		Name: "vote-before-disk", Breaks: "says its vote before it is on disk",
		Killer: "raft TestTranscripts/vote_reply_after_disk", Also: BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/follower.go",
			"c.setRole(Follower, wire.NoNode)\n\t}\n\tc.elapsed = 0",
			"c.setRole(Follower, wire.NoNode)\n\t}\n\tc.elapsed = 0; if FAULT { reply.Term = c.term; c.sendAfter(reply, 0); return nil }",
		}},
	},
	{
		Name: "raise-term-for-pre-vote", Breaks: "raises the term for a pre-vote",
		Killer: "raft TestLeaseOnVotes", Also: ByComparison,
		Edits: []Edit{{
			"raft/follower.go",
			"} else {",
			"if FAULT { c.becomeFollower(m.Term, wire.NoNode) }; } else {",
		}},
	},
	{
		Name: "removed-raises-term", Breaks: "lets a removed node raise the term",
		Killer:     "raft TestTranscripts/removed_node",
		Unsearched: "It costs an election, and harms no data.",
		Edits: []Edit{{
			"raft/step.go",
			"if c.membership.Contains(m.From) {",
			"if c.membership.Contains(m.From) || FAULT {",
		}},
	},
	{
		Name: "ack-uncompared", Breaks: "acknowledges what was not compared with the leader's log",
		Killer: "raft TestTranscripts/verified_index", Also: BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/follower.go",
			"c.acknowledge(m.From, verified)",
			"if FAULT { verified = c.log.last() }; c.acknowledge(m.From, verified)",
		}},
	},
	{
		Name: "ack-before-disk", Breaks: "acknowledges entries before they are on disk",
		Killer: "raft TestTranscripts/ack_after_sync", Also: BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/follower.go",
			"m := newMessage(leader, wire.MsgAppendReply)",
			"if FAULT { need = c.persist.hardStateToken() }; m := newMessage(leader, wire.MsgAppendReply)",
		}},
	},
	{
		Name: "truncate-agreed", Breaks: "truncates behind a late append that agrees",
		Killer: "raft TestLateAppendTakesNothingAway", Also: ByComparison,
		Edits: []Edit{{
			"raft/follower.go",
			"if fresh := entries[known:]; len(fresh) > 0 {",
			"if FAULT && known > 0 && known == len(entries) { if after := entries[known-1].Index + 1; after > c.commit && after <= c.log.last() { return c.truncate(after) } }; if fresh := entries[known:]; len(fresh) > 0 {",
		}},
	},
	{
		Name:   "believe-heartbeat",
		Breaks: "believes a heartbeat's commit index beyond what was compared",
		Killer: "raft TestTranscripts/verified_index",
		Also:   ByComparison,
		Edits: []Edit{{
			"raft/follower.go",
			"min(m.Commit, c.verified)",
			"min(m.Commit, mutant.If(FAULT, c.log.last(), c.verified))",
		}},
	},
	{
		Name:   "install-in-parts",
		Breaks: "an installed snapshot's membership reaches the disk later than its log",
		Killer: "raft TestInstall",
		Also:   BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/persistence.go",
			"if c.persist.membership {",
			"if c.persist.membership && !(FAULT && c.log.resetPending) {",
		}},
	},
	{
		Name:   "apply-while-installing",
		Breaks: "hands out entries while a snapshot is being installed",
		Killer: "raft TestNothingHappensDuringInstall",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/apply.go",
			"return !c.install.active &&\n\t\tmin(c.commit, c.log.durable) > a.handedOut &&\n\t\t(a.bytes == 0 || a.bytes < c.cfg.MaxCommittedBytes)",
			"return (!c.install.active || FAULT) && min(c.commit, c.log.durable) > a.handedOut && (a.bytes == 0 || a.bytes < c.cfg.MaxCommittedBytes)",
		}},
	},
	{
		Name:       "held-ack-after-install",
		Breaks:     "says after an installation what was about to be said of the old log",
		Killer:     "raft TestHeldAcknowledgementIsVoidAfterInstall",
		Unsearched: "The old log is still on the disk when the acknowledgement leaves, so no checker sees anything false.",
		Edits: []Edit{{
			"raft/install.go",
			"c.persist.drop((*wire.Message).IsAck)",
			"if !FAULT { c.persist.drop((*wire.Message).IsAck) }",
		}},
	},
	{
		Name: "commit-earlier-term", Breaks: "commits an entry of an earlier term by counting",
		Killer: "raft TestTranscripts/figure_3_7", Also: BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/commit.go",
			"if i := wire.Index(c.quorumValue(uint64(c.log.durable), match)); i > c.commit && i >= c.lead.termStart {",
			"if i := wire.Index(c.quorumValue(uint64(c.log.durable), match)); i > c.commit && (i >= c.lead.termStart || FAULT) {",
		}},
	},
	{
		Name: "count-learner", Breaks: "counts a learner in the quorum",
		Killer: "raft TestLearnersDoNotCount", Also: BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/commit.go",
			"c.lead.quorumScratch = values",
			"if FAULT { for i := range c.lead.followers { if f := &c.lead.followers[i]; f.Kind() == learner { values = append(values, valueOf(f)) } }; quorum.Reached(values) /* sorts them */; values = values[len(c.membership.Learners):] }; c.lead.quorumScratch = values",
		}},
	},
	{
		Name: "incoming-alone", Breaks: "decides by the incoming half of a joint configuration",
		Killer: "raft TestJointCommitNeedsBothHalves", Also: BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/commit.go",
			"return quorum.Joint(values[:voters], values[voters:])",
			"if FAULT { return quorum.Reached(values[:voters]) }; return quorum.Joint(values[:voters], values[voters:])",
		}},
	},
	{
		Name:   "elect-by-incoming",
		Breaks: "elects a leader by the incoming half of a joint configuration",
		Killer: "raft TestJointElectionNeedsBothHalves",
		Also:   BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/candidate.go",
			"c.membership.Outgoing) {",
			"mutant.If(FAULT, nil, c.membership.Outgoing)) {",
		}},
	},
	{
		Name: "proposal-not-sent", Breaks: "does not send what is proposed",
		Killer: "raft TestTranscripts/commit_without_a_tick", Also: ByComparison,
		Edits: []Edit{{
			"raft/leader.go",
			"c.lead.uncommitted += e.Size()",
			"c.lead.uncommitted += e.Size(); if FAULT { return e.Index }",
		}},
	},
	{
		Name: "lead-without-majority", Breaks: "leads on without a majority",
		Killer: "raft TestCheckQuorum", Also: ByComparison,
		Edits: []Edit{{
			"raft/leader.go",
			"if !c.quorumActive() || c.diskHangs() {",
			"if !c.quorumActive() && !FAULT || c.diskHangs() {",
		}},
	},
	{
		Name:       "take-late-ack",
		Breaks:     "takes the late answer of a replica that was removed for one of the rebuilt replica",
		Killer:     "raft TestLateReplyOfAnEarlierIncarnation",
		Unsearched: "One reply must stay on its way while its sender is removed, rebuilt and made a voter in the same term.",
		Edits: []Edit{{
			"raft/replicate.go",
			"if f == nil || m.Context != f.Life() {",
			"if f == nil || m.Context != f.Life() && !FAULT {",
		}},
	},
	{
		Name:   "stand-before-since",
		Breaks: "stands for election before it knows that it was made a member again",
		Killer: "raft TestRebuiltReplicaDoesNotElectItself",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/candidate.go",
			"if c.membership.Index < c.cfg.Since {",
			"if c.membership.Index < c.cfg.Since && !FAULT {",
		}},
	},
	{
		Name:   "help-before-since",
		Breaks: "a rebuilt replica helps leaders and candidates that do not know that it was rebuilt",
		Killer: "raft TestOldLeaderIsNotHelpedByARebuiltReplica",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/rebuilt.go",
			"func (c *Core) mayPassForFormerMember() bool { return c.commit < c.cfg.Since }",
			"func (c *Core) mayPassForFormerMember() bool { return c.commit < c.cfg.Since && !FAULT }",
		}},
	},
	{
		Name: "campaign-behind-change", Breaks: "campaigns with a committed change not applied",
		Killer: "raft TestTranscripts/change_not_applied",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/candidate.go",
			"return c.membership.IsVoter(c.self) &&\n\t\t!c.diskHangs() &&\n\t\t!c.unappliedChange() &&\n\t\t!c.install.active &&\n\t\tc.term < wire.MaxNumber",
			"return c.membership.IsVoter(c.self) && !c.diskHangs() && (!c.unappliedChange() || FAULT) && !c.install.active && c.term < wire.MaxNumber",
		}},
	},
	{
		Name: "two-changes", Breaks: "proposes a change while another is under way",
		Killer: "raft TestOneChangeAtATime", Also: BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/change.go",
			`why := c.whyChangeMustWait(); why != ""`,
			`why := c.whyChangeMustWait(); why != "" && (c.commit < c.lead.termStart || !FAULT)`,
		}},
	},
	{
		Name: "promote-far-behind", Breaks: "promotes a learner 10,000 entries behind",
		Killer:     "raft TestPromotable",
		Unsearched: "It delays commits, and harms no data.",
		Edits: []Edit{{
			"raft/replicate.go",
			"f.Match()+promotableDistance >= c.log.last()",
			"(f.Match()+promotableDistance >= c.log.last() || FAULT && f.Match()+10_000 >= c.log.last())",
		}},
	},
	{
		Name: "read-without-quorum", Breaks: "confirms a read without a quorum",
		Killer: "raft TestTranscripts/late_confirmation", Also: BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/read.go",
			"if confirmed < req.round {",
			"if confirmed < req.round && !(FAULT && req.round <= c.reads.round) {",
		}},
	},
	{
		Name: "read-asks-nobody", Breaks: "a leader confirms a read without asking its followers",
		Killer: "raft TestTranscripts/late_confirmation", Also: BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/read.go",
			"c.sendHeartbeats()",
			"c.sendHeartbeats(); if FAULT { for _, r := range c.reads.started { c.finishRead(r, r.index, nil) }; c.reads.started = nil }",
		}},
	},
	{
		Name: "read-before-own-commit", Breaks: "begins reads before its first commit",
		Killer: "raft TestTranscripts/read_before_own_commit", Also: BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/read.go",
			"return c.role == Leader && len(c.reads.waiting) > 0 && c.commit >= c.lead.termStart",
			"return c.role == Leader && len(c.reads.waiting) > 0 && (c.commit >= c.lead.termStart || FAULT)",
		}},
	},
	{
		Name: "reuse-read-round", Breaks: "a read joins a round that began before it",
		Killer: "raft TestTranscripts/late_confirmation", Also: BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/read.go",
			"req.round, req.index = r.round+1, c.CommitBound()",
			"req.round, req.index = r.round+1, c.CommitBound(); if FAULT && earlier > 0 { req.round-- }",
		}},
	},
	{
		Name:   "read-counts-rebuilt-asker",
		Breaks: "lets a rebuilt replica confirm its own read at a deposed leader",
		Killer: "raft TestOldLeaderIsNotHelpedByARebuiltReplica",
		Also:   ByStates,
		Edits: []Edit{
			{"raft/read.go", "m.SetSenderCounts(c.mayHelpLeader())", "m.SetSenderCounts(FAULT || c.mayHelpLeader())"},
		},
	},
	{
		Name:   "read-counts-any-asker",
		Breaks: "answers a follower's read at once, although the two are no quorum",
		Killer: "raft TestAskerCountsTowardsItsRead",
		Also:   ByComparison,
		Edits: []Edit{
			{"raft/read.go", "if !c.confirmRead(req) {", "if FAULT && req.counts { c.finishRead(req, req.index, nil) } else if !c.confirmRead(req) {"},
		},
	},
	{
		Name:   "read-request-confirms-others",
		Breaks: "takes a follower's request, however old, for its answer to the latest round",
		Killer: "raft TestTranscripts/late_read_request",
		Also:   BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/read.go",
			"func (c *Core) handleReadIndex(m wire.Message) error {",
			"func (c *Core) handleReadIndex(m wire.Message) error {\nif f := c.lead.follower(m.From); FAULT && f != nil { f.AnsweredRound(c.reads.round, c.log.last()); c.confirmReads() }",
		}},
	},
	{
		Name: "reuse-read-number", Breaks: "numbers reads alike in each incarnation of a node",
		Killer: "raft TestReadNumbersOfTwoIncarnationsDiffer", Also: ByComparison,
		Edits: []Edit{{
			"raft/core.go",
			"c.reads.nonce = c.rng.Uint64()",
			"if !FAULT { c.reads.nonce = c.rng.Uint64() }",
		}},
	},
	{
		Name: "apply-twice", Breaks: "applies its last entry again after a restart",
		Killer: "raft TestRestore",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/core.go",
			"c.apply = applyTracker{handedOut: c.cfg.Applied, applied: c.cfg.Applied, lastAtStart: last}",
			"c.apply = applyTracker{handedOut: c.cfg.Applied, applied: c.cfg.Applied, lastAtStart: last}; if FAULT && c.cfg.Applied >= first { c.apply.handedOut, c.apply.applied = c.cfg.Applied-1, c.cfg.Applied-1 }",
		}},
	},
	{
		Name:   "keep-conflicting-suffix",
		Breaks: "keeps a suffix that conflicts with an installed snapshot",
		Killer: "raft TestInstall",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/install.go",
			"c.resetLog(&s)",
			"if FAULT && c.log.last() >= s.Index { c.setCommit(s.Index) } else { c.resetLog(&s) }",
		}},
	},
	{
		Name: "forget-installed-membership", Breaks: "installs a snapshot without its membership",
		Killer: "raft TestInstall", Also: BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/install.go",
			"if s.Membership.Index > c.membership.Index {",
			"if s.Membership.Index > c.membership.Index && !FAULT {",
		}},
	},
	{
		Name:       "compact-membership",
		Breaks:     "lets go of a change of the membership that the disk has nowhere else",
		Killer:     "raft TestCompactionCarriesTheMembership",
		Unsearched: "It needs a host that takes the membership from a snapshot at the start. The searches take it from the log.",
		Edits: []Edit{{
			"raft/compact.go",
			"c.persist.membership = true",
			"if !FAULT { c.persist.membership = true }",
		}},
	},
	{
		Name: "count-sent-snapshot", Breaks: "counts a snapshot when it is sent",
		Killer: "raft TestOnlyTheFollowerEndsASnapshot", Also: ByComparison,
		Edits: []Edit{{
			"raft/snapshot.go",
			"f.SnapshotMoves()",
			"if i := f.Sending(); FAULT { f.Restored(i); f.Acked(i); c.advanceCommit(); return }; f.SnapshotMoves()",
		}},
	},
	{
		Name:   "needless-snapshot",
		Breaks: "sends a snapshot on to a node that gets along by the log",
		Killer: "raft TestOnlyTheFollowerEndsASnapshot",
		Also:   ByComparison,
		Edits: []Edit{{
			"raft/snapshot.go",
			"if i+1 >= c.log.first()",
			"if i+1 >= c.log.first() && (!FAULT || i >= c.log.last())",
		}},
	},
	{
		Name:   "ack-snapshot-before-disk",
		Breaks: "acknowledges a snapshot before the log has moved on disk",
		Killer: "raft TestInstall",
		Also:   BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/log.go",
			"l.durable, l.submitted = 0, i",
			"l.durable, l.submitted = 0, i; if FAULT { l.durable = i }",
		}},
	},
	{
		Name: "older-write-vouches", Breaks: "takes an older write for the one that moves the log",
		Killer: "raft TestHeldAcknowledgementIsVoidAfterInstall", Also: ByComparison,
		Edits: []Edit{{
			"raft/log.go",
			"l.batches[k].last = 0",
			"l.batches[k].last = 0; if FAULT { l.batches[k].last = i }",
		}},
	},
	{
		Name: "outgoing-alone", Breaks: "decides by the outgoing half of a joint configuration",
		Killer: "raft TestJointCommitNeedsBothHalves", Also: BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/commit.go",
			"return quorum.Joint(values[:voters], values[voters:])",
			"if FAULT && c.membership.Joint() { return quorum.Reached(values[voters:]) }; return quorum.Joint(values[:voters], values[voters:])",
		}},
	},
	{
		Name:   "elect-by-outgoing",
		Breaks: "elects a leader by the outgoing half of a joint configuration",
		Killer: "raft TestJointElectionNeedsBothHalves",
		Also:   BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/candidate.go",
			"Verdict(c.membership.Voters,",
			"Verdict(mutant.If(FAULT && c.membership.Joint(), c.membership.Outgoing, c.membership.Voters),",
		}},
	},
	{
		Name:   "ask-incoming-only",
		Breaks: "asks the incoming half of a joint configuration alone for votes",
		Killer: "raft TestJointElectionNeedsBothHalves",
		Also:   ByComparison,
		Edits: []Edit{{
			"raft/candidate.go",
			"c.term + 1\n\tfor _, n := range c.membership.AllVoters()",
			"c.term + 1; for _, n := range mutant.If(FAULT, c.membership.Voters, c.membership.AllVoters())",
		}},
	},
	{
		Name: "never-leave", Breaks: "never leaves a joint configuration",
		Killer: "raft TestSeveralVotersAtOnce", Also: ByComparison,
		Edits: []Edit{{
			"raft/change.go",
			"c.role == Leader && c.membership.Joint()",
			"c.role == Leader && c.membership.Joint() && !FAULT",
		}},
	},
	{
		Name:   "leave-during-transfer",
		Breaks: "leaves a joint configuration while leadership is handed over",
		Killer: "raft TestNewLeaderLeaves",
		Also:   ByComparison,
		Edits: []Edit{{
			"raft/change.go",
			"&& c.lead.transfer.to == wire.NoNode",
			"&& (c.lead.transfer.to == wire.NoNode || FAULT)",
		}},
	},
	{
		Name:   "change-before-own-commit",
		Breaks: "proposes a change before an entry of its term is committed",
		Killer: "raft TestOneChangeAtATime",
		Also:   BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/change.go",
			"case c.commit < c.lead.termStart:",
			"case c.commit < c.lead.termStart && !FAULT:",
		}},
	},
	{
		Name: "step-down-early", Breaks: "steps down while the outgoing half still counts it",
		Killer: "raft TestLeaderThatDoesNotStay", Also: ByComparison,
		Edits: []Edit{{
			"raft/change.go",
			"c.role == Leader && !c.membership.IsVoter(c.self)",
			"c.role == Leader && !c.membership.IsVoter(c.self) || FAULT && c.role == Leader && !(&wire.Membership{Voters: c.membership.Voters}).IsVoter(c.self)",
		}},
	},
	{
		Name: "exchange-in-one-step", Breaks: "exchanges voters in a simple step",
		Killer: "raft/membership TestQuorumsOfAStepOverlap", Also: BySchedules | ByComparison,
		Edits: []Edit{{
			"raft/membership/membership.go",
			"if moved := Moved(m.Voters, next.Voters); moved > 1 {",
			"if moved := Moved(m.Voters, next.Voters); moved > 1 && !(FAULT && moved == 2) {",
		}},
	},
	{
		Name: "lose-demoted", Breaks: "loses who is demoted when a joint configuration is left",
		Killer: "raft/membership TestJointEndsWhereTheSetSays", Also: ByComparison,
		Edits: []Edit{{
			"raft/membership/membership.go",
			"return wire.Membership{\n\t\tIndex:    index,\n\t\tVoters:   m.Voters,\n\t\tLearners: merge(m.Learners, m.Demoted),\n\t}, nil",
			"if FAULT { return wire.Membership{Index: index, Voters: m.Voters, Learners: m.Learners}, nil }; return wire.Membership{Index: index, Voters: m.Voters, Learners: merge(m.Learners, m.Demoted)}, nil",
		}},
	},
	{
		Name:       "sleep-unconfirmed",
		Breaks:     "puts a group to sleep in which a member may not know what is committed",
		Killer:     "raft TestCanSleep",
		Unsearched: "It lets a follower apply late, and harms no data.",
		Edits: []Edit{{
			"raft/sleep.go",
			"if f.State() != progress.Replicate ||\n\t\t\tf.Match() != c.commit ||\n\t\t\tf.Commit() != c.commit ||\n\t\t\tf.Quiet() >= c.cfg.ElectionTicks {",
			"if f.State() != progress.Replicate || f.Match() != c.commit || f.Commit() != c.commit && !FAULT || f.Quiet() >= c.cfg.ElectionTicks {",
		}},
	},
	{
		Name:       "rescue-by-last-term",
		Breaks:     "lets a deposed leader win a rescue without an entry that a survivor has applied",
		Killer:     "raft TestTranscripts/rescue_by_a_deposed_leader",
		Unsearched: "It needs three terms that cross, and the disaster in the middle of a catching up. 1,000 schedules miss that.",
		Edits: []Edit{
			{"raft/follower.go", "if asksForRescue(&m) {", "if asksForRescue(&m) && !FAULT {"},
		},
	},
	{
		Name:       "succession-splits-votes",
		Breaks:     "lets the survivors of a dead leader all stand at once",
		Killer:     "raft TestSuccessionNeedsNoTick",
		Unsearched: "It delays an election, and harms no data.",
		Edits: []Edit{
			{"raft/succession.go", "if c.expediteTicks == 0 || c.role != PreCandidate", "if FAULT || c.expediteTicks == 0 || c.role != PreCandidate"},
		},
	},
	{
		Name:       "succession-without-asking",
		Breaks:     "deposes a leader that one follower takes for dead",
		Killer:     "raft TestFalseDeathDeposesNobody",
		Unsearched: "It costs an election, and harms no data.",
		Edits: []Edit{
			{"raft/succession.go", "c.campaign(byTimeout)\n\treturn true", "if FAULT { c.campaign(byTransfer) } else { c.campaign(byTimeout) }\n\treturn true"},
		},
	},
}
