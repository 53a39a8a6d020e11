package mutant

// snapshotsFaults are the faults of the storage and transfer of snapshots.
var snapshotsFaults = []Mutant{
	{
		Name: "forget-chunk-crc", Breaks: "takes a snapshot's chunk without comparing its CRC",
		Killer: "snapshotstream TestChunksAreCheckedOneByOne",
		Edits: []Edit{{
			"snapshotstream/chunk.go",
			"if binary.BigEndian.Uint32(record[chunkCovered:]) != chunkSum(record) {",
			"if binary.BigEndian.Uint32(record[chunkCovered:]) != chunkSum(record) && !FAULT {",
		}},
	},
	{
		Name:   "publish-unsynced",
		Breaks: "installs a snapshot in pieces: its name is durable before its bytes are",
		Killer: "snapshotstream TestPowerCutWhileMaking",
		Edits: []Edit{{
			"snapshotstream/draft.go",
			"d.file.Sync(); err != nil {",
			"mutant.If(FAULT, mutant.Fixed[error](nil), d.file.Sync)(); err != nil {",
		}},
	},
	{
		Name: "skip-snap-dir-fsync", Breaks: "skips fsync of the directory a snapshot comes to",
		Killer: "snapshotstream TestPowerCutWhileReceiving",
		Edits: []Edit{{
			"snapshotstream/store.go",
			"if err := files.SyncDir(filepath.Dir(to)); err != nil {",
			"if FAULT { return nil }; if err := files.SyncDir(filepath.Dir(to)); err != nil {",
		}},
	},
	{
		Name:   "mark-unsynced",
		Breaks: "notes bytes of a snapshot as received before they are durable",
		Killer: "snapshotstream TestPowerCutWhileReceiving",
		Edits: []Edit{{
			"snapshotstream/staging.go",
			"if err := r.part.Sync(); err != nil {\n\t\treturn err\n\t}\n\tm := checkpoint{id: r.header.ID, seq: st.checkpoint.seq + 1, offset: r.written, state: state}",
			"if !FAULT { if err := r.part.Sync(); err != nil { return err } }\nm := checkpoint{id: r.header.ID, seq: st.checkpoint.seq + 1, offset: r.written, state: state}",
		}},
	},
	{
		Name: "adopt-unverified", Breaks: "installs a received snapshot without verifying it whole",
		Killer: "snapshotstream TestWholeIsVerified",
		Edits: []Edit{{
			"snapshotstream/staging.go",
			"func verify(part io.Reader, h *Header) error {",
			"func verify(part io.Reader, h *Header) error { if FAULT { return nil }",
		}},
	},
	{
		Name: "import-members", Breaks: "imports a state with the members that it had elsewhere",
		Killer: "integration/hostsim TestImportsAreAtomic",
		Edits: []Edit{{
			"snapshotstream/shelf.go",
			"state := State{Index: h.Index, Term: h.Term, Membership: members,",
			"if FAULT { members = h.Membership }; state := State{Index: h.Index, Term: h.Term, Membership: members,",
		}},
	},
	{
		Name:   "last-voter-without-copy",
		Breaks: "removes a keyspace's other voters before the last one has a copy",
		Killer: "integration/library TestLastVoterReadsTheCopyThatItHas",
		Edits: []Edit{{
			"internal/host/replica/repair/lastvoter.go",
			"if len(voters) != 1 ||",
			"if FAULT || len(voters) != 1 ||",
		}},
	},
	{
		Name:   "repair-needs-majority",
		Breaks: "repairs a keyspace's file only if the other replicas are a majority",
		Killer: "integration/library TestOneIntactReplicaRepairsTheOthers",
		Edits: []Edit{{
			"raft/multiraft/startup.go",
			"if cfg.Referable &&",
			"if !FAULT && cfg.Referable &&",
		}},
	},
	{
		Name:   "lapsed-reference-prunes",
		Breaks: "removes a fetched snapshot for the sake of a state that is lost",
		Killer: "snapshotstream TestReferenceReplacesOlderFiles",
		Edits: []Edit{{
			"snapshotstream/store.go",
			"r != nil && !r.source.Lapsed() {",
			"r != nil && (FAULT || !r.source.Lapsed()) {",
		}},
	},
	{
		Name:   "restore-without-copy",
		Breaks: "replaces a machine's newer state by the backup's without a copy",
		Killer: "integration/library TestRestoreBesideTheFilesOfALaterRestore",
		Edits: []Edit{{
			"internal/host/machines/foreignstate.go",
			"err != nil && need != copyOptional",
			"err != nil && need != copyOptional && !(FAULT && need == copyAndReplace)",
		}},
	},
	{
		Name:   "restore-keeps-newer-state",
		Breaks: "leaves a machine's newer state in place after a restore",
		Killer: "integration/library TestRestoreBesideTheFilesOfALaterRestore",
		Edits: []Edit{{
			"internal/host/machines/foreignstate.go",
			"if need == copyAndReplace {",
			"if need == copyAndReplace && !FAULT {",
		}},
	},
	{
		Name:   "lost-log-taken-for-restored",
		Breaks: "takes a state back to the snapshot although the log has lost entries",
		Killer: "integration/library TestStateAheadOfAUsedLogIsNotTakenBack",
		Edits: []Edit{{
			"internal/host/machines/foreignstate.go",
			"o.maybeRestored && canStartOver",
			"(o.maybeRestored || FAULT && o.ahead) && canStartOver",
		}},
	},
	{
		Name:   "wiped-keeps-replicas",
		Breaks: "lets a wiped node join with the replicas that it has bootstrapped",
		Killer: "integration/library TestWipedNodeJoinsWhileItRuns",
		Edits: []Edit{{
			"internal/host/wiped.go",
			"if g.Group == wire.MetadataGroup {",
			"if FAULT || g.Group == wire.MetadataGroup {",
		}},
	},
	{
		Name:   "wiped-stays-marked",
		Breaks: "empties the directory of a node that has joined again at its next start",
		Killer: "integration/library TestWipedNodeJoinsWhileItRuns",
		Edits: []Edit{{
			"internal/host/wiped.go",
			"return bootstrap.Unmark(h.cfg.Dir)",
			"if FAULT { return nil }; return bootstrap.Unmark(h.cfg.Dir)",
		}},
	},
	{
		Name:   "slow-copy-given-up",
		Breaks: "gives up a copy for a peer although it makes progress",
		Killer: "integration/library TestSlowCopyReachesAReplica",
		Edits: []Edit{{
			"raft/multiraft/snapshotprogress.go",
			"w.copy.written.Add(uint64(n))",
			"if !FAULT { w.copy.written.Add(uint64(n)) }",
		}},
	},
}
