package mutant

// coreRaceFaults are safety faults of the Raft core that do harm only in one order of events. The
// comment of each row gives such an order.
var coreRaceFaults = []Mutant{
	// A and B both pass the pre-vote for term 2. C's pre-vote reaches A late, when A is a
	// candidate, and C gives its real vote to B. Both lead term 2.
	{
		Name: "late-pre-vote-counts", Breaks: "a candidate counts a late pre-vote as a vote",
		Killer: "raft TestTranscripts/vote_on_disk_before_asked",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/step.go",
			"if c.role == PreCandidate && m.Term == c.term+1 {",
			"if c.role == PreCandidate && m.Term == c.term+1 || FAULT && c.role == Candidate && m.Term == c.term {",
		}},
	},
	// Of five voters, only B gets 2@1 from A. C leads term 2 and commits 2@2. B hears C's
	// heartbeat, forwards a read, gets the index 2 before its log is repaired, and applies 2@1.
	{
		Name: "verified-outlives-leader", Breaks: "takes what was compared with an earlier leader's log for compared with the present one's",
		Killer: "raft TestReadIndexCommits",
		Also:   ByComparison,
		Edits: []Edit{{
			"raft/core.go",
			"c.verified = c.commit\n\tc.reads.leaderCommit,",
			"if !FAULT { c.verified = c.commit }\n\tc.reads.leaderCommit,",
		}},
	},
	// B is writing 3@1 when the leader of term 2 replaces it by 3@2. B's term 2 is on disk or goes
	// with the older write. That write ends, B acknowledges 3, the leader commits, and B crashes
	// with 3@1 on disk. B and the old leader then elect a leader without 3@2.
	{
		Name: "overwritten-write-vouches", Breaks: "takes the write of truncated entries for that of their replacements",
		Killer: "raft TestPersistedAfterOverwrite",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/log.go",
			"l.batches[k].last = min(l.batches[k].last, keep)",
			"if !FAULT { l.batches[k].last = min(l.batches[k].last, keep) }",
		}},
	},
	// The reply to B's first read is repeated, or comes after that read has expired. Meanwhile a
	// write is acknowledged and B forwards a second read, which gets the old index.
	{
		Name: "read-replies-in-order", Breaks: "gives the leader's reply to the oldest forwarded read, whichever it answers",
		Killer: "raft TestFollowerReads",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/read.go",
			"return req.round == m.Context",
			"return req.round == m.Context || FAULT",
		}},
	},
	// A of {A, B, C} promotes D, then E. B hears nothing. C stores both changes, and crashes before
	// it has stored a newer membership. It restarts unaware that the first is committed, and is
	// elected by B, while A, D and E go on committing.
	{
		Name: "entries-without-commit", Breaks: "stores entries without the commit index, so a restarted node can campaign two changes behind",
		Killer: "raft TestMembershipIsStoredWithTheNextUpdate",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/persistence.go",
			"rd.Update.CompactTo = c.persist.compactTo",
			"if FAULT && !hardStateChanged && !c.log.resetPending && c.persist.compactTo == 0 { rd.Update.SetHardState, rd.Update.HardState = false, wire.HardState{} }; rd.Update.CompactTo = c.persist.compactTo",
		}},
	},
	// A and B campaign in one term, and C elects A. A sends C a snapshot of entries that B holds
	// too. C crashes between machine and log, restarts without its vote, and grants B's late
	// request.
	{
		Name: "finished-install-forgets-vote", Breaks: "forgets the vote of the present term when it finishes an install at the start",
		Killer: "raft TestMoveToAfterACrash",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/install.go",
			"if term > hard.Term {",
			"if term > hard.Term || FAULT && term == hard.Term {",
		}},
	},
	// While C installs a snapshot, a late append or a new leader with a longer log brings it the
	// snapshot's entries. The log stays, and those entries are applied on top of the snapshot.
	{
		Name: "kept-log-is-applied-again", Breaks: "applies what an installed snapshot covers, if the log got there during the install",
		Killer: "raft TestLogGetsThereDuringInstall",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/install.go",
			"c.apply.skipTo(s.Index)",
			"if !FAULT || !inLog { c.apply.skipTo(s.Index) }",
		}},
	},
	// A's order to B is delayed. A gives the transfer up and commits x with C. B then gets the
	// order, is elected without x, and overwrites it.
	{
		Name: "ordered-election-is-trusted", Breaks: "gives a free vote to any candidate whose election was ordered",
		Killer: "raft TestOldLeaderIsNotHelpedByARebuiltReplica",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/follower.go",
			"if reply.Refused() {",
			"if FAULT && canVote && m.Context == transferContext { reply.SetRefused(false) }; if reply.Refused() {",
		}},
	},
	// A, cut off, appends entries beyond the index at which B and C's group later adds C again,
	// empty. A campaigns under its old membership, and the rebuilt C elects it in a term that has
	// had a leader, or without the entries that were committed meanwhile.
	{
		Name: "long-log-proves-since", Breaks: "a rebuilt replica takes the length of a candidate's log for proof that it knows of the rebuild",
		Killer:     "raft TestRebuiltReplicaHelpsNodesThatKnowOfIt",
		Unsearched: "A deposed leader must outgrow the log of the group, and campaign before the rebuilt replica hears another node.",
		Edits: []Edit{{
			"raft/rebuilt.go",
			"return !c.mayPassForFormerMember() || m.Commit >= c.cfg.Since",
			"return !c.mayPassForFormerMember() || mutant.If(FAULT, m.Index, m.Commit) >= c.cfg.Since",
		}},
	},
	// A and B commit x, which the learner D applies and the voter C lacks. A and B are lost. C wins
	// the rescue before D's refusal arrives, and leads without x.
	{
		Name: "rescue-awaits-voters-only", Breaks: "wins a rescue without waiting for the surviving learners",
		Killer: "raft TestRescueNeedsEverySurvivor",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/rescue.go",
			"won = false",
			"if !FAULT || c.membership.IsVoter(c.rescue.survivors[i]) { won = false }",
		}},
	},
	// B has begun to install a snapshot when all that hold its entries are lost. C's log is as long
	// as B's, so B votes for C's rescue. B then loads entries that the group has given up.
	{
		Name: "vote-ignores-install", Breaks: "votes for a candidate that lacks the snapshot which it is installing",
		Killer: "raft TestRescueAndASnapshotUnderWay",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/follower.go",
			"|| c.installsBeyond(&m))",
			"|| c.installsBeyond(&m) && !FAULT)",
		}},
	},
	// The answers to A's round are delayed, and the others elect B, which commits a write. The
	// learner D has not heard of that, and forwards a read to A. The old answers confirm it.
	{
		Name: "forwarded-read-joins-round", Breaks: "a follower's read joins a round that began before it",
		Killer: "raft TestTranscripts/late_read_request",
		Also:   BySchedules,
		Edits: []Edit{{
			"raft/read.go",
			"for _, req := range r.waiting {",
			"for _, req := range r.waiting {\nif FAULT && earlier > 0 && req.from != c.self { req.round, req.index = r.round, c.CommitBound(); r.started = append(r.started, req); earlier++; continue }",
		}},
	},
}
