package mutant

// logstoreFaults are the faults of the log store and the wire format.
var logstoreFaults = []Mutant{
	{
		Name: "unlimited-length", Breaks: "believes a declared count of elements",
		Killer: "raft/wire TestBombs",
		Edits: []Edit{{
			"raft/wire/reader.go",
			"case n > uint64(r.Len()):",
			"case n > uint64(r.Len()) && !FAULT:",
		}},
	},
	{
		Name: "skip-fsync", Breaks: "skips fsync of the log",
		Killer: "raft/logstore TestNeverUnsynced",
		Edits: []Edit{{
			"raft/logstore/generation.go",
			"return &bolt.Options{",
			"return &bolt.Options{ NoSync: FAULT,",
		}},
	},
	{
		Name: "skip-dir-fsync", Breaks: "skips fsync of the log's directory",
		Killer: "raft/logstore TestPowerCut",
		Edits: []Edit{{
			"raft/logstore/generation.go",
			"if err := fs.syncDir(dir); err != nil {",
			"if FAULT { return nil }; if err := fs.syncDir(dir); err != nil {",
		}},
	},
	{
		Name: "forget-read-crc", Breaks: "reads a log record without comparing its CRC",
		Killer: "raft/logstore TestFlipWhileOpen",
		Edits: []Edit{{
			"raft/logstore/generation.go",
			"if got := recordSum(g.num, seq, off, payload); got != want {",
			"if got := recordSum(g.num, seq, off, payload); got != want && !FAULT {",
		}},
	},
	{
		Name: "forget-replay-crc", Breaks: "replays a log record without comparing its CRC",
		Killer: "raft/logstore TestQuarantineStays",
		Edits: []Edit{{
			"raft/logstore/blob.go",
			"if want != got {",
			"if want != got && !FAULT {",
		}},
	},
	{
		Name: "forget-state-crc", Breaks: "takes a group's saved state without comparing its CRC",
		Killer: "raft/logstore TestEveryBitOfAStateCounts",
		Edits: []Edit{{
			"raft/logstore/state.go",
			"if want != got {",
			"if want != got && !FAULT {",
		}},
	},
	{
		Name: "store-goes-on", Breaks: "takes commits after one whose outcome is unknown",
		Killer: "raft/logstore TestFenceAfterFailedCommit",
		Edits: []Edit{{
			"raft/logstore/commit.go",
			"s.fence.Store(&err)",
			"if FAULT { return err }; s.fence.Store(&err)",
		}},
	},
}
