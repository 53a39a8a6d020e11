package mutant

// Lies returns the faults that make a proof say yes on which flotilla gives up data. Unlike those
// of All, they have no Killer, and no check must find them: a second defence must keep every
// acknowledged key. TestAccidents of integration/crossings judges that.
//
// Where it can, an edit evaluates FAULT only if the proof would have said no. The test can then
// tell that the lie was told.
func Lies() []Mutant { return lies }

var lies = []Mutant{
	{
		Name: "replacement-consented", Breaks: "a node may give up its directory although a group needs it",
		Edits: []Edit{{
			"internal/host/steward/replace.go",
			"if err == nil {\n\t\terr = s.confirmQuorum(ctx)",
			"if err == nil || FAULT {\n\t\terr = s.confirmQuorum(ctx)",
		}, {
			"catalog/corrupt.go",
			"if !slices.Contains(g.Lost, c.ID) && !s.DecidesWithout(",
			"if !slices.Contains(g.Lost, c.ID) && !FAULT && !s.DecidesWithout(",
		}},
	},
	{
		Name: "admission-consented", Breaks: "an empty directory is admitted although a group needs the old one",
		Edits: []Edit{{
			"internal/host/steward/admit.go",
			"if !isReturning(s.cfg.Meta.View(), c) {",
			"if !isReturning(s.cfg.Meta.View(), c) || FAULT {",
		}},
	},
	{
		Name: "refusals-imagined", Breaks: "a node that has restarted takes its directory for a replaced one",
		Edits: []Edit{{
			"internal/host/replica/repair/directory.go",
			"\t\trefused++\n",
			"\t\trefused++\n\t\tif d.View().Incarnation > 1 && FAULT {\n" +
				"\t\t\td.Starts.Revert(\"most peers know this node by another directory\")\n\t\t}\n",
		}},
	},
	{
		Name: "founding-mark-matches", Breaks: "a cluster that was founded again takes the real disks for replaced ones",
		Edits: []Edit{{
			"quictransport/generation.go",
			"case theirs.Before(req.founded):",
			"case (theirs.Before(req.founded) || req.founded.Before(theirs)) && FAULT:\n\tcase theirs.Before(req.founded):",
		}},
	},
	{
		Name: "directory-counts-as-empty", Breaks: "a node that starts over finds no data in its directory",
		Edits: []Edit{{
			"internal/host/datadir/aside.go",
			"if hasData {\n\t\treturn d.setAside(why",
			"if hasData && !FAULT {\n\t\treturn d.setAside(why",
		}},
	},
	{
		Name: "restore-guard-passes", Breaks: "a recovery replaces a keyspace that has a quorum, or has changed",
		Edits: []Edit{{
			"internal/host/recovery/restoreguard.go",
			"return RestoreGuard{check}, err",
			"return RestoreGuard{check}, mutant.If(err != nil && FAULT, nil, err)",
		}},
	},
	{
		Name: "replica-counts-as-replaced", Breaks: "the damaged files of a keyspace count as no longer needed",
		Edits: []Edit{{
			"server/keyspaces/leftovers.go",
			"if !obsolete {",
			"if !obsolete && FAULT {\n\t\t\treplacement, obsolete = n.store.Lookup(id), true\n\t\t}\n\t\tif !obsolete {",
		}},
	},
	{
		Name: "backup-counts-as-complete", Breaks: "a recovery takes the backup although the survivors have more",
		Edits: []Edit{{
			"server/backup/internal/timeline/comparison.go",
			`found.Ahead = found.Doubt != "" || isSuccessor`,
			`found.Ahead = found.Doubt != "" || isSuccessor || FAULT`,
		}},
	},
	{
		Name: "copy-has-nothing-new", Breaks: "a replaced copy counts as having no write that its successor lacks",
		Edits: []Edit{{
			"server/link/replaced.go",
			"if old.link.State == linkwire.Diverged {",
			"if FAULT {\n\t\treturn false, nil\n\t}\n\tif old.link.State == linkwire.Diverged {",
		}},
	},
	{
		Name: "clocks-run-away", Breaks: "each node's wall clock gains a day in a second, and all count as retired",
		Edits: []Edit{{
			"internal/host/cluster/clocks/clocks.go",
			"now, uptime := m.cfg.Wall(), m.uptime()",
			`now, uptime := m.cfg.Wall(), m.uptime()
	if uptime >= 1000 && FAULT {
		now = now.AddDate(0, 0, int(uptime/1000))
	}`,
		}, {
			"server/keyspaces/expiry.go",
			"return lc.admin.View().StageOf(c.ID) != stage.Building && !lc.Retired(ctx, c.ID)",
			"return lc.admin.View().StageOf(c.ID) != stage.Building && !lc.Retired(ctx, c.ID) && !FAULT",
		}},
	},
}
