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
			"raft/logstore/segment.go",
			"return &bolt.Options{",
			"return &bolt.Options{ NoSync: FAULT,",
		}},
	},
	{
		Name: "skip-dir-fsync", Breaks: "skips fsync of the log's directory",
		Killer: "raft/logstore TestPowerCut",
		Edits: []Edit{{
			"raft/logstore/segment.go",
			"if err := fs.syncDir(dir); err != nil {",
			"if FAULT { return nil }; if err := fs.syncDir(dir); err != nil {",
		}},
	},
	{
		Name: "forget-read-crc", Breaks: "reads a log record without comparing its CRC",
		Killer: "raft/logstore TestFlipWhileOpen",
		Edits: []Edit{{
			"raft/logstore/segment.go",
			"if got := recordSum(seg.num, seq, off, payload); got != want {",
			"if got := recordSum(seg.num, seq, off, payload); got != want && !FAULT {",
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
		Killer: "raft/logstore TestFailedCommitHaltsTheStore",
		Edits: []Edit{{
			"raft/logstore/commit.go",
			"s.halted.Store(&err)",
			"if FAULT { return err }; s.halted.Store(&err)",
		}},
	},
	{
		Name: "journal-unsynced", Breaks: "acknowledges a record without a sync",
		Killer: "integration/hostsim TestSmoke",
		Edits: []Edit{{
			"raft/logstore/journal/writer.go",
			"w.err = w.file.Sync()",
			"if !FAULT { w.err = w.file.Sync() }",
		}},
	},
	{
		Name: "journal-overrun", Breaks: "overwrites records that bbolt lacks",
		Killer: "integration/hostsim TestSmoke",
		Edits: []Edit{{
			"raft/logstore/journal/writer.go",
			"if head+n > oldest {",
			"if head+n > oldest && !FAULT {",
		}},
	},
	{
		Name: "journal-takes-torn", Breaks: "takes a torn record for a whole one",
		Killer: "integration/hostsim TestSmoke",
		Edits: []Edit{{
			"raft/logstore/journal/scan.go",
			"ok && s != want {",
			"ok && s != want && !FAULT {",
		}},
	},
	{
		Name: "journal-takes-recycled", Breaks: "takes a record of the last round for the next one",
		Killer: "integration/hostsim TestSmoke",
		Edits: []Edit{{
			"raft/logstore/journal/scan.go",
			"if ok && s.seq == seq {",
			"if ok && (s.seq == seq || FAULT && off > 0 && s.seq > 0) {",
		}},
	},
	{
		Name: "journal-rot-as-torn", Breaks: "takes an unreadable last record for a torn one",
		Killer: "raft/logstore/journal TestCorruptionIsNoTornTail",
		Edits: []Edit{{
			"raft/logstore/journal/scan.go",
			"if !readable {",
			"if !readable && !FAULT {",
		}},
	},
	{
		Name: "journal-stops-early", Breaks: "overlooks records after a lost one",
		Killer: "raft/logstore/journal TestLostWrite",
		Edits: []Edit{{
			"raft/logstore/journal/scan.go",
			"case newest > next:",
			"case newest > next && !FAULT:",
		}},
	},
	{
		Name: "journal-early-release", Breaks: "frees the journal before bbolt has the blobs",
		Killer: "raft/logstore TestSlowBbolt",
		Edits: []Edit{{
			"raft/logstore/active.go",
			"a.journalWriter.Release(a.backlog().next)",
			"if FAULT { a.journalWriter.Release(seq) }; a.journalWriter.Release(a.backlog().next)",
		}},
	},
	{
		Name: "journal-unsettled", Breaks: "serves a record that only the page cache has",
		Killer: "raft/logstore TestFailedSyncBeforePowerCut",
		Edits: []Edit{{
			"raft/logstore/store.go",
			"newest && n > 0 {",
			"newest && n > 0 && !FAULT {",
		}},
	},
	{
		Name: "journal-orphan", Breaks: "removes the newest journal if its bbolt file is lost",
		Killer: "raft/logstore TestOneFileRolledBack",
		Edits: []Edit{{
			"raft/logstore/recover.go",
			"if image.Newest() < max(r.next, 1) {",
			"if FAULT || image.Newest() < max(r.next, 1) {",
		}},
	},
	{
		Name: "journal-no-trace", Breaks: "opens a bbolt file that has lost its last large commits",
		Killer: "raft/logstore TestBboltRolledBackBeforeALargeCommit",
		Edits: []Edit{{
			"raft/logstore/active.go",
			"a.journalWriter.Trace(seq)",
			"if !FAULT { a.journalWriter.Trace(seq) }",
		}},
	},
	{
		Name: "retry-after-meta", Breaks: "retries a transaction whose meta page was written",
		Killer: "raft/logstore TestFailedFlushHaltsTheStore",
		Edits: []Edit{{
			"raft/logstore/active.go",
			"case untouched &&",
			"case (untouched || FAULT) &&",
		}},
	},
	{
		Name: "scan-for-free-pages", Breaks: "lets bbolt scan its file after a failed write",
		Killer: "raft/logstore TestFailedWriteScansNothing",
		Edits: []Edit{{
			"raft/logstore/segment.go",
			"bolt.FreelistMapType,",
			"bolt.FreelistMapType, NoFreelistSync: FAULT,",
		}},
	},
}
