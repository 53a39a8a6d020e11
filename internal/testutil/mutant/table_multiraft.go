package mutant

// multiraftFaults are the faults of the engine, the epoch and the host.
var multiraftFaults = []Mutant{
	{
		Name: "accept-stale-epoch", Breaks: "admits frames of a stale epoch",
		Killer: "epoch TestAdmitBoundary",
		Edits: []Edit{{
			"epoch/epoch.go",
			"if current := h.Applied(); s.Observed < current {",
			"if current := h.Applied(); s.Observed < current && !FAULT {",
		}},
	},
	{
		Name: "accept-stale-authority", Breaks: "lets a node act that has not applied the epoch",
		Killer: "epoch TestAuthorityNeedsTheAppliedEpoch",
		Edits: []Edit{{
			"epoch/epoch.go",
			"if current := h.Applied(); s.Applied < current {",
			"if current := h.Applied(); s.Applied < current && !FAULT {",
		}},
	},
	{
		Name:   "tell-before-sync",
		Breaks: "tells cores that a batch is durable before it is written",
		Killer: "raft/multiraft TestCloseWithHungDisk",
		Edits: []Edit{{
			"raft/multiraft/logwriter.go",
			"l.since.Store(l.began.UnixNano())",
			"if FAULT { l.deliver(l.writing.notices) }; l.since.Store(l.began.UnixNano())",
		}},
	},
	{
		Name: "node-goes-on", Breaks: "serves after a commit that failed",
		Killer: "raft/multiraft TestFailedCommitHaltsTheNode",
		Edits: []Edit{{
			"raft/multiraft/disk.go",
			"if e.halted.Swap(true) {",
			"if FAULT || e.halted.Swap(true) {",
		}},
	},
	{
		Name: "accept-removed-node", Breaks: "hears a removed node that asks for votes",
		Killer: "raft/multiraft TestRemovedNodeIsNotified",
		Edits: []Edit{{
			"raft/multiraft/handler.go",
			"if m.Type != wire.MsgPreVote && m.Type != wire.MsgVote {",
			"if m.Type != wire.MsgPreVote && m.Type != wire.MsgVote || FAULT {",
		}},
	},
	{
		Name: "bump-twice", Breaks: "proposes the epoch bump twice in a term",
		Killer: "raft/multiraft TestMachinesUnderLoadAndLeaderChanges",
		Edits: []Edit{{
			"raft/multiraft/leadership.go",
			"w.e.stats.acquisitions.Add(1)",
			"w.e.stats.acquisitions.Add(1); if FAULT { _, _, _ = g.core.Propose(packOne(w.e.cfg.EpochBump(term))) }",
		}},
	},
	{
		Name: "keep-laid-log", Breaks: "leaves the log of a replica that nobody has taken up",
		Killer: "raft/multiraft TestRemoveGroupDropsALogWithoutReplica",
		Edits: []Edit{{
			"raft/multiraft/replica.go",
			"if _, exists := e.cfg.Log.State(id); !exists {",
			"if _, exists := e.cfg.Log.State(id); !exists || FAULT {",
		}},
	},
	{
		Name:   "open-founding-gate",
		Breaks: "takes messages while it still waits for the other founders",
		Killer: "integration/library TestEmptyMajorityFoundsNothing",
		Edits: []Edit{{
			"internal/host/firststart.go",
			"if h := in.host; !h.founding.isWaiting.Load()",
			"if h := in.host; (!h.founding.isWaiting.Load() || FAULT)",
		}, {
			"internal/host/open.go",
			"h.isUndecided,",
			"func() bool { return h.isUndecided() && !FAULT },",
		}},
	},
	{
		Name:   "undecided-voter-campaigns",
		Breaks: "lets a group's only voter elect itself while its node is undecided",
		Killer: "integration/library TestUndecidedFounderServesNothing",
		Edits: []Edit{{
			"raft/multiraft/leadership.go",
			"e.cfg.HoldsElections != nil &&",
			"!FAULT && e.cfg.HoldsElections != nil &&",
		}},
	},
	{
		Name: "keep-diverged", Breaks: "keeps a replica in service that is proven to have diverged",
		Killer: "integration/library TestDivergedReplicaIsRebuilt",
		Edits: []Edit{{
			"raft/multiraft/diverged.go",
			"if errors.Is(err, raft.ErrDiverged)",
			"if errors.Is(err, raft.ErrDiverged) && !FAULT",
		}},
	},
}
