// Package server serves a node's clients. It speaks the native protocol on QUIC connections that
// the transport hands over, and HTTP for the key-value API, health, metrics, status and a
// live page.
//
// Requests are checked, bounded and timed here, so a misbehaving client harms only itself. Its
// memory is bounded whatever it sends and however slowly it reads. No data is served until
// Host.Serving allows it. Every refusal is typed, and Close waits for all goroutines.
//
// Open starts a node together with its Server. The node's state machines may be your own:
//
//	node, err := server.Open(ctx, flotilla.Config{...}, server.Config{LocalNames: true})
//	go http.ListenAndServe("127.0.0.1:8080", node.Handler())
//	err = node.Backup(ctx, "night.snap")
//	err = node.Close(ctx)
//
// # Files
//
// The server:
//
//	server.go        Server and Config
//	service.go       Service: a node with a Server in front of it
//	host.go          the interfaces through which a Server reaches its node
//	flotilla.go      their implementation for a flotilla.Host
//	limits.go        the limits and their reasons
//	core.go          proposing and querying, for both protocols
//	leader.go        retrying while a group has no leader
//	kvgroups.go      keeping commands of package kv away from other machines
//	rights.go        what restricted certificates may do
//	revoke.go        revoked certificates, and a node that is cut off
//	clientcerts.go   client certificates that are due for renewal
//	audit.go         the lines of the audit log
//
// The native protocol:
//
//	conn.go          one connection
//	admission.go     the limit on connections
//	paused.go        how long a client may leave a file unread
//	request.go       checking and executing one request
//	pool.go          the goroutines that execute requests
//	export.go        streaming a snapshot to the client
//
// Administration:
//
//	operation.go     the path of every administrative operation
//	command.go       binding a typed command to its handler
//	handlers.go      the table of handlers; upgrades
//	recovery.go      bringing back groups that have lost their quorum
//	admin.go         nodes, groups and settings
//	keyspace*.go     creating, listing and deleting keyspaces; imports, exports and restores
//	access.go        trusted CAs; opening and suspending a keyspace
//	showaccess.go    who has access to a keyspace; the dry run of `flotilla apply`
//	parts.go         Add, and the parts that a program may leave out
//	connect.go       the lines to paste with which a client reaches a keyspace
//	diagnosis.go     diagnosing and compacting a keyspace
//	bundle.go        the node's part of a debug bundle
//	groupnames.go    listing the names of the named groups
//	origins.go       listing whose data each keyspace has
//	aside.go         listing, saving and discarding what nodes have set aside
//
// HTTP:
//
//	http*.go         routes and authorization; the key-value API
//	page.go          the status page, made of page.html, page.css and the scripts
//	profiler.go      the routes of pprof
//
// Status and health:
//
//	status.go        collecting the reports of all nodes
//	partial.go       reports and surveys of only some keyspaces
//	fetchreports.go  asking the peers for theirs
//	report.go        this node's report and findings
//	pathfindings.go  findings about the network between nodes
//	placement.go     findings about zones and redundancy
//	zonefindings.go  findings about zones that are missing or misspelt
//	newreplicas.go   the finding about new replicas that do not catch up
//	asidefinding.go  the finding about folders that are set aside
//	asideadvice.go   its next step: how to check a folder, and when it may go
//	figures.go       keyspaces in the status and in metrics
//	findingsgauge.go the findings as a metric
//	metrics.go       the metrics of requests
//	waiting.go       what is said about a node that waits to be admitted
//	health.go        /livez and /readyz
//	readiness.go     the checks behind them
//	machineversion.go  the machine version that waits for an upgrade
//	startcheck.go    staying unready after a start that has broken a replica
//
// # Adding an administrative command
//
// Given a method of the host that does the work, a command is a row, a handler and a subcommand.
// Neither the protocol nor the client changes. First, declare the row and its records in
// internal/admin/ops/table.go:
//
//	var Trim = NewCommand[TrimRequest, TrimReply](Op{
//		Name: "keyspace trim", Action: "trim keyspace",
//		Rights: Admins, Retry: Idempotent, Audit: LogChange,
//	})
//
//	type TrimRequest struct {
//		Keyspace string `max:"text"`
//	}
//
//	type TrimReply struct{ FreedBytes int64 }
//
// A command that writes something new also has the field Level, the upgrade level that the cluster
// must have. Package internal/format/record says which fields a record may have, and ops.None is
// the empty record.
//
// Second, write the handler, and bind it in handlers.go. The last argument tells the audit log what
// the request names, and may be nil:
//
//	command(ops.Trim, trim, func(q ops.TrimRequest) (keyspace, target string) {
//		return q.Keyspace, ""
//	}),
//
//	func trim(ctx context.Context, t *task, q ops.TrimRequest) (ops.TrimReply, error) {
//		freed, err := t.host().Admin().Trim(ctx, q.Keyspace)
//		return ops.TrimReply{FreedBytes: freed}, err
//	}
//
// Third, add a subcommand as cmd/flotilla/doc.go describes, which calls:
//
//	reply, err := ops.Trim.Call(ctx, c, ops.TrimRequest{Keyspace: name})
//
// List the command in docs/reference/interfaces.md.
// The checks of rights and level, the retries and the audit log follow from the row. A test fails
// for a row that lacks one of these, or a handler. The client looks for a node that knows the
// command, and otherwise says that the nodes are too old.
//
// The backup, the links and the standby are parts that a program may leave out, so this package
// does not import them. A command of theirs is not bound in handlers.go. Its row in package ops
// says what the audit log shows of it (withSubject). The method Part of its own package binds it:
//
//	part.Handle(ops.Pause, part.Plain(s.handlePause)),
//
// The handler needs no check that its part runs. A node that lacks the part refuses the command,
// and one whose part has yet to start says so.
//
// A new method of the host goes into internal/host/steward if it only changes the catalog, and
// into keyspaces.Lifecycle if it involves a keyspace's own log. A new kind of change to the
// catalog needs a Change in catalog/command.go. A new HTTP route is forbidden to restricted
// certificates until rights.go lists it.
package server
