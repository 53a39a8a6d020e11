// Package recovery brings groups back that have lost their majority permanently, while the nodes
// and all other groups go on (DESIGN.md#recovering-group-0).
//
// This is what the nodes do during `flotilla cluster recover` and Host.Recover. The command's own
// logic is in package flotilla/internal/operator/disaster. Package passedover keeps the replicas
// that a recovery does not choose. Package flotilla/server/backup compares the survivors with the
// backup, and flotilla/mvcc begins a recovered keyspace's new revisions.
//
// # Recovery at the nodes
//
// The node that the operator asks collects a [Report] from every survivor, takes the [Step] that
// [Next] derives from them, and repeats that until none is left. It remembers nothing between
// steps, so a recovery can be interrupted anywhere and continued by any node.
//
//  1. Every survivor durably shuts out the permanently lost nodes (--gone): it refuses their
//     connections from then on.
//  2. The survivor with the most up-to-date log is elected by all others (raft.Core.Rescue). It
//     commits catalog.Recover, and removes the lost nodes from the voters.
//  3. The stewards replace the lost replicas, as after any removal of a node.
//
// If group 0 has its quorum among the survivors, it removes the lost nodes by ordinary commits in
// step 2. Once they are removed, [Groups] brings back the data groups by the same election, side by
// side (DESIGN.md#recovery-in-place).
//
// # Files
//
//	survivor.go     what a node reports and does; it has no clock, so the simulator runs it too
//	next.go         the checks and the next step, as a pure function
//	bestlog.go      which survivor's log is kept, and who campaigns
//	orders.go       the orders, and the state that each is planned for
//	restoreguard.go the same for an order that replaces a group by its backup
//	freename.go     the same for a keyspace that only the backup has
//	run.go          the calls between nodes, and the loop
//	lostdisks.go    the same for the directory of a node that waits on an empty one
//	summary.go      the summary for the operator
//	datagroup.go    the report on a data group, and its next step as a pure function
//	groupcalls.go   the calls between nodes about data groups
//	groupplan.go    what each of them comes back from: a survivor, the backup, or nothing
//	grouprun.go     the loop that recovers them in place
//	ownmachine.go   telling a program's own machine from that of kv, which needs a first command
//	program.go      the whole recovery, as Host.Recover directs it
//	programtext.go  its errors
//	passover.go     which replicas it passes over, and the order to set them aside
//	lostname.go     whether a lost change has given a name to another group
//	raise.go        the higher revision of a keyspace that has outlived its successor
//	gonefile.go     the stored lists of the nodes and directories that are refused
//	oldcatalogs.go  what a recovery does at an old upgrade level
package recovery
