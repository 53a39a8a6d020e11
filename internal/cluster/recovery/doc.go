// Package recovery brings group 0 back after it has lost its majority permanently, while the nodes and all other groups go on (ADR 0032).
//
// The node that the operator asks collects a [Report] from every survivor, takes the [Step] that [Next] derives from them, and repeats
// that until none is left. It remembers nothing between steps, so a recovery can be interrupted anywhere and continued by any node.
//
//  1. Every survivor durably shuts out the permanently lost nodes (--gone): it refuses their connections from then on.
//  2. The survivor with the most up-to-date log is elected by all others (raft.Core.Rescue). It commits catalog.Recover, and removes
//     the lost nodes from the voters.
//  3. The reconcilers (package steward) replace the lost replicas, as after any removal of a node.
//
// The files:
//
//	survivor.go   what a node reports and does when it is asked; it has no clock, so the simulator runs it too
//	next.go       the checks and the next step, as a pure function
//	run.go        the calls between nodes, and the loop
//	summary.go    the summary for the operator
//	datagroup.go  the same election for a group of kv whose majority was removed
//	gonefile.go   the stored list of the nodes that are shut out
package recovery
