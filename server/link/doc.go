// Package link keeps a keyspace equal to a running etcd, or to a keyspace of another cluster, until
// it takes over from that source.
//
// The state of a link is in the keyspace's own log (package linkwire), and the keyspace's machine
// enforces it. This package does the I/O. Each node has a Manager, which has one runner for each
// linked keyspace that the node leads. A runner keeps nothing that its successor needs, and its
// commands count only in its own term.
//
// While it follows, a runner changes nothing at the source. It takes nothing from a source before
// it has checked that the source continues the history of the copy, so a source that has lost data
// or was replaced leaves a standby as it is. Only a keyspace that shows the source's tenant id
// after a restore is copied again.
//
// # Words
//
//   - The source is the cluster that is followed, and a member is one of its nodes. The copy is the
//     keyspace here.
//   - A session is one watch at one member. It is verified once the member is known to continue
//     the copy's history.
//   - A switch makes the keyspace take over, and each try is an attempt. A promotion is a switch
//     without the source.
//   - The fence is etcd's alarm CORRUPT at the source, which makes it refuse writes.
//   - In a survey, the leader asks all the keyspace's voters whether they reach the source.
//
// # The folder
//
//	source    the client that talks to a source
//	standby   keeps a link for every keyspace of another cluster, as an operator has declared
//
// Parts of this feature lie elsewhere. In package flotilla/mvcc, link.go, fence.go and replay.go
// enforce a link. In flotilla/server/etcd, standby.go serves the other site. Package
// flotilla/internal/operator/failover switches all keyspaces of a standby, and the commands are in
// cmd/flotilla/internal/keyspace.
//
// # Files
//
// The core:
//
//	manager.go      Manager: starting and finding runners
//	leader.go       calls from any node to the runner of a keyspace
//	runner.go       one link at its leader, and its tasks
//	leaderstate.go  what a runner leaves in the link for its successors
//	report.go       what status shows of a link
//	problem.go      the reasons why a link makes no progress
//	lag.go          measuring the lag
//	limits.go       intervals and bounds
//
// Following:
//
//	begin.go      checking a source, and making or changing a link
//	original.go   which keyspace of a flotilla source a link takes
//	elsewhere.go  passing that to a node that reaches the source
//	address.go    correcting a link while its source is down, or after the switch
//	wayback.go    turning a fenced keyspace into the standby of the one that has taken over
//	follow.go     the loop that connects, copies or waits
//	copy.go       copying a snapshot
//	replaced.go   which of the replaced copies expire, and which stay
//	session.go    one connection to one member, and the probes of that member
//	stream.go     receiving revisions, and replaying them in batches
//	queue.go      the revisions between those two steps
//	replayer.go   committing several commands of revisions at a time
//	backlog.go    catching up from a snapshot where a watch would cost etcd more
//	history.go    whether the source continues the history of the copy
//	lineage.go    checking that by the keys alone
//	mirror.go     polling for what no watch shows; compactions
//	leases.go     leases
//	users.go      users and roles
//
// What all voters see of the source:
//
//	survey.go      the leader's question to its voters, and their answers
//	voters.go      the routine survey, and the warnings that come of it
//	coverage.go    whether the URLs name enough of the source's members
//	leadership.go  handing over to a voter that reaches the source
//	lost.go        whether the source counts as lost
//
// Which source it is:
//
//	provenance.go the names that a follower of a source may have
//	tenant.go     the ids by which a link knows its source, and a fence its owner
//	successor.go  copying or fencing what a restore has put in the place of the source
//	current.go    whether the tenant's clients still write at the source
//
// Comparing:
//
//	compare.go        the steps of a comparison, and distinguishing a difference from a race
//	comparekeys.go    keys, by ranges
//	compareleases.go  leases
//	compareusers.go   users and roles
//	comparehash.go    the history, by its hash
//
// Forwarding:
//
//	forwarder.go       Forwarder: a request at the client's node, from its check to its answer
//	forwardrequest.go  which requests go to the source, and their bytes
//	forward.go         sending them, at the leader
//	barrier.go         what a linearizable read waits for
//	writers.go         finding the clients that still write to the source directly
//	writerlog.go       the leader's record of what it has forwarded
//
// Taking over:
//
//	switch.go        Switch: its options and result, and what a caller learns if the leader fails
//	switchchecks.go  the checks before the pause
//	fencechecks.go   those that tell whether the source can be fenced, and at what price
//	fitchecks.go     those that tell whether the source's clients fit: limits, quota, API v2
//	costs.go         what the dry run says of the load on the source
//	attempt.go       the steps of the pause, and the abort
//	fence.go         watching the fence, and raising it again
//	lift.go          lifting the fences of aborted attempts
//	promote.go       taking over from a lost source
//	inherited.go     what a link that came with a restored cluster refuses, and advises
//	finish.go        ending a link
//
// What an operator sees. The status is open to callers who may not read keys, so its texts name
// none, while the replies of commands may.
//
//	admincommands.go  the handlers of the administrative commands
//	adminstatus.go    describes each link, and makes the findings
//	adminmetrics.go   the metrics
package link
