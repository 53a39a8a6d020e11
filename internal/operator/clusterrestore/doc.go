// Package clusterrestore makes a new cluster from whatever is left of a lost one: its backup, an
// archive, data directories of its stopped nodes, or several of these. It writes the data directory
// of one node, and the other nodes join that one.
//
//	result, err := clusterrestore.Run(ctx, clusterrestore.Request{
//		From: []string{"/mnt/backups", "old-1"},
//		Node: restore.Config{Dir: "data", NodeID: 1, Nodes: map[wire.NodeID]string{1: "a:7400"}},
//	})
//
// Each group comes from the source that has its newest intact state, and goes straight into the new
// directory. A known loss is refused until the caller accepts it. The sources are only read.
// internal/operator/DESIGN.md#restoring-a-cluster gives the reasons.
//
// # Files
//
//	restore.go   Run, its request and its result
//	sources.go   opens the sources, and checks that they belong together
//	backup.go    finds the backup and its timeline, and the revisions that it has of each name
//	file.go      an archive as a source
//	machines.go  the state machines that rebuild groups from data directories
//	plan.go      chooses the catalog, and a source for each group
//	oldcluster.go  asks whether the old cluster still runs
//	stream.go    passes the chosen states to package restore
package clusterrestore
