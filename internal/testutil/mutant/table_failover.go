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
			"raft/multiraft/failover.go",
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
			"raft/multiraft/failover.go",
			"r.claim.withdrawn = err == nil",
			"r.claim.withdrawn = err == nil; if FAULT && err == nil { r.handleCaughtUp(); return }",
		}},
	},
	{
		Name: "tag-below-level", Breaks: "tags commands although a peer cannot read tags",
		Killer: "raft/multiraft TestNothingIsTaggedUnlessThePeersReadTags",
		Edits: []Edit{{
			"raft/multiraft/failover.go",
			"return ok && t.PeersReadTags()",
			"return ok && (t.PeersReadTags() || FAULT)",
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
