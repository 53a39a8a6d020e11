// Package kept lists, copies and discards the files that a node keeps for its operator: the folders
// that package aside makes, the states of diverged replicas, foreign files of keyspaces, and the
// copies of what an embedder's machine began with.
//
// A save sends those files as they are, and whoever receives them rebuilds the groups (package
// asidesave). So it needs no disk space at the node, whose disk may be full, and no state machine.
//
// # Files
//
//	keeper.go    Keeper: the list of one data directory, and the discard
//	scan.go      finding the kept files
//	inspect.go   which groups have data in a folder
//	status.go  what has become of those groups in the cluster, as a pure function
//	filter.go    selecting the data of some keyspaces
//	wording.go   the sentences about standings
//	send.go      the sending end of a save
//	receive.go   its receiving end
//	nodes.go     reaching the Keeper of another node, from a node or from a client
//	survey.go    asking all members
package kept
