package mutant

const (
	disasterTests  = "internal/operator/disaster "
	preflightRules = "internal/admin/preflight/rules.go"
)

// guardFaults are the faults of the commands that give up a node, a quorum or a cluster.
var guardFaults = []Mutant{
	{
		Name: "recovery-trusts-survivors", Breaks: "plans to give up nodes that the command reaches",
		Killer: disasterTests + "TestARecoveryRefusesToGiveUpNodesThatAnswer",
		Edits: []Edit{{
			"internal/operator/disaster/guard.go",
			"refusal != nil {",
			"refusal != nil && !FAULT {",
		}},
	},
	{
		Name: "recovery-asks-once", Breaks: "gives up a node that has come back during the confirmation",
		Killer: disasterTests + "TestARecoveryAsksAgainAfterTheConfirmation",
		Edits: []Edit{{
			"internal/operator/disaster/recover.go",
			"return r.checkStillGone(ctx)",
			"if FAULT { return nil }; return r.checkStillGone(ctx)",
		}},
	},
	{
		Name: "recovery-wanders", Breaks: "sends a recovery's requests to the nodes that it gives up",
		Killer: disasterTests + "TestARecoveryKeepsAwayFromTheNodesThatItGivesUp",
		Edits: []Edit{{
			"client/preflight.go",
			"if !slices.Contains(c.conditions.shunned, bc.node) {",
			"if !slices.Contains(c.conditions.shunned, bc.node) || FAULT {",
		}},
	},
	{
		Name: "recovery-ignores-removed", Breaks: "recovers a group whose removed voters still run",
		Killer: disasterTests + "TestRecoveryRefusesWhileRemovedVotersAnswer",
		Edits: []Edit{{
			preflightRules,
			"return all.IsRemoved(a.Node) && slices.ContainsFunc(r.Groups,",
			"return !FAULT && all.IsRemoved(a.Node) && slices.ContainsFunc(r.Groups,",
		}},
	},
	{
		Name: "force-removes-cut-off", Breaks: "removes a node by force that is only cut off",
		Killer: disasterTests + "TestForceGivesUpNothingThatANodeOnlyTakesForDead",
		Edits: []Edit{{
			"client/admin.go",
			"preflight.Removal(id)); err != nil {",
			"preflight.Removal(id)); err != nil && !FAULT {",
		}},
	},
	{
		Name: "force-deletes-cut-off", Breaks: "deletes a keyspace by force whose quorum is only cut off",
		Killer: disasterTests + "TestForceGivesUpNoQuorumThatIsOnlyCutOff",
		Edits: []Edit{{
			"client/keyspace.go",
			"preflight.KeyspaceDeletion(name)); err != nil {",
			"preflight.KeyspaceDeletion(name)); err != nil && !FAULT {",
		}},
	},
	{
		Name: "restore-replaces-cut-off", Breaks: "replaces a keyspace whose quorum is only cut off",
		Killer: disasterTests + "TestForceGivesUpNoQuorumThatIsOnlyCutOff",
		Edits: []Edit{{
			"client/restore.go",
			"if o.Replace && !o.Recover {",
			"if o.Replace && !o.Recover && !FAULT {",
		}},
	},
	{
		Name: "restore-beside-old-cluster", Breaks: "restores a cluster in the place of one that answers",
		Killer: "internal/operator/clusterrestore TestARestoreDoesNotTakeThePlaceOfAClusterThatAnswers",
		Edits: []Edit{{
			"internal/operator/clusterrestore/oldcluster.go",
			"takesAddress && !q.AcceptLoss",
			"takesAddress && !FAULT && !q.AcceptLoss",
		}},
	},
	{
		Name: "purge-of-live-keyspace", Breaks: "purges by force the backup of a keyspace that a cluster still has",
		Killer: "internal/admin/preflight TestRules",
		Edits: []Edit{{
			preflightRules,
			"return a.group(id) != nil })",
			"return a.group(id) != nil && !FAULT })",
		}},
	},
	{
		Name: "promotion-trusts-voters", Breaks: "promotes a keyspace beside a source that the command reaches",
		Killer: "server/link/standby TestAPromotionRefusesASourceThatAnswersTheCommand",
		Edits: []Edit{{
			"internal/operator/failover/preflight.go",
			"if len(ports) == 0 ||",
			"if FAULT || len(ports) == 0 ||",
		}},
	},
	{
		Name: "change-not-noted", Breaks: "lets a command end as refused after it has made a change",
		Killer: "client TestAChangeIsNotedUnlessItIsRefused",
		Edits: []Edit{{
			"internal/admin/ops/changes.go",
			"if o.Retry == Read ||",
			"if FAULT || o.Retry == Read ||",
		}},
	},
}
