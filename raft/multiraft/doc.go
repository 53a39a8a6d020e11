// Package multiraft is the loop that drives every raft group of a node. It accepts messages,
// proposals and reads, steps the cores, sends their messages grouped by peer, writes the logs of
// all groups in one disk commit, applies committed entries and answers callers.
//
// A few workers own all cores, one log writer serves the disk, and a pool of appliers runs the
// state machines. No group has a goroutine or a timer of its own. The engine reaches the outside
// only through the interfaces in ports.go, and reports through Config.Events and Stats. DESIGN.md
// explains the loop. To follow a request, start in request.go; caller.cancel in caller.go says what
// happens to a proposal when its caller cancels.
//
// The engine owns the machines given to AddGroup. The caller closes the log store and the transport
// after Close has returned.
//
//	e, err := multiraft.New(cfg) // needs Self, Log, Transport and Seed
//	err = e.AddGroup(multiraft.GroupConfig{ID: 7, Machine: machine})
//	e.Start()
//	result, err := e.Propose(ctx, 7, []byte("command"))
//	answer, err := e.Query(ctx, 7, []byte("request"))
//	err = e.Close(ctx)
//
// # Files
//
// The loop:
//
//	engine.go           Engine, New, Start, AddGroup
//	ticker.go           the ticks, and when they fall together with those of other nodes
//	config.go           Config and its defaults
//	ports.go            interfaces to the transport, log, state machine and snapshot store
//	limits.go           the bounds, each with its reason
//	group.go            one replica: its fields, their owners, the memory limit for its requests
//	worker.go           the goroutine that owns the cores of some groups
//	turn.go             one pass of a worker, phase by phase
//	inbox.go            how other goroutines hand work to a worker
//	outbox.go           outgoing messages, batched by peer; those that may wait a millisecond
//	handler.go          incoming messages and peer events; refusals; messages for a future replica
//	leadership.go       what follows a change of leader
//	overload.go         slower ticks for a worker that cannot keep up
//	stepper.go          the same loop without goroutines, for simulators
//
// Requests:
//
//	request.go          the states that every request goes through, here or at the leader
//	requestcases.go     handing each event of a request to its case: with a replica, or without
//	replicarequest.go   a request that learns its leader and its outcome from this node's replica
//	wait.go             taking a request through those states on a goroutine
//	admission.go        counting a command before it is copied; commands that wait for room
//	caller.go           waiting for an outcome, and giving up
//	proposal.go         Propose; proposals that wait for their commit
//	pack.go             many commands in one log entry
//	read.go             Query; read index rounds; asking the leader when this replica cannot apply
//	query.go            calling the machine to answer a read
//	exactquery.go       a query that says which entry its answer reflects last
//	queryslots.go       the bounds on concurrent queries
//	watcher.go          waiting for an applied index
//	forwardwire.go      the encoding of requests between nodes, and of their replies
//	forward.go          sending a request to another node
//	serve.go            serving a request that came from another node
//	failover.go         what may follow a failed attempt; the stages that both cases go through
//	reign.go            how long proposals wait for a leader that was replaced
//	claim.go            finding the outcome of a forwarded command in this node's log
//	earlyanswer.go      a forwarded command that is answered before the leader's reply
//	remote.go           a proposal at a node without a replica, and a member's answers to it
//	remotegroup.go      the leaders that such a node remembers and watches
//	keptresults.go      the latest results, which a replica keeps for such nodes
//	withdrawal.go       which tagged commands a leader refuses, so that none is applied twice
//	membership.go       changing the members; promoting learners
//	transfer.go         handing the leadership over, and choosing to whom
//
// Writing the log:
//
//	logwriter.go        the goroutine that commits the updates of all groups together
//	disk.go             a disk that hangs, is slow, or has failed and halts the node
//	fulldisk.go         a full disk: what waits, and what may use the reserve
//
// Applying:
//
//	apply.go            from committed entries to the callers' results; a machine without space
//	applypool.go        the queue of jobs of each group
//	applylane.go        the queue of groups with jobs; starting more appliers
//	machineerror.go     the error of a machine's query, on its way to another node
//	machinecall.go      calls into the embedder's code: containing panics, finding stuck calls
//	sample.go           a replica's state at an index that all replicas pass, to compare them
//	filemachine.go      finding a machine whose read of its own file hangs
//
// Snapshots:
//
//	snapshot.go         when a snapshot is due; MakeSnapshot
//	snapshotsave.go     freezing a state and writing it in the background
//	snapshotprogress.go whether a snapshot that takes long is getting nearer
//	snapshotrefer.go    snapshots that refer to a machine's file instead of copying it
//	snapshotcopy.go     copies that are made only when somebody wants to read the state
//	snapshotsend.go     sending a snapshot to a follower
//	sendslots.go        the limit on such transfers, and the queue for it
//	copyslots.go        the limit on copies that wait for their transfers
//	snapshotinstall.go  installing a snapshot that was received
//	snapshotio.go       the reader and writer that a machine gets, which check how it uses them
//	yield.go            when background work yields to clients, and when a transfer is urgent
//	compaction.go       how much of the log is dropped after a snapshot
//
// Sleep:
//
//	sleep.go            when a group sleeps, and what wakes it
//	beacon.go           how nodes watch each other on behalf of their sleeping groups
//
// Beginning and end of a replica, and of the engine:
//
//	replica.go          creating and removing a replica
//	startup.go          reconciling machine, snapshot and log when a replica starts
//	quarantine.go       taking a replica out of service
//	diverged.go         a replica whose history is proven to differ from its group's
//	restart.go          bringing a replica back into service without a restart of the node
//	closegroup.go       the last entry of a group that is being deleted
//	rescue.go           a leader for a group whose majority is permanently lost
//	shutdown.go         Close and Kill
//
// Reporting:
//
//	condition.go        whether a replica can serve and lead
//	behind.go           whether a replica is behind its group
//	health.go           whether the workers and the disk of the node respond
//	status.go           the status of each group, the feed of changes, the totals
//	stats.go            counters
//	work.go             the request counts of each group, by which placement evens out the load
//	events.go           what Config.Events receives
package multiraft
