package mutant

// bucketFaults are the faults in how the backup deals with other writers, and with deleted packs.
var bucketFaults = []Mutant{
	{
		Name: "gone-node-ships", Breaks: "a node that was given up goes on changing the backup",
		Killer: "server/backup TestGoneNodesChangeNothing",
		Edits: []Edit{{
			"server/backup/fence.go",
			`if !wasListed || !s.allAnswer(ctx, members) {`,
			`if !FAULT && (!wasListed || !s.allAnswer(ctx, members)) {`,
		}},
	},
	{
		Name: "gone-pack-unnoticed", Breaks: "the cluster stays in a folder to which a lost node has shipped",
		Killer: "server/backup TestClusterLeavesAFolderThatGoneNodesWriteTo",
		Edits: []Edit{{
			"server/backup/gonenodes.go",
			`gone && createdAt > last {`,
			`gone && createdAt > last && !FAULT {`,
		}},
	},
	{
		Name: "gone-catalog-unnoticed", Breaks: "the catalog of the lost nodes passes for the newest",
		Killer: "server/backup TestClusterLeavesAFolderThatGoneNodesWriteTo",
		Edits: []Edit{{
			"server/backup/gonenodes.go",
			`e.To > meta.Applied`,
			`e.To > meta.Applied && !FAULT`,
		}},
	},
	{
		Name: "clone-is-latest", Breaks: "--life latest chooses a clone that ran beside its original",
		Killer: "server/backup TestCloneThatRunsBesideItsOriginalIsNotTheLatest",
		Edits: []Edit{{
			"server/backup/lives.go",
			`return l.Last.After(last.Began.Add(handOverTime))`,
			`return l.Last.After(last.Began.Add(handOverTime)) && !FAULT`,
		}},
	},
}
