// Package repair brings a node's replicas back into service after they have failed or lost data.
//
// # The problem
//
// The engine only takes a failed replica out of service. The remedy depends on what is left of the
// replica. From the cheapest to the most destructive:
//
//   - Reopen. The cause may be transient, or the snapshot and log here can rebuild the machine. The
//     replica is restarted with a new machine.
//   - Patch. The snapshots of a large keyspace only refer to its file, so a replica whose file is
//     damaged has no snapshot to rebuild it from. Its log and its votes are intact, though. It
//     reads the file again, and repairs the damaged parts of its tree with data from its peers.
//   - Fetch. The replica fetches a snapshot from a healthy peer, and restarts as it would from
//     its own.
//   - Rebuild (the method Stitch). No peer can serve a whole state. The replica builds a new file
//     from the chunks that are intact in any replica's file.
//   - Replace the replica. Its log is lost, or the remedies above keep failing. [Damaged] tells the
//     steward, which removes the replica from its group and adds an empty one. That needs a quorum
//     of the others.
//   - Replace the data directory. It went back in time (is "reverted"), so the node may have
//     forgotten votes. The node joins the cluster again.
//
// [Repairer] does the first four and falls back on the fifth. [Directory] starts the last.
//
// # Invariants
//
//  1. The first four remedies keep the replica's log and vote. A snapshot holds only committed
//     entries, so any replica may serve one, and the group needs neither a leader nor a quorum
//     for that.
//  2. A fetched snapshot comes from the peer that was asked, and the log here can continue from it.
//     For example, if the log begins at index 101, the snapshot reaches at least index 100.
//  3. A replica that was found to differ from another serves no state, because a copy would give
//     its state a second vote when the replicas compare their hashes.
//  4. A Repairer gives up on a replica only if the connected voters are a quorum without it.
//     Another node must also be seen to lead, because connected peers may have the same problem.
//  5. A keyspace's only voter has no peer to fetch a state from. So its snapshots are full copies,
//     and it has written or read one before the other voters are removed.
//  6. A group has one attempt at a time, and a node at most maxReopening. The backoff grows with
//     the cost of the failed attempts.
//  7. No replica stays in service on a reverted directory, and the directory is given up only after
//     the cluster has agreed.
//  8. A Repairer keeps its records in memory only. After a restart the replicas fail again, and
//     that starts their repair again.
//
// The tests that damage whole clusters are in integration/library.
//
// # Files
//
//	repairer.go   Repairer, and the interfaces through which it acts on a node
//	damage.go     which errors mean that a replica must be replaced
//	reopen.go     when a replica is restarted, and when it is given up
//	patch.go      repairing a file with chunks from peers, and giving them chunks
//	fetch.go      fetching a state from a peer
//	serve.go      sending a state to a peer
//	transfers.go  the transfers under way, and whether a state is still expected
//	lastvoter.go  the copy that a keyspace's voter needs before it becomes the only one
//	directory.go  a data directory that went back in time, or was cloned
package repair
