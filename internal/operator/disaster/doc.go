// Package disaster carries out `flotilla cluster recover`. After some nodes are permanently lost,
// it brings back every group that has lost its quorum as a result
// (internal/host/recovery/DESIGN.md#recovery-in-place). The remaining nodes are called the
// survivors.
//
// The package runs in the client, because only the client has the private key of the backup. It
// keeps no state, so an interrupted recovery is continued by repeating the same call. The nodes
// check each step themselves (package recovery). The steps are:
//
//  1. The whole recovery is planned. If it has to be refused, nothing has been changed yet.
//  2. The survivors shut the lost nodes out, and group 0 removes them.
//  3. A cluster below level.MinServing rises to that level.
//  4. Revocations and other limits on access are repeated, if only the backup still has them. A
//     group that may lack one of them takes no part in step 6.
//  5. A keyspace that has kept its quorum gets a higher revision, if lost nodes had replaced it.
//  6. The other groups are recovered concurrently: each from a surviving replica ("in place"), or
//     from the backup if that has a later state.
//
// The files:
//
//	request.go  the request, the result and the errors
//	plan.go     the plan
//	guard.go    refusing to give up a node that answers the command (internal/operator/DESIGN.md#preflight-checks)
//	oldmachines.go  refusing to recover a group whose replaced voter may still run (internal/host/DESIGN.md#empty-directories)
//	heartbeat.go  refusing to give up nodes whose heartbeat in the backup goes on (server/backup/DESIGN.md#the-heartbeat)
//	unreadable.go  refusing to go on without a backup that cannot be read
//	stalled.go  refusing to give up a node for nothing while a group needs its replica
//	ownmachines.go  refusing the plan of a node that is too old for a program's own state machines
//	cautions.go  notes on what the plan cannot show
//	recover.go  the steps
//	minlevel.go    step 3
//	passover.go  setting aside the replicas that are passed over, before step 6 (internal/host/recovery/DESIGN.md#passed-over-replicas)
//	backup.go   restoring the groups whose backup is newer than their survivors
//	namedlocation.go  having the nodes compare the location that --from names
//	repeat.go   repeating those restores if they lose their connection
//	backupcatalog.go  step 4: comparing the recovered catalog with a later one in the backup
//	reservations.go   step 4: revoking the names whose reservations that catalog alone has
//	replaced.go  step 5
package disaster
