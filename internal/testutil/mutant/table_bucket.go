package mutant

// bucketFaults are the faults in how the backup deals with other writers, and with deleted packs.
var bucketFaults = []Mutant{
	{
		Name: "gone-node-ships", Breaks: "a node that was given up goes on changing the backup",
		Killer: "server/backup TestGoneNodesChangeNothing",
		Edits: []Edit{{
			"server/backup/internal/timeline/gate.go",
			`if !wasListed || now.Sub(g.listedAt) >= ShutOutListingLasts || !g.allAnswer(ctx, members) {`,
			`if !FAULT && (!wasListed || now.Sub(g.listedAt) >= ShutOutListingLasts || !g.allAnswer(ctx, members)) {`,
		}},
	},
	{
		Name: "gone-pack-unnoticed", Breaks: "the cluster stays in a folder to which a lost node has shipped",
		Killer: "server/backup TestClusterLeavesAFolderThatGoneNodesWriteTo",
		Edits: []Edit{{
			"server/backup/internal/timeline/gonenodes.go",
			`gone && createdAt > last {`,
			`gone && createdAt > last && !FAULT {`,
		}},
	},
	{
		Name: "gone-catalog-unnoticed", Breaks: "the catalog of the lost nodes passes for the newest",
		Killer: "server/backup TestClusterLeavesAFolderThatGoneNodesWriteTo",
		Edits: []Edit{{
			"server/backup/internal/ship/gonecatalogs.go",
			`e.To > meta.Applied`,
			`e.To > meta.Applied && !FAULT`,
		}},
	},
	{
		Name: "clone-is-latest", Breaks: "--life latest chooses a clone that ran beside its original",
		Killer: "server/backup TestCloneThatRunsBesideItsOriginalIsNotTheLatest",
		Edits: []Edit{{
			"server/backup/internal/contents/timelines.go",
			`if !earlier.Last.After(later.sortTime()) {`,
			`if FAULT || !earlier.Last.After(later.sortTime()) {`,
		}},
	},
	{
		Name: "brief-clone-is-latest", Breaks: "--life latest chooses a clone whose original wrote only just after it began",
		Killer: "server/backup TestCloneThatRunsBesideItsOriginalIsNotTheLatest",
		Edits: []Edit{{
			"server/backup/internal/contents/timelines.go",
			`if !isSuccessor || earlier.Last.After(later.sortTime().Add(handOverTime)) {`,
			`if FAULT && !earlier.Last.After(later.sortTime().Add(handOverTime)) {
		return false, nil
	}
	if !isSuccessor || earlier.Last.After(later.sortTime().Add(handOverTime)) {`,
		}},
	},
	{
		Name: "pack-below-floor", Breaks: "a pack counts as shipped although readers skip it",
		Killer: "server/backup TestLatePackIsNotSkipped",
		Edits: []Edit{{
			"server/backup/internal/local/targetwrites.go",
			`createdAt >= t.announced {`,
			`createdAt >= t.announced || FAULT {`,
		}},
	},
	{
		Name: "floor-above-pack", Breaks: "the sorted-up-to mark passes a pack that is not sorted",
		Killer: "server/backup TestSortedUpToStaysBelowAPackThatIsNotSorted",
		Edits: []Edit{{
			"server/backup/internal/local/targetwrites.go",
			`f.Sorted = min(f.Sorted, createdAt)`,
			`if !FAULT {
			f.Sorted = min(f.Sorted, createdAt)
		}`,
		}},
	},
	{
		Name: "floor-trusted-in-copy", Breaks: "a reader skips the packs that a copy's folders lack",
		Killer: "server/backup TestReplicaThatKeepsDeletedObjects",
		Edits: []Edit{{
			"server/backup/internal/contents/sortedupto.go",
			`if !expected {`,
			`if !expected || FAULT {`,
		}},
	},
}
