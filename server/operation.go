package server

import (
	"context"
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/host/steward"
	"flotilla/raft/wire"
	"flotilla/server/keyspaces"
)

// handler carries out one administrative operation. op is the operation's row in the table of
// package ops, which says who may ask for it and how it is audited. handlers.go has a handler for
// each row.
//
// A task is one request of a client, and task.operate finds and calls the handler for it.
type handler struct {
	op *ops.Op
	// serve carries the operation out and returns its last reply. By then the caller's rights and
	// the cluster's upgrade level have been checked.
	serve func(context.Context, *task) (protocol.Reply, *wire.Error)
	// administer is set if serve only passes the operation on to the interface Administration. The
	// node implements that interface by calling this function.
	administer adminFunc
	// auditSubject returns the keyspace and the arguments that the audit log shows. It may be nil.
	// It must return no secret.
	auditSubject func(*task) (keyspace, target string)
}

// byRow indexes handlers by their rows in the table of operations.
func byRow(list ...handler) map[*ops.Op]handler {
	bound := make(map[*ops.Op]handler, len(list))
	for _, h := range list {
		bound[h.op] = h
	}
	return bound
}

// direct returns the handler for op that calls serve and nothing else. serve makes the whole
// reply itself.
func direct(op *ops.Op, serve func(context.Context, *task) (protocol.Reply, *wire.Error)) handler {
	return handler{op: op, serve: serve}
}

// withAuditTarget returns h with a function that describes the operation's arguments for the audit
// log. It is for the operations that a request identifies by a number, as opposed to named
// commands. target need not mention the request's keyspace, node and group, which are
// always logged.
func (h handler) withAuditTarget(target func(*task) string) handler {
	h.auditSubject = func(t *task) (string, string) { return t.keyspace.Name, target(t) }
	return h
}

// admittedBelowMinLevel lists what `flotilla cluster recover` asks for until it has given up the
// lost nodes. The cluster then rises to the minimum serving level, and the command repeats its
// other requests until it has. So only these operations can meet a lower level.
var admittedBelowMinLevel = []*ops.Op{
	ops.PlanRecovery.Op, ops.Recover.Op, ops.PlanGroups.Op,
	ops.ReviewBackup.Op, ops.ReviewBackupAt.Op, ops.ShowHeartbeat.Op, ops.ShowUpgrade.Op,
	ops.BackupSettings,
}

// isAdmittedBelowMinLevel reports whether q is one of admittedBelowMinLevel, or asks for the
// catalog, which the plan of a recovery compares with that of the backup.
func isAdmittedBelowMinLevel(q *protocol.Request) bool {
	if q.Kind == protocol.KindExport {
		return q.Group == ops.NewestReachableCatalog
	}
	return slices.Contains(admittedBelowMinLevel, q.Op())
}

// checkAdmits returns nil if the node answers q, and otherwise the reason why not.
func (s *Server) checkAdmits(q *protocol.Request) *wire.Error {
	err := s.host.checkTakesRequests()
	if err == nil || servedWhenNotReady(q) {
		return nil
	}
	why := notServing(err)
	if why.Code != wire.CodeNoLeader {
		return why
	}
	// The node only waits for its cluster, which is when operators need the status most.
	if q.Kind == protocol.KindStatus {
		return nil
	}
	// A client asks for the routes when it connects, whatever it wants.
	isForRecovery := q.Kind == protocol.KindRoutes || isAdmittedBelowMinLevel(q)
	if isForRecovery && s.host.recoversBelowMinLevel() {
		return nil
	}
	return why
}

// servedWhenNotReady reports whether q is answered even while the node takes no other requests.
// That holds for the two kinds of request for status, and for operations with the flag Anytime.
func servedWhenNotReady(q *protocol.Request) bool {
	op := q.Op()
	return q.Kind == protocol.KindReport || q.Kind == protocol.KindSurvey || (op != nil && op.Has(ops.Anytime))
}

// operate carries out the administrative operation t.op. Every such operation goes through it.
func (t *task) operate(ctx context.Context) (protocol.Reply, *wire.Error) {
	s := t.conn.server
	if refusal := s.requireLevel(ctx, t.op); refusal != nil {
		return protocol.Reply{}, refusal
	}

	ctx = contextFor(ctx, t.op)
	_, known := handlers[t.op]
	switch {
	case !known && t.kind == protocol.KindAdmin:
		// There is no handler to call. Pass the request to the Host's Administration, which refuses
		// it.
		return administer(ctx, t)
	case !known && t.kind != protocol.KindCommand:
		return protocol.Reply{}, badRequest("unknown operation")
	}
	return s.handlerOf(t.op).serve(ctx, t)
}

// contextFor returns the context in which to run op. If op only reads, it need not fail while group
// 0 has no leader. The context then lets it use the newest catalog among the reachable nodes.
func contextFor(ctx context.Context, op *ops.Op) context.Context {
	if op.Retry == ops.Read {
		return catalogsync.WithMode(ctx, catalogsync.BestEffort)
	}
	return ctx
}

// requireLevel refuses an operation that needs a higher upgrade level than the cluster has. Before
// it refuses, it brings the node's catalog up to date, because the operator may
// just have raised the level through another node.
func (s *Server) requireLevel(ctx context.Context, op *ops.Op) *wire.Error {
	require := func() error { return s.view().Require(op.Level, "`flotilla "+op.Name+"`") }
	err := require()
	if err != nil {
		err = s.catchUp(ctx, catalogsync.Strict)
		if err == nil {
			err = require()
		}
	}
	if err != nil {
		return withCauseAsDetail(queryError(wire.MetadataGroup, err))
	}
	return nil
}

// host returns the flotilla.Host behind the server, with the request's condition on a keyspace's
// name.
func (t *task) host() keyspaces.SeenHost {
	return keyspaces.SeenHost{Host: t.conn.server.node.host, Seen: t.seen}
}

// keyspaces returns the part of this node that runs the keyspaces.
func (t *task) keyspaces() (*keyspaces.Node, error) {
	switch node := t.conn.server.keyspaces; {
	case node == nil:
		return nil, steward.ErrProgramLacksKeyspaces
	case !node.Started():
		return nil, errStarting
	default:
		return node, nil
	}
}

// lifecycle returns the keyspaces' Lifecycle, with the request's condition on a keyspace's name.
func (t *task) lifecycle() (*keyspaces.Lifecycle, error) {
	node, err := t.keyspaces()
	if err != nil {
		return nil, err
	}
	return node.Lifecycle().WithSeen(t.seen), nil
}
