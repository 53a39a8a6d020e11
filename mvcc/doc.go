// Package mvcc is the state machine of a keyspace: etcd's data model of revisions, transactions and
// leases, as a flotilla.Durable.
//
// A node has one Store, and in it a Machine for each replica. Requests and responses are those of
// package mvccwire, snapshots those of package state. Apart from Machine.Pace, the package keeps no
// goroutine and reads no clock: its owner calls Store.Tick.
//
// A machine's state is one ordered map (layout.go). Recent changes are in memory and the rest is in
// a file. Each Apply publishes an immutable view of both, so readers and snapshots delay no write.
// DESIGN.md#keyspace-storage gives the reasons.
//
// # Words
//
//   - A view is an immutable state of the keyspace, and a draft is a working copy of one.
//   - A record is one change of one key. Its pair is the key and value, encoded as etcd's KeyValue.
//   - The index is the tables that lead from keys to their records.
//   - A flush writes the changes in memory to the file. A sweep removes compacted history from the
//     file. A rewrite copies the file without its garbage.
//
// # A Put
//
// Machine.Apply (apply.go) copies the current view into a draft, and draft.applyPut (put.go)
// changes that. Machine.applyBatch publishes the draft as the next view and notifies the Observers
// (observer.go), which is how watches learn of it. Nothing has been written to the keyspace's file
// at this point. Store.Tick (tick.go) later has Machine.flush (flush.go) do that. The package
// comment of server/etcd describes the whole path, from the client on.
//
// # What a crash does to a keyspace's file
//
// A crash loses no acknowledged write, because the Raft log makes writes durable, and not this
// file. The file only saves the replica from applying its whole log at each start, and from holding
// its keys in memory.
//
//  1. The file goes back to its last commit. That is the state after some whole batch, stored with
//     that batch's index. A commit appends the tree's new nodes, syncs them, reads them back,
//     overwrites the older of two headers, and syncs again. Opening the file takes the newer header
//     whose checksum is right, so a commit that was cut off counts entirely or not at all
//     (mvcc/internal/tree/file.go).
//  2. The changes that were only in memory are gone. Tick flushes a change after 30 to 90 seconds,
//     or sooner once the keyspace has one to six times Options.FlushBytes of them (flushsize.go).
//     While the disk is full, they stay in memory for longer.
//  3. A first file, a rewrite and a restored snapshot are built as GROUP.tree.new, which is renamed
//     only after its commit. So the old file stays whole until the new one is. Machine.load
//     (load.go) removes a .new file that a crash has left.
//  4. The node applies the log again, from the index that Machine.Applied reports. The log reaches
//     back that far, because it is shortened only after a snapshot, and Machine.Freeze flushes
//     before each snapshot. If the crash came while a snapshot from the leader was being installed,
//     the node restores that snapshot first (useSnapshot in raft/multiraft/startup.go).
//  5. A file without an intact header, or shorter than its header says, is damaged. A crash alone
//     does not cause that. load sets such a file aside as GROUP.tree.damaged, and the machine
//     begins empty, as it does if the file is missing. The node then restores its newest snapshot
//     and applies the log after it. If it has none, as for a large keyspace, its peers help it
//     (repair.go).
//
// Damage elsewhere in the file is found later, by a read or by the scrubber, and leads to the same
// rebuild (damage.go). The comments on Machine and on tree.File state the invariants behind this
// rule. TestPowerLossAndFailedSyncsLeaveAnEarlierState tests it.
//
// # Files
//
// The state and its owners:
//
//	store.go        Store: the machines of a node, their directory and their shared limits
//	machine.go      Machine: its views, its locks and its invariants
//	layout.go       the tables of the ordered map, and how their keys and values are encoded
//	draft.go        a working copy of a view: reading keys, records and leases; storing a change
//	observer.go     notifying others of new revisions, leases and machines
//
// Requests:
//
//	request.go      decoding and checking requests without the state: Check, Vet
//	txnrequest.go   the same for transactions
//	apply.go        Apply: from a batch of commands to the next view
//	query.go        Query: which query goes where
//	put.go          Put
//	deleterange.go  DeleteRange
//	range.go        Range
//	count.go        the count of a range, without passing all its keys
//	sort.go         ranges in another order than that of the keys
//	rangestream.go  RangeStream, as a series of queries
//	pairs.go        all pairs of a range, page by page, for commands that read a saved state
//	written.go      what a range of revisions has written, for an undo that reads a saved state
//	txn.go          Txn, and the bound on its work
//	lease.go        granting, renewing, revoking and listing leases
//	compaction.go   Compact, and the sweep that later removes the history from the file
//	recover.go      after a lost quorum: jumping past the revisions and logins that may be lost
//	hash.go         Hash and HashKV
//	changes.go      reading the history, for watches
//	leap.go         finding the changes of some keys in the index, for watches that are far behind
//	quota.go        the size of a keyspace, its quota and its alarms
//	growth.go       how much a command would add, estimated before it is proposed
//	deletecost.go   how much a delete would write, estimated likewise
//	footprint.go    the space that a keyspace takes on a disk
//	prefixes.go     which prefixes the size comes from, counted or estimated
//
// Users and rights:
//
//	auth.go         the calls of etcd's Auth service
//	authtables.go   how users, roles and permissions are stored
//	rights.go       whether a login still counts, and whether its user may make a request
//
// Following a source:
//
//	seal.go         what a keyspace refuses once its name passes to another
//	link.go         the link's transitions, and what a linked keyspace refuses
//	fence.go        what a keyspace refuses once another has taken over from it
//	replay.go       storing the source's revisions, leases and compactions
//	replayparts.go  staging a revision that is larger than a log entry
//	replayusers.go  taking over the source's users and roles
//
// Memory:
//
//	meter.go        Meter: asking the owner before an allocation
//	response.go     building a response, or only measuring it if there is no memory
//	countcache.go   which counts of ranges a node remembers
//	largebatch.go   a batch whose changes do not fit in memory
//
// The file:
//
//	tick.go         Tick: when a machine flushes, sweeps, rewrites and closes its file
//	flush.go        writing changes to the file; installing a new file
//	flushsize.go    how many changes a machine gathers for a flush
//	backlog.go      how many changes may wait for a flush, and who writes them if Tick is late
//	pace.go         Pace: slowing writes down evenly while the file does not keep up
//	load.go         opening the file when a machine is created
//	rewrite.go      copying a file that is mostly garbage
//	lowspace.go     freeing space on a disk that is nearly full
//	freeze.go       freezing a state for a snapshot while Apply goes on
//	snapshot.go     Freeze: writing the state as a snapshot, or to compare it with other replicas
//	source.go       reading a frozen state from the file, for a snapshot that only refers to it
//	restore.go      Restore: building a file from a snapshot
//	scratchindex.go where Restore keeps a large index meanwhile
//	ownership.go    the cluster and group in a file's header, so that it serves no other tenant
//	damage.go       what follows when a read or a write of the file fails
//	scrub.go        reading all files in the background, to find damage early
//	setaside.go     keeping a damaged or foreign file until it is no longer needed
//	offline.go      reading the files of a node that is stopped
//
// Repairing a damaged file:
//
//	salvage.go      what a file that may be damaged can contribute to the state of another
//	stitch.go       repairer: patching nodes, and rebuilding a state from several files
//	repair.go       doing that for a running node, and answering its peers
//	donorahead.go   asking a peer for a run of damaged leaves at once
//	rescue.go       doing that for stopped nodes, and naming what is gone
//
// Below this package, internal/tree is the map and its file, watch has the rules of watches, expiry
// the deadlines of leases, and etcdfile converts from and to etcd's snapshots.
package mvcc
