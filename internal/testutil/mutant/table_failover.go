package mutant

// failoverFaults are the faults of the rules by which a forwarded write survives its leader, and
// keeps its place among the writes of its node.
var failoverFaults = []Mutant{
	{
		Name: "tag-of-any-term", Breaks: "appends a command that was sent to the leader of another term",
		Killer: "raft/multiraft TestLateRequestOfAnEarlierTermIsRefused", Also: ByHosts,
		Edits: []Edit{{
			"raft/multiraft/withdrawal.go",
			"case p.tag.term != term:",
			"case p.tag.term != term && !FAULT:",
		}},
	},
	{
		Name: "claim-ignores-snapshot", Breaks: "proposes a command again that a snapshot may contain",
		Killer: "raft/multiraft TestOutcomeStaysUnknownAfterASnapshot",
		Edits: []Edit{{
			"raft/multiraft/claim.go",
			"case c.skipped:",
			"case c.skipped && !FAULT:",
		}},
	},
	{
		Name: "skip-withdrawal", Breaks: "proposes a command again to the same leader without withdrawing it",
		Killer: "raft/multiraft TestLateRequestIsRefusedAfterItsWithdrawal", Also: ByHosts,
		Edits: []Edit{{
			"raft/multiraft/replicarequest.go",
			"if verdict == undecided && r.claim.withdrawn {",
			"if verdict == undecided && (r.claim.withdrawn || FAULT) {",
		}},
	},
	{
		Name: "forget-withdrawal", Breaks: "appends a command that its node has withdrawn",
		Killer: "raft/multiraft TestLateRequestIsRefusedAfterItsWithdrawal", Also: ByHosts,
		Edits: []Edit{{
			"raft/multiraft/withdrawal.go",
			"w.withdrawn[g.id] = withdrawn.with(p.tag.id)",
			"if !FAULT { w.withdrawn[g.id] = withdrawn.with(p.tag.id) }",
		}},
	},
	{
		Name: "judge-before-withdrawal", Breaks: "proposes a command again before it has applied the withdrawal",
		Killer: "raft/multiraft TestRequestThatArrivesJustBeforeItsWithdrawalCounts", Also: ByHosts,
		Edits: []Edit{{
			"raft/multiraft/replicarequest.go",
			"r.claim.withdrawn = err == nil",
			"r.claim.withdrawn = err == nil; if FAULT && err == nil { r.handleCaughtUp(); return }",
		}},
	},
	{
		Name: "dropped-result-unnoticed", Breaks: "takes a list of results for complete after it has dropped some",
		Killer: "raft/multiraft TestOutcomeStaysUnknownIfTheResultsAreIncomplete/expired",
		Edits: []Edit{{
			"raft/multiraft/keptresults.go",
			"g.resultsFrom = max(g.resultsFrom, oldest.Index)",
			"if !FAULT { g.resultsFrom = max(g.resultsFrom, oldest.Index) }",
		}},
	},
	{
		Name: "results-before-start", Breaks: "takes a list of results for complete that began at the replica's start",
		Killer: "raft/multiraft TestOutcomeStaysUnknownIfTheResultsAreIncomplete/restarted",
		Edits: []Edit{{
			"raft/multiraft/group.go",
			"g.resultsFrom = applied",
			"if !FAULT { g.resultsFrom = applied }",
		}},
	},
	{
		Name: "results-ignore-snapshot", Breaks: "takes a list of results for complete although a snapshot has jumped over some",
		Killer: "raft/multiraft TestOutcomeStaysUnknownIfTheResultsAreIncomplete/snapshot",
		Edits: []Edit{{
			"raft/multiraft/claim.go",
			"g.resultsFrom = max(g.resultsFrom, index)",
			"if !FAULT { g.resultsFrom = max(g.resultsFrom, index) }",
		}},
	},
	{
		Name: "member-skips-withdrawal", Breaks: "tells a node without a replica to propose again without withdrawing the command",
		Killer: "raft/multiraft TestLateRemoteRequestIsRefusedAfterItsWithdrawal", Also: ByHosts,
		Edits: []Edit{{
			"raft/multiraft/replicarequest.go",
			"case verdict == neverApplied && r.op == opOutcome:",
			"case (verdict == neverApplied || FAULT && verdict == undecided) && r.op == opOutcome:",
		}},
	},
	{
		Name: "second-tries-race", Breaks: "sends a command of a pipeline again without waiting for its turn",
		Killer: "raft/multiraft TestPipelineKeepsItsOrderWhenTheLeaderChanges",
		Edits: []Edit{{
			"raft/multiraft/request.go",
			"	if r.member == nil {",
			"	if r.member == nil || FAULT && r.setback != nil {",
		}},
	},
	{
		Name: "admit-before-predecessor", Breaks: "admits a command of a pipeline before the one that it follows",
		Killer: "internal/util/pipeline TestShuffledCommandsAreAdmittedInOrder",
		Edits: []Edit{{
			"internal/util/pipeline/sequencer.go",
			"gate.waiting[0] == w && place.After <= gate.last:",
			"gate.waiting[0] == w && (place.After <= gate.last || FAULT):",
		}},
	},
	{
		Name: "admit-overtaken", Breaks: "admits a command of a pipeline after a later one",
		Killer: "internal/util/pipeline TestShuffledCommandsAreAdmittedInOrder",
		Edits: []Edit{{
			"internal/util/pipeline/sequencer.go",
			"case place.Number < gate.last:",
			"case place.Number < gate.last && !FAULT:",
		}},
	},
}
