package mutant

const namedStory = "integration/crossings TestNamedGroupStories/"

// namedFaults are the faults that an embedder's groups meet in a recovery or a restore.
var namedFaults = []Mutant{
	{
		Name:   "cursor-term-ignored",
		Breaks: "the feed goes on from a cursor whose index a recovery has given to another entry",
		Killer: namedStory + "lost_nodes",
		Edits: []Edit{{
			"internal/host/changes_replica.go",
			"case err != nil || term != after.Term:",
			"case err != nil || term != after.Term && !FAULT:",
		}},
	},
	{
		Name:   "restored-index-kept",
		Breaks: "a restored log uses the indexes of the lost cluster again",
		Killer: namedStory + "restore",
		Edits: []Edit{{
			"internal/host/restore/unpack.go",
			"return b.leap().Index(saved)",
			"return mutant.If(FAULT, saved, b.leap().Index(saved))",
		}},
	},
	{
		Name:   "restored-ids-kept",
		Breaks: "a restored cluster picks group ids that the lost cluster has given out",
		Killer: namedStory + "restore",
		Edits: []Edit{{
			"internal/host/restore/unpack.go",
			"b.leap().GroupID(next)",
			"mutant.If(FAULT, next+1, b.leap().GroupID(next))",
		}},
	},
	{
		Name:   "shortest-log-chosen",
		Breaks: "a recovery tries to elect the survivor with the shortest log",
		Killer: namedStory + "lost_nodes",
		Edits: []Edit{{
			"internal/host/recovery/bestlog.go",
			"kept := mostUpToDate(reports)",
			`kept := mostUpToDate(reports)
	if !kept.Leads && FAULT {
		return slices.MinFunc(reports, compareLogs)
	}`,
		}},
	},
	{
		Name:   "directory-outlasts-replica",
		Breaks: "a machine's directory stays when its replica is removed",
		Killer: namedStory + "deletion",
		Edits: []Edit{{
			"internal/host/machines/disk.go",
			"return r.directories.Erase(id)",
			`if FAULT {
		return nil
	}
	return r.directories.Erase(id)`,
		}},
	},
}
