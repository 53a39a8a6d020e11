// Package judge decides whether what the clients of a cluster saw was right. It talks to no node.
// Every check is called a judge and reports to a Board, which counts, keeps the first violations,
// and writes their evidence to files. A history that cannot be decided is a violation.
//
// # The judges of etcd
//
// A Round is all that happened in one keyspace from its first revision. Board.Round hands it to the
// package validate of etcd's robustness tests (go.etcd.io/etcd/tests/v3), which runs:
//
//   - Porcupine with etcd's model, over ranges, puts, transactions and compactions;
//   - all nine rules for watches: filter, ordered, unique, atomic, bookmarkable, resumable,
//     is-create, reliable and prev-kv;
//   - the check of reads at a past revision.
//
// The last two want the requests that were persisted, which etcd's tests take from its WAL. Here
// they are derived from one watch of all keys, as one transaction for each revision. That watch is
// first checked by itself: no revision is missing, each event follows from the one before, and the
// last one leads to what a final read returns. So a dropped event cannot hide in the reference.
//
// These parts of etcd's checks do not run:
//
//   - Unique is in its weaker form, by revision and key, because transactions write several keys.
//   - The model sees no leases, no defragmentation and no delete without a put beside it. Leases
//     have a judge of their own.
//   - A request that made no revision leaves no trace in the watch. If its outcome is unknown, it
//     is left out of the history.
//   - No watch begins without a start revision, and no read is serializable.
//
// # Our own
//
//	round.go     acknowledged and refused writes of a Round; needless cancels
//	             and falling progress of its watches
//	writes.go    the keys of kv and the long-lived keys, by internal/testutil/history
//	once.go      the versions of keys, which count the applied puts
//	failover.go  writes that must survive a lost node
//	monotonic.go a revision or an epoch that must not fall
//	rules.go     leases, locks, hashes, and whether the load was real
package judge
