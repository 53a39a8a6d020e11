package mutant

// serviceFaults are the faults of the key-value machine, the client and the server.
var serviceFaults = []Mutant{
	{
		Name: "rate-second-burst", Breaks: "a new leader grants a keyspace's burst of writes again",
		Killer: "server/internal/pace TestElectionGivesNoSecondBurst",
		Edits: []Edit{{
			"server/internal/pace/bucket.go",
			"min(q.Lacking, Burst), 0)",
			"mutant.If(FAULT, 0, min(q.Lacking, Burst)), 0)",
		}},
	},
	{
		Name: "rate-fills-the-keyspace", Breaks: "writes that wait for their rate take the room of reads and leases",
		Killer: "server/etcd TestOnlyWritesWaitForTheRate",
		Edits: []Edit{{
			"server/etcd/writerate.go",
			"if k.paced.amount.Load() == 0 ||",
			"if FAULT || k.paced.amount.Load() == 0 ||",
		}},
	},
	{
		Name: "drop-sessions", Breaks: "leaves the sessions out of a snapshot",
		Killer: "kv TestSnapshotGoesOnAlike",
		Edits: []Edit{{
			"kv/snapshot.go",
			"return f, nil",
			"if FAULT { f.sessions = nil }; return f, nil",
		}},
	},
	{
		Name: "repeat-commands", Breaks: "a session's repeated command happens again",
		Killer: "kv TestRepeatedSequenceAppliesOnce",
		Edits: []Edit{{
			"kv/machine.go",
			"if kept.status == 0 {",
			"if kept.status == 0 || FAULT {",
		}},
	},
	{
		Name: "unlimited-client-frame", Breaks: "believes a client's declared frame length",
		Killer: "client/protocol TestDeclaredLengthsAreNotTrusted",
		Edits: []Edit{{
			"client/protocol/frame.go",
			"if n == 0 || n > MaxFrameBytes {",
			"if n == 0 || n > MaxFrameBytes && !FAULT {",
		}},
	},
	{
		Name:   "status-without-majority",
		Breaks: "shows a group as led although most of its voters are down",
		Killer: "internal/admin/status/survey TestMerge",
		Edits: []Edit{{
			"internal/admin/status/survey/group.go",
			"!tally.HasQuorum() {",
			"!tally.HasQuorum() && !FAULT {",
		}},
	},
	{
		Name: "half-stream", Breaks: "leaves a client's one-way streams open and unread",
		Killer: "server TestHostileClientsAreCutOff",
		Edits: []Edit{{
			"server/conn.go",
			"if _, err := c.qc.AcceptUniStream(c.ctx); err == nil {",
			"if FAULT { return }; if _, err := c.qc.AcceptUniStream(c.ctx); err == nil {",
		}},
	},
}
