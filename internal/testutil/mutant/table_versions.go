package mutant

const (
	machineVersionFile = "internal/host/machines/version.go"
	versionTests       = "integration/library "
	newCommandTest     = versionTests + "TestNewCommandStaysOutOfTheLogUntilTheUpgradeIsFinalized"
	missedRiseTest     = versionTests + "TestNoNewCommandIsAcceptedWhileANodeHasMissedTheRise"
)

// versionFaults are the faults of the guards that keep an old program from new commands and states.
var versionFaults = []Mutant{
	{
		Name: "version-proposer-trusts-leader", Breaks: "sends a new command to a leader of the old program",
		Killer: newCommandTest,
		Edits: []Edit{{
			machineVersionFile,
			"case uint32(needed) <= required:",
			"case uint32(needed) <= required || FAULT:",
		}},
	},
	{
		Name: "version-leader-trusts-proposer", Breaks: "takes a new command from a node of the old program",
		Killer: newCommandTest,
		Edits: []Edit{{
			machineVersionFile,
			"if uint32(needed) > r.usableVersion() {",
			"if uint32(needed) > r.usableVersion() && !FAULT {",
		}},
	},
	{
		Name: "version-old-program-opens", Breaks: "lets an old program open an upgraded directory",
		Killer: versionTests + "TestOldProgramIsRefused",
		Edits: []Edit{{
			"internal/host/datadir/versions.go",
			"required > d.Config.MachineVersion {",
			"required > d.Config.MachineVersion && !FAULT {",
		}},
	},
	{
		Name: "version-old-peer-connects", Breaks: "accepts a peer that has missed the rise and gone back",
		Killer: "quictransport TestPeerBelowTheClustersMachineVersionIsRefused",
		Edits: []Edit{{
			"quictransport/generation.go",
			"if p.Profile.Machine < req.machine {",
			"if p.Profile.Machine < req.machine && !FAULT {",
		}},
	},
	{
		Name: "version-usable-unconfirmed", Breaks: "allows new commands before every node has stored the rise",
		Killer: missedRiseTest,
		Edits: []Edit{{
			"internal/host/steward/machineversion.go",
			"len(silent) > 0 {",
			"len(silent) > 0 && !FAULT {",
		}},
	},
	{
		Name: "version-rises-beside-old-node", Breaks: "requires a version that a registered node does not know",
		Killer: "catalog TestMachineVersionIsRequiredBeforeItIsUsable",
		Edits: []Edit{{
			"catalog/upgrade.go",
			"level.MachineOf(n.Version) >= c.Machine.Required",
			"(FAULT || level.MachineOf(n.Version) >= c.Machine.Required)",
		}},
	},
	{
		Name: "version-import-unchecked", Breaks: "imports a state that an old program cannot read",
		Killer: versionTests + "TestImportWaitsForTheMachineVersionOfTheExport",
		Edits: []Edit{{
			machineVersionFile,
			"MachineVersion; needed > r.usableVersion() {",
			"MachineVersion; needed > r.usableVersion() && !FAULT {",
		}},
	},
	{
		Name: "version-export-unmarked", Breaks: "saves new states under the catalog from before the upgrade",
		Killer: "integration/versions TestSaveThatSpansTheFinalizationHasTheNewVersion",
		Edits: []Edit{{
			"snapshotstream/shelf.go",
			"if s.cfg.MachineVersion != nil {",
			"if s.cfg.MachineVersion != nil && !FAULT {",
		}},
	},
	{
		Name: "version-restore-keeps-old", Breaks: "restores new states under an older catalog",
		Killer: "internal/operator/clusterrestore TestRestoreRequiresTheMachineVersionOfEverySource",
		Edits: []Edit{{
			"internal/operator/clusterrestore/plan.go",
			"p.requireNewestMachine()",
			"if !FAULT { p.requireNewestMachine() }",
		}},
	},
}
