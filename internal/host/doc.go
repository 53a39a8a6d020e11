// Package host is one node that runs Raft groups. Package flotilla is its API, and states the
// contract of each exported method.
//
// A [Host] assembles these parts:
//   - The data directory (package datadir) holds the node's identity, its catalog, its log and its
//     snapshots.
//   - The engine runs the Raft replicas of all groups, with the state machines from package
//     machines. It talks to the peers through the transport. The courier transfers snapshots.
//   - The catalog lists the cluster's nodes and groups. It is the state of group 0. The steward
//     creates and removes replicas to match it.
//   - The epoch fence rejects messages from a node with an outdated epoch.
//   - The scrub looks for damage on the disk, the checker compares the replicas' hashes, and the
//     repairer rebuilds damaged replicas.
//
// The host knows nothing of what a keyspace is. It calls up only through [hooks.Keyspaces].
//
// # A start
//
//  1. [Open] calls [datadir.Prepare], which founds or joins a cluster at a first start.
//  2. It opens the other parts in the order of Host.steps. Close undoes both in reverse.
//  3. At a restart, the node asks its peers whether it is still a member.
//  4. It starts its replicas and its background work (Host.startWork).
//  5. It registers its data directory with group 0, and catches up. If the cluster is at too low an
//     upgrade level, it raises that. It is then Serving (Host.registerAndServe).
//  6. If it has lost replicas, they are rebuilt. Once they vote again, the node is Ready.
//
// # Files
//
// The host, from its start to its end:
//
//	host.go         Host, and when it begins to serve
//	types.go        aliases
//	open.go         the steps of Open and Close
//	firststart.go   waiting for the other founders of a new cluster
//	undecided.go    serving nothing until it is known that the cluster is a new one
//	wiped.go        joining again, while it runs, after a lost disk
//	refounded.go    stopping a cluster that was founded over an earlier one
//	splitbrain.go   staying out of a cluster that has continued without the node
//	solevoter.go    holding a group's only voter until group 0 accepts its directory
//	rejoin.go       replacing a data directory that is an older copy or is refused; recoveries
//	recover.go      going on from the survivors after a lost quorum
//	lostdisk.go     nodes that wait on an empty directory, and giving the old one up
//	address.go      registering the node's address and zone
//	certificate.go  renewing the node's certificate; revoked certificates of peers
//	upgrade.go      the upgrade level and the machine version
//	readiness.go    when the node is ready
//
// The host and its peers:
//
//	admit.go     which peers and joiners are admitted
//	forward.go   forwarded requests, between the engine and the transport
//	call.go      requests to a service of another node
//	etcdaddr.go  where other nodes serve etcd's API
//
// The host's parts and reports:
//
//	metadata.go   the machine of group 0
//	steward.go    what the steward may do to this node, and the load that it measures
//	repair.go     reporting damage; what the scrub and the repairer may do to this node
//	hashcheck.go  what the comparison of replicas may do to this node
//	kept.go       listing, saving and discarding what the node has set aside
//	status.go     Status and Stats
//	health.go     what is wrong with the node
//	events.go     events, and the log lines made of them
//	diskusage.go  the size of the data directory
//
// A group:
//
//	group.go            Group, and its queries
//	group_propose.go    proposals
//	group_elsewhere.go  asking the other members, without a replica in service here
//	group_leader.go     waiting for a leader, and handing the leadership over
//	leading.go          a program's jobs at the leader, for one group or for all of a kind
//	group_condition.go  reads that avoid an unhealthy replica
//	group_monotonic.go  handles that read their own writes
//	group_commands.go   reading committed commands from the log
//	group_queryat.go    a query with the cursor of its answer
//	group_changes.go    the change feed: following a log, at whichever replica has it
//	changes_replica.go  what one replica says about a cursor
//	changes_remote.go   reading the feed at another node
//	group_position.go   how far a replica has come, here or at another member
//	group_snapshots.go  the courier; Export
//	group_named.go      finding a group by its name, and making sure that it is not closed
//	group_keyspace.go   what is special about groups that are keyspaces
package host
