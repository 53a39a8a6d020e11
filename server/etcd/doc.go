// Package etcd serves the keyspaces of a cluster over etcd's v3 API: gRPC, the JSON gateway and the
// health checks, on one port.
//
// A connection is authenticated and handed to gRPC or HTTP (listener.go). Either one finds the
// request's method (method.go) and keyspace (choose.go), and begins a call within that keyspace's
// limits (call.go). The method's handler takes and returns protobuf bytes, whatever the transport.
// The keyspace's machine does too, so a response reaches a gRPC client without being decoded.
//
// # The path of a Put
//
// To the disk and back to the client:
//
//  1. Server.serveGRPC (grpc.go) or Server.serveJSON (gateway.go) finds the method. call.serve
//     (call.go) chooses the keyspace and the caller, and applies the limits.
//  2. The handler is call.kvPut (kv.go). Its call.serveOp checks the request with mvcc.Check, and
//     call.write (write.go) adds the caller and waits for a slot.
//  3. Node.Propose (server/keyspaces/propose.go) checks that the disks have space, and calls
//     flotilla.Group.Propose. A node that does not lead the keyspace forwards the command to
//     the leader.
//  4. The leader's worker appends it to the Raft log (worker.propose in raft/multiraft/turn.go),
//     and each replica's node syncs it (logWriter.commit in raft/multiraft/logwriter.go). It is
//     committed once a majority of the voters has it on disk (advanceCommit in raft/commit.go).
//     From here on it is durable.
//  5. Every replica applies it in memory: machine.Apply (server/keyspaces/machine.go),
//     Machine.applyBatch (mvcc/apply.go), draft.applyPut (mvcc/put.go). The response of this
//     node's replica or of the leader, whichever comes first, returns through call.write.
//  6. Later, as a rule within 90 seconds, Store.Tick (mvcc/tick.go) has Machine.flush
//     (mvcc/flush.go) write it to the keyspace's own file. The package comment of mvcc says what a
//     crash does before that.
//
// To a watcher, from step 5 on and at any node:
//
//  7. Machine.applyBatch calls Store.notifyApplied (mvcc/observer.go), and that calls
//     changeSignals.applied (server/keyspaces/changesignals.go). The signal carries no events, so
//     no watcher can delay a write.
//  8. The keyspace's Feed.follow (server/keyspaces/feed.go) wakes up, and reads the new events with
//     Machine.Slice (mvcc/changes.go). At a node without a replica it gets them from another node.
//  9. Hub.Publish (mvcc/watch/hub.go) queues them on each stream with a matching watch, and wakes
//     that stream.
//  10. watchCall.flush (watch.go) encodes the queue and sends it.
//
// # Where a login is checked
//
// The password is checked by call.checkPassword (login.go), at the node that gets the Authenticate
// call or a scrape of /metrics. That node reads the user's hash from the keyspace, compares with
// bcrypt, and answers with a token that it signs with its TLS key (token.go). Logins with the same
// password share the comparison (passwordchecks.go), also between nodes (passwordpeers.go).
//
// The token is checked with each later call, by call.checkToken (login.go), which call.choose
// (choose.go) calls. Any node can verify the signature. The result is a mvccwire.Caller, which goes
// to the keyspace with every command and query. A client certificate takes the place of password
// and token, and is checked during the handshake, by conn.identify (credential.go).
//
// The rights are checked by the keyspace itself, in mvcc/rights.go, on the same state that the
// request then reads or changes. draft.identify refuses a login that has ended, as it does with a
// new password, and draft.permit checks the user's roles. For a call that this package carries out
// itself, such as a watch, call.permit (permit.go) asks the keyspace first.
//
// # Who decides that a request waits for memory
//
// Each keyspace has an account in the node's memory budget. Reservation.fits
// (internal/util/budget/budget.go) decides whether it gets more memory now, and Reservation.Take
// (reservation.go) is where a request waits if not; a large one also waits behind earlier ones of
// its keyspace. Whether it waits at all depends on what the memory is for:
//
//   - A new call does not wait. call.serve and call.run (call.go) refuse it if there is no memory
//     for the call itself. Calls have a reserve, which connections, streams and watches cannot use
//     up (internal/util/budget/purpose.go).
//   - A large request waits before it is read, in call.awaitMemory (memory.go), for half of a
//     request's timeout.
//   - A query waits for the memory of its response at the replica that builds it, in
//     memoryMeter.await (server/keyspaces/memorymeter.go), for five seconds at a time. If that
//     replica is at another node, a large response waits again at the client's node before it is
//     fetched, in Exchange.Fetch (quictransport/peerrpc/chunks.go).
//   - A stream that is already admitted waits for its next message (window.go) and its next events
//     (server/keyspaces/feed.go), and may go a little beyond its keyspace's share.
//   - A committed command never waits for the budget. If its response finds no memory, it takes
//     effect and the response is dropped.
//
// # Files
//
// The server and its connections:
//
//	server.go         Server: Serve and Close
//	config.go         Config, Limits and their defaults
//	listener.go       accepting connections, and handing each to gRPC or HTTP
//	admission.go      the limits on connections; the pool of anonymous connections
//	reserve.go        further connections for small keyspaces
//	certificate.go    which certificate a client is shown
//	keyspacecerts.go  the server certificates of single keyspaces
//	credential.go     the TLS handshake, and which rights a client's certificate gives
//	open.go           which connections rely on a keyspace being open
//	trust.go          which keyspaces accept a certificate of a foreign CA
//	followers.go      recording the clusters that copy a keyspace
//	standby.go        what a standby cluster may do here; the certificates of a source cluster
//	reject.go         telling a client why its connection is refused
//	suspend.go        revoked certificates, suspended keyspaces, and a node that is cut off
//	undo.go           what an undo may do in a suspended keyspace
//
// Transports:
//
//	grpc.go           gRPC, without decoding its messages
//	windowpings.go    saving quiet clients the ping that follows every answer
//	compressed.go     requests that arrive compressed
//	http.go           the routes of HTTP
//	http2.go          the limits of a connection of HTTP/2 that the HTTP server has
//	grpcoverhttp.go   gRPC on a connection that may also carry JSON
//	httpreply.go      writing the messages of a call to an HTTP response
//	gateway.go        the JSON gateway
//	jsonslices.go     writing a large message as JSON in little memory
//	oldjson.go        reading the JSON that only etcd 3.4 and 3.5 take
//	websocket.go      the gateway over a WebSocket
//
// A call:
//
//	method.go         the table of methods and their handlers
//	call.go           one request or stream, from its admission to its end
//	choose.go         which keyspace a call is for, and as whom
//	selection.go      the rules that select a keyspace, as a pure function
//	hostname.go       the keyspace that a host name selects
//	agreement.go      refusing a request that names two keyspaces
//	instructions.go   the lines to paste with which a client reaches a keyspace
//	refusallog.go     logging why a client is refused, within limits
//	notices.go        reporting clients whose access is set up wrongly
//	keyspace.go       what the server keeps of each keyspace
//	write.go          proposing a command
//	writerate.go      holding writes back for the keyspace's write rate
//	writekind.go      which writes are about locks and leases
//	read.go           running a query
//	retry.go          trying again after a failure that has had no effect
//	ownwrites.go      letting a client read what it has written at the same node
//	fenced.go         what the link that fences a keyspace may still read, and is told
//	linked.go         the writes and reads of a keyspace that follows a source
//	requireleader.go  clients that prefer an error to a node without a leader
//	stranded.go       failing the calls at a node that has fallen behind the cluster
//	header.go         the header of a response
//	errors.go         our errors as etcd's status codes
//	overload.go       reporting transient failures so that clients try again
//
// Limits:
//
//	requestlimits.go  the size of a request and of a transaction, for each keyspace
//	usage.go          counting requests, streams and bytes for each connection and keyspace
//	unassigned.go     the limit on calls that have no keyspace yet
//	memory.go         counting requests and responses in the memory budget
//	window.go         counting what gRPC buffers of a client's stream
//	watchqueue.go     counting the events that wait for a watcher
//	slowwork.go       sharing the processors among checks of passwords and signatures
//
// etcd's services:
//
//	kv.go             Put, Range, DeleteRange, Txn, Compact, RangeStream
//	watch.go          Watch
//	resumption.go     ending a watch stream so that its client can resume it
//	lease.go          granting, renewing and revoking leases
//	auth.go           users and roles
//	login.go          Authenticate; checking passwords and tokens
//	token.go          the format and signature of a token
//	tokensinuse.go    the tokens that were just issued, and those in use
//	tokenpeers.go     telling other nodes of the tokens in use
//	passwordchecks.go one hash for all logins of a user
//	passwordpeers.go  one hash for all nodes
//	permit.go         asking the keyspace for a caller's rights
//	lock.go           Lock and Unlock; the queue of lock keys
//	election.go       Campaign, Proclaim, Resign, Leader, Observe
//	locktxn.go        the transactions and watches that locks and elections are built on
//	lockmessages.go   their protobuf messages
//	withdraw.go       deleting the lock key of a request that has failed
//	cluster.go        MemberList
//	clienturls.go     which URLs it gives a client
//	siblingnames.go   which names of a certificate stand for other nodes
//	maintenance.go    Status, Alarm, Hash
//	snapshot.go       Snapshot; the file is made by Node.makeFile in server/keyspaces
//
// Monitoring:
//
//	health.go         /health and gRPC's health service
//	nodeprobe.go      etcdctl's checks in a cluster without the keyspace default
//	livez.go          /livez and /readyz
//	metrics.go        /metrics of one keyspace, under etcd's names
//	traffic.go        the counters of calls behind it
//	refusals.go       counting refusals by limit, and connections by keyspace
//	clients.go        recording the busiest clients and the slow requests
//	requestkind.go    the kind and the range of a request, for those records
//	clientcerts.go    client certificates that expire soon: the finding and the metrics
//	move.go           moving a client to a new connection before its certificate ends
//	goaway.go         the frame of HTTP/2 that sends it away
//	browse.go         the status page's browser of keys
//	httpcaller.go     mapping its HTTP caller to a client of the etcd port
//	audit.go          the lines of the audit log
package etcd
