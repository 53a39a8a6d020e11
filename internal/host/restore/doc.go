// Package restore creates data directories of a new cluster from an archive of another one: the
// same contents, settings and groups, on other nodes, under an id and an epoch of its own. It hides
// how a data directory is put together.
//
// A restore is atomic, and publishes nothing before the whole archive was checked. Nodes with the
// same archive, list and certificate authority create the same cluster without talking to each
// other. That cluster refuses the old one's nodes and has a higher epoch.
//
//	nodes := map[wire.NodeID]string{1: "a:7400"}
//	cfg := restore.Config{Archive: "backup", Dir: "data", NodeID: 1, Nodes: nodes}
//	restored, err := restore.Run(ctx, cfg)
package restore
