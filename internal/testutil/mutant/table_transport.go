package mutant

// transportFaults are the faults of the transport.
var transportFaults = []Mutant{
	{
		Name: "accept-foreign-cluster", Breaks: "talks to nodes of another cluster",
		Killer: "quictransport TestTwoClustersInOneProcess",
		Edits: []Edit{{
			"quictransport/receive.go",
			"case p.Cluster != t.cfg.Cluster:",
			"case p.Cluster != t.cfg.Cluster && !FAULT:",
		}},
	},
	{
		Name: "accept-removed-peer", Breaks: "talks to nodes that were removed",
		Killer: "quictransport TestRemovedPeer",
		Edits: []Edit{{
			"quictransport/ban.go",
			"case t.removed[id]:",
			"case t.removed[id] && !FAULT:",
		}},
	},
	{
		Name:   "stamp-when-queued",
		Breaks: "stamps a frame when it is queued, not when it is written",
		Killer: "quictransport TestEpochIsStampedAtWriteTime",
		Edits: []Edit{{
			"quictransport/appends.go",
			"for f := range out.Frames() {",
			"stamp := c.t.cfg.Fence.Stamp; if FAULT { stamp = mutant.Fixed(stamp()) }; for f := range out.Frames() {",
		}, {
			"quictransport/appends.go",
			"out.Sealed(f, c.t.cfg.Fence.Stamp())",
			"out.Sealed(f, stamp())",
		}},
	},
	{
		Name: "unlimited-frame", Breaks: "believes a declared frame length",
		Killer: "quictransport TestHostilePeer",
		Edits: []Edit{{
			"quictransport/framing/reader.go",
			"if n > MaxFrame || n == 0 {",
			"if n > MaxFrame && !FAULT || n == 0 {",
		}},
	},
	{
		Name: "skip-starts-check", Breaks: "does not compare its history with what a peer has seen",
		Killer: "integration/library TestRevertedDirectory",
		Edits: []Edit{{
			"quictransport/receive.go",
			"t.cfg.Starts.Check(c.peer, p.Seen)",
			"func() error { if FAULT { return nil }; return t.cfg.Starts.Check(c.peer, p.Seen) }()",
		}},
	},
	{
		Name: "skip-tell-commits", Breaks: "does not tell peers its count of commits",
		Killer: "integration/library TestRevertedDirectory",
		Edits: []Edit{{
			"quictransport/starts.go",
			"func (c *conn) queueCommitCount() {",
			"func (c *conn) queueCommitCount() { if FAULT { return }",
		}},
	},
	{
		Name: "accept-rival", Breaks: "lets a clone replace the connection of a running node",
		Killer: "integration/library TestCloneStaysOut",
		Edits: []Edit{{
			"quictransport/peers.go",
			"return t.refuseSecondProcess(old, c)",
			"if !FAULT { return t.refuseSecondProcess(old, c) }",
		}},
	},
	{
		Name:   "believe-closed-port",
		Breaks: "takes a peer that answers for dead because of an ICMP error",
		Killer: "quictransport TestFalseReportsOfAClosedPort",
		Edits:  []Edit{{"quictransport/deadpeer.go", "if !c.probe() {", "if FAULT || !c.probe() {"}},
	},
	{
		Name:   "packets-grow",
		Breaks: "a path that shrinks stops all appends",
		Killer: "quictransport TestPathThatShrinksStopsNothing",
		Edits: []Edit{{
			"internal/sys/quicsock/packetsize.go",
			`conf.DisablePathMTUDiscovery = true`,
			`conf.DisablePathMTUDiscovery = !FAULT`,
		}},
	},
	{
		Name:   "receipts-ignored",
		Breaks: "a connection whose large packets are all lost is kept",
		Killer: "quictransport TestPathBelowTheLeastMTUIsGivenUpAndNamed",
		Edits: []Edit{{
			"quictransport/progress.go",
			`c.progress.hasReceipts.Store(true)`,
			`c.progress.hasReceipts.Store(!FAULT)`,
		}},
	},
}
