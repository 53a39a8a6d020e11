// Package keyspaces is what every node runs to host keyspaces, whether or not it serves etcd's API:
// their store and its clock, the expiry of leases, the history for watches, and the shares of disk,
// memory and processors. It needs no gRPC. Package server/etcd serves clients on top of it.
//
//	node, err := keyspaces.Open(&cfg, mvcc.Options{})
//	host, err := flotilla.Open(ctx, cfg)
//	node.Start(host)
//	...
//	err = errors.Join(host.Close(ctx), node.Close())
//
// # A Put
//
// A Put passes through this package three times. The package comment of server/etcd describes the
// whole path.
//
// Before the log, Node.Propose (propose.go) refuses it if too few of the keyspace's voters have
// space on their disks, and otherwise calls flotilla.Group.Propose.
//
// After the commit, the engine calls machine.Apply (machine.go) at every replica. That counts the
// memory of the batch, and calls mvcc.Machine.ApplyMetered.
//
// On the way to a watcher, the machine pushes no events. It only gives a signal, and the keyspace's
// Feed pulls the events from the history. So no watcher can delay a write:
//
//  1. Open has registered changeSignals.applied (changesignals.go) as an mvcc.Observer. The machine
//     calls it after each batch that has made a revision, and it wakes those who wait in
//     Node.awaitChange.
//  2. One of them is Feed.follow (feed.go), the one goroutine that a keyspace with watches has at
//     this node. It waits there by way of historySource.read (historysource.go), and now reads the
//     new events with Node.readHistory (history.go) and mvcc.Machine.Slice.
//  3. follow passes them to watch.Hub.Publish. That queues them on each stream with a matching
//     watch, and wakes the stream's goroutine in server/etcd.
//
// If no replica serves at this node, historySource.read asks another node, where Node.serveHistory
// waits for the same signal. A watch that starts in the past, or whose queue was full, reads the
// history by itself with Feed.CatchUp until it has reached the others.
//
// # Files
//
// The node and its replicas:
//
//	node.go           Node: Open, Start, Close, and the background work
//	periodic.go       when the periodic part of that work runs
//	panics.go         the guard of that work; findings on panics and on keyspaces left closed
//	calls.go          the services that nodes call at each other
//	seenhost.go       looking a name up for one request of an operator
//	machine.go        a replica as the engine sees it
//	commitbound.go    bringing the leader's replica up to the writes that followers acknowledge
//	tenant.go         a keyspace's account in the memory budget, and its share of the processors
//	resize.go         following a change of the node's memory
//	writerate.go      the credit of a keyspace's write rate, and the reports on it
//	waits.go          how long requests wait for peers and the disk, which a share does not count
//	memorymeter.go    taking memory for one query or batch; where a query waits for it
//	memoryreport.go   findings and metrics of the memory: who holds it, and who lacks some
//	leftovers.go      removing damaged files once they are replaced
//	figures.go        sizes, write rates and usage for status
//	sizes.go          quotas and sizes for `flotilla apply`
//	events.go         recording what happens to each keyspace
//	recent.go         one keyspace's events and recent load, from all nodes
//	diagnosis.go      why a keyspace is full or slow: choosing a replica, and asking it
//	prefixcounts.go   counting the largest prefixes, and when a count is reused
//	userlimit.go      how near the keyspaces are to the limit on users and roles
//	quotalog.go       the log lines that say that a keyspace fills
//
// Writes, and space on the disks:
//
//	propose.go        Propose: the checks before the log
//	diskspace.go      measuring the space here, asking the other nodes, and admitting growth
//	diskreport.go     the free space that a node reports, and how much of it a keyspace may use
//	diskfit.go        refusing other commands that would stop a keyspace for lack of space
//	compactnow.go     a compaction that an administrator asks for
//	diskincoming.go   admitting received snapshots and imports
//	diskshortage.go   reporting that growth is refused
//
// Automatic compaction:
//
//	compaction.go     the rounds that visit the replicas and propose compactions
//	revisionclock.go       how old a keyspace's revisions are, and which compaction is due
//	revisionclockstore.go  keeping those ages over a restart, or the move of a replica
//	retentionflags.go warning of nodes whose flags differ
//
// Watches:
//
//	feed.go           Feed: supplying the watches of one keyspace
//	changesignals.go  the link from Apply to the feeds
//	historysource.go  choosing the replica that a feed reads from
//	history.go        reading history from the local replica, for a feed or for another node
//	historywire.go    the request for history between nodes, and its response
//	hungread.go       abandoning a read of a disk that hangs
//	position.go       the revision at which a new watch begins
//	leap.go           a stream that is far behind reads only the events of its own keys
//	sharedbatch.go    streams that need the same history read it once
//	largerevision.go  a revision too large for one batch: finding its watches, and sending it
//	slicewalk.go      reading such a revision slice by slice
//
// Leases and locks:
//
//	leases.go         keeping deadlines, and proposing expiries
//	renewal.go        keep-alives in the leader's memory
//	renewalbatch.go   sending those of many keyspaces together
//	timetolive.go     asking the leader how long a lease has left
//	lockwrites.go     which request has written the key of a lock
//
// Snapshots of etcd:
//
//	import.go         making a keyspace from one
//	hosts.go          the host names by which clients reach the nodes
//	peeranswer.go     sharing one round of calls to all nodes
//	requestlimits.go  the nodes' limits on requests, and which writes of a history exceed them
//	export.go         fetching one from a node with a replica
//	exportfile.go     making one at that node, and holding it until it is read
//	survivors.go      fetching one from the surviving replicas of a keyspace without a majority
//	logtail.go        adding the writes that such a replica has stored but not applied
//
// Following a source:
//
//	link.go           reading and changing a keyspace's link, and proposing replays
//	linkleader.go     starting the work for each linked keyspace that this node leads
//	linkinplace.go    turning a keyspace with data of its own into a linked one
//	linkhistory.go    comparing a linked keyspace's history with a snapshot of its source
//	linkcopy.go       making a linked keyspace from a snapshot, and replacing it by a newer copy
//
// A keyspace's lifecycle:
//
//	lifecycle.go      Lifecycle, which owns all of the following; what the host calls
//	restore.go        a restore, from its checks to the retirement of the old keyspace
//	restoreplan.go    the path of a restore, and what it takes from the keyspace that it replaces
//	statepipe.go      the stages through which a state passes
//	renumber.go       the revisions of a restored keyspace, and shortening those that are too long
//	replace.go        importing a successor, and giving it the name
//	restoretenant.go  whose data may replace a live keyspace
//	restoreusers.go   keeping the users and roles of that keyspace
//	inherit.go        keeping what is set on the old keyspace while the restore runs
//	seal.go           stopping a keyspace before its name moves, and undoing that
//	retire.go         the requests to a keyspace that was replaced
//	recover.go        restoring a keyspace that has lost its quorum
//	copy.go           copying a keyspace; hash.go: hashing it
//	placeholders.go   waiting for the true TTLs of a follower's leases, for a copy or an export
//	setaside.go       freeing a name without deleting anything
//	resume.go         suspending and resuming; a keyspace that is set aside resumes as a copy
//	delete.go         the two steps of a deletion
//	discard.go        deleting a replaced keyspace on request; expiry.go: after a day
//	backuplag.go      what the backup lacks of a keyspace
//	shipping.go       what package server/backup is notified of, and the log that it retains
package keyspaces
