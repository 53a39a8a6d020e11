package mutant

const lastCopyTest = "integration/crossings TestLastCopies/"

// erasingFaults take away a second defence each, so that flotilla destroys on a proof as version
// 0.7 did. The last ones are proofs that have no second defence, which is why they are not in
// table_lies.go.
var erasingFaults = []Mutant{
	{
		Name: "rejoin-erases", Breaks: "a node that rejoins removes its files, and does not rename them",
		Killer: lastCopyTest + "volume_returns_after_a_recovery",
		Edits: []Edit{{
			"internal/host/datadir/aside.go",
			"folder, err := aside.Move(d.Config.Dir, why, parts...)",
			`folder, err := aside.Move(d.Config.Dir, why, parts...)
	if err == nil && why == aside.Superseded && FAULT {
		return os.RemoveAll(folder.Path)
	}`,
		}},
	},
	{
		Name: "join-erases", Breaks: "a node without a catalog drops its logs in order to join",
		Killer: lastCopyTest + "lost_catalog_at_the_only_replica",
		Edits: []Edit{{
			"internal/host/datadir/aside.go",
			"d.logSetAside(folder)\n\t}\n\treturn explainNotSetAside(err)\n}\n\nfunc",
			`d.logSetAside(folder)
	}
	if err == nil && why == aside.NoCatalog && FAULT {
		return os.RemoveAll(folder.Path)
	}
	return explainNotSetAside(err)
}

func`,
		}},
	},
	{
		Name: "recovery-keeps-nothing", Breaks: "a recovery sets none of the replicas aside that it passes over",
		Killer: lastCopyTest + "damaged_log_at_the_last_copy",
		Edits: []Edit{{
			"internal/host/recovery/passover.go",
			"s.Keeper.Keep(ctx, o.Replicas)",
			"s.Keeper.Keep(ctx, mutant.If(FAULT, nil, o.Replicas))",
		}},
	},
	{
		Name: "former-replica-erased", Breaks: "a node removes a replica that has left, although its group has no quorum",
		Killer: lastCopyTest + "node_returns_with_the_last_replica",
		Edits: []Edit{{
			"internal/host/steward/decide.go",
			"!found || g.Deleted {\n\t\treturn groupTask(id, what, RemoveReplica{})",
			"!found || g.Deleted || FAULT {\n\t\treturn groupTask(id, what, RemoveReplica{})",
		}},
	},
	{
		Name: "advice-deletes", Breaks: "the status advises deleting a keyspace that is in the way of a copy",
		Killer: lastCopyTest + "source_founded_again",
		Edits: []Edit{{
			"server/link/standby/problems.go",
			`phrase.Next("follows_another", setAsideOrExcept)`,
			`phrase.Next("follows_another", mutant.If(FAULT, "run 'flotilla keyspace delete {keyspace}'", setAsideOrExcept))`,
		}},
	},
	{
		Name: "expiry-by-the-wall-clock", Breaks: "history and replaced keyspaces expire by a clock that has jumped",
		Killer: lastCopyTest + "clocks_step",
		Edits: []Edit{{
			"internal/host/cluster/clocks/clocks.go",
			"return time.UnixMilli(m.seen.slowest(uptime, period.Milliseconds()))",
			"return mutant.If(FAULT, m.cfg.Wall(), time.UnixMilli(m.seen.slowest(uptime, period.Milliseconds())))",
		}},
	},
	{
		Name: "deletion-does-not-wait", Breaks: "a deletion takes the backup for complete",
		Killer: lastCopyTest + "deletion_in_an_outage",
		Edits: []Edit{{
			"server/keyspaces/delete.go",
			`if !lag.Confirmed || lag.Lacks != "" {`,
			`if (!lag.Confirmed || lag.Lacks != "") && !FAULT {`,
		}},
	},
}
