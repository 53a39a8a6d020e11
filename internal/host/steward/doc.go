// Package steward reconciles a node with the catalog (DESIGN.md#automatic-membership). On every
// node it creates and destroys replicas and takes the next membership step of each group that the
// node leads. On the leader of group 0 it also plans placements.
//
// The steward stores nothing. It finds unfinished work again in the catalog and in the groups'
// memberships, so a crash at any step only costs time. Its decisions are plain functions, which the
// host simulator calls too.
//
// Host.newSteward in package host shows how a node creates its steward. Restores, deletions and
// other operations that involve a keyspace's own log are directed by keyspaces.Lifecycle, which
// calls down to single steps here.
//
// # Files
//
// The control loop:
//
//	steward.go, task.go  the loop, and the tasks that it runs
//	ports.go             what the steward needs of a node
//	limits.go            limits and intervals
//	decide.go            Decide lists all that a node has to do now, by the rules of package
//	                     placement
//	agenda.go            the work queue of Decide: the groups that changed or are unfinished
//	bulk.go              proposing the plans of a large cluster
//	absences.go          which nodes are down, and for how long
//	successors.go        which nodes have joined in the place of one that is down
//	deadmembers.go       removing the dead members that hold nothing
//	fragile.go           ending a new disk's wait for groups with fewer than three replicas
//	witnesses.go         asking the peers whether they reach a node that is down
//	zone.go              registering this node's zone
//	probation.go         which nodes keep failing, and get no leaderships until they stay up
//	loadpoll.go          asking the nodes for their load, and answering that
//
// Administrative commands:
//
//	admin.go               Admin; nodes, placement and join tokens
//	create.go, delete.go   groups; import.go, found.go: groups from an existing state
//	named.go               creating, listing and deleting named groups
//	missing.go             what a restore has not brought back
//	followers.go           recording the clusters that copy keyspaces of this one
//	standby.go             the declaration of a standby, and the access that it copies
//	keyspace.go            creating and finding keyspaces
//	quota.go               setting their quotas
//	swap.go                importing a successor, and giving it a keyspace's name
//	names.go               taking the name from a keyspace, and discarding it
//	policy.go              checking the policy with which a keyspace is restored
//	clock.go               the time by which replaced keyspaces expire
//	reservation.go         who may have a name that is free
//	byname.go              changing a keyspace while a restore may move its name
//	access.go, revoke.go   trust and revocations
//	correction.go          correcting a revocation that lies in the future
//	binding.go             keeping clients with their keyspace when trust changes
//	settings.go            reading and changing settings; dryrun.go: the checks of a change alone
//	upgrade.go             raising the upgrade level
//	minlevel.go               raising it without the operator, to the lowest at which a node serves
//	machineversion.go      raising the version of the program's own machines
//	levelcheck.go          refusing what needs a higher level
//
// Joining:
//
//	joiner.go, enter.go  the joiner's side; replace.go: replacing a disk
//	admit.go             the member's side; request.go: the messages
//	waiting.go           when a node with a new directory has to wait, and which nodes do
package steward
