package server

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/format/kvwire"
	"flotilla/kv"
	"flotilla/raft/wire"
)

// task is one request of the native protocol, which package client speaks. It has been checked, and
// is ready to be run by a worker of the server's pool. It shares no memory with the frame in which
// the request arrived.
//
// prepare makes the task. For a request about keys or sessions, it also encodes the command or
// query for the state machine of package kv. A worker then calls run, which executes the task on
// the host and sends the reply. An administrative request has an op instead, an entry in the table
// of operations, and operate carries it out.
type task struct {
	conn        *clientConn
	kind        protocol.Kind
	id          uint64
	group       wire.GroupID
	timeout     time.Duration
	consistency protocol.Consistency
	admin       protocol.Admin
	keyspace    protocol.Keyspace
	// seen is the request's condition on the tenant of its keyspace.
	seen ops.Seen
	// op describes an administrative operation, and is nil for any other request.
	op *ops.Op
	// payload is the command or the query for the group's machine. For an administrative operation,
	// it is the request's Value. For a status or the list of keyspaces, it is the Selection.
	payload []byte
	// cost is the number of bytes that the task has reserved in its connection's memory budget,
	// clientConn.requestBudget. run releases them.
	cost int64
	// failure is for the audit log. It is set if an operation has returned no error, but its reply
	// describes a failure (see ops.FailureReporter).
	failure error
}

// prepare checks q, which comes from DecodeRequest, and turns it into a task with a payload for the
// group's machine.
func (c *clientConn) prepare(q *protocol.Request) (task, *wire.Error) {
	t := task{
		conn:        c,
		kind:        q.Kind,
		id:          q.ID,
		group:       q.Group,
		timeout:     cmp.Or(q.Timeout, protocol.MaxTimeout),
		consistency: q.Consistency,
	}
	switch q.Kind {
	case protocol.KindPut, protocol.KindDelete:
		refusal := c.prepareWrite(&t, q)
		return t, refusal
	case protocol.KindGet:
		if err := checkKey(q.Key); err != nil {
			return t, err
		}
		t.group = c.server.groupOf(q.Key)
		t.payload = kv.AppendGet(make([]byte, 0, len(q.Key)+8), q.Key)
	case protocol.KindScan:
		if len(q.Key) > kvwire.MaxKeyBytes || len(q.After) > kvwire.MaxKeyBytes {
			return t, &wire.Error{Code: wire.CodeTooLarge, Detail: "prefix or position longer than a key"}
		}
		t.payload = kv.AppendScan(nil, kv.Scan{Prefix: q.Key, After: q.After, Limit: q.Limit})
	case protocol.KindOpenSession:
		t.payload = kv.AppendCommand(nil, &kv.Command{Op: kv.OpOpen})
	case protocol.KindCloseSession:
		t.payload = kv.AppendCommand(nil, &kv.Command{Op: kv.OpClose, Session: q.Session})
	case protocol.KindKeyspace, protocol.KindCommand:
		t.op = q.Op()
		t.keyspace = q.Keyspace
		t.seen = ops.Seen(q.Seen)
		t.payload = slices.Clone(q.Value)
		if t.op == ops.ListKeyspaces {
			t.payload = slices.Clone(q.Selection)
		}
		return t, nil
	case protocol.KindAdmin:
		t.op = q.Op()
		t.admin = q.Admin
		t.group = q.Admin.Group
		return t, nil
	case protocol.KindStatus, protocol.KindReport, protocol.KindSurvey:
		t.payload = slices.Clone(q.Selection)
		return t, nil
	case protocol.KindRoutes, protocol.KindExport:
		return t, nil
	}

	// In scans and session requests the client names the group, which must be one that holds keys.
	if q.Kind != protocol.KindGet && !c.server.storesKeys(t.group) {
		return t, &wire.Error{
			Code:   wire.CodeUnknownGroup,
			Group:  t.group,
			Detail: "no keys are routed to it",
		}
	}
	return t, nil
}

// prepareWrite checks the put or delete q, and sets t's group and payload.
func (c *clientConn) prepareWrite(t *task, q *protocol.Request) *wire.Error {
	if err := cmp.Or(checkKey(q.Key), checkValue(len(q.Value))); err != nil {
		return err
	}
	t.group = c.server.groupOf(q.Key)
	if q.Session != kvwire.NoSession && q.Group != t.group {
		// A session numbers a client's writes, so that a retried write is applied only once. It
		// belongs to one group, here q.Group, and only that group can recognize a retry. So the key
		// must be in that group.
		return &wire.Error{
			Code:   wire.CodeUnknownGroup,
			Group:  q.Group,
			Detail: "the key is in group " + t.group.String(),
		}
	}

	op := kv.OpPut
	if q.Kind == protocol.KindDelete {
		op = kv.OpDelete
	}
	// A kv command begins with three bytes: the header of its array, its version and its operation.
	// The rest is reused as the client encoded it.
	const head = 3
	t.payload = kv.AppendEncodedWrite(make([]byte, 0, head+len(q.Encoded)), op, q.Encoded)
	return nil
}

// run carries the task out and replies.
func (t task) run() {
	c := t.conn
	defer func() {
		c.inFlight.Add(-1)
		c.requestBudget.Release(t.cost)
	}()

	var reply protocol.Reply
	err := t.checkBacklog() // Refuse a read early if its reply would be dropped anyway.
	if err == nil {
		ctx, cancel := context.WithTimeout(c.ctx, t.timeout)
		reply, err = t.executeGuarded(ctx)
		cancel()
		t.audit(&reply, err)
	}
	if err == nil {
		// Check again, because the replies of concurrent reads may have filled the backlog
		// meanwhile.
		err = t.checkBacklog()
	}

	reply.ID = t.id
	if err != nil {
		reply = protocol.Reply{Kind: protocol.ReplyError, ID: t.id, Err: t.withKeyspaceName(err)}
	}
	_ = c.reply(&reply) // On failure, reply closes the connection.
	c.server.metrics.countRequest(err)
}

// withKeyspaceName adds the keyspace's name to an error about its group, unless the request itself
// has named the keyspace. The error of an administrative request about group 0, such as a refused
// change of nodes, may list many groups in its text. Each of them then gets its name.
func (t *task) withKeyspaceName(e *wire.Error) *wire.Error {
	nameOf := t.conn.server.view().NameOf
	if t.kind == protocol.KindAdmin && e.Group == wire.MetadataGroup {
		copied := *e
		copied.Detail = survey.NameGroups(e.Detail, nameOf)
		return &copied
	}
	name := nameOf(e.Group)
	// Add nothing if the group is no keyspace, or if the request or the error names it already.
	if name == "" || name == t.keyspace.Name || strings.HasSuffix(e.Detail, " "+name) {
		return e
	}
	copied := *e
	copied.Detail = strings.TrimSpace(e.Detail + " (keyspace " + name + ")")
	return &copied
}

// checkBacklog refuses a get or a scan while the replies that wait to be sent to the client exceed
// the limit replyBytes. That happens if the client does not read them.
func (t *task) checkBacklog() *wire.Error {
	c := t.conn
	isRead := t.kind == protocol.KindGet || t.kind == protocol.KindScan
	if !isRead || c.out.Backlog() <= c.server.limits.replyBytes {
		return nil
	}
	return &wire.Error{
		Code:   wire.CodeOverloaded,
		Group:  t.group,
		Detail: "the client has not read earlier replies yet",
	}
}

// executeGuarded calls execute, and turns a panic into an error. The error is CodeUnknownOutcome,
// because the request may have had its effect before the panic.
func (t *task) executeGuarded(ctx context.Context) (reply protocol.Reply, refusal *wire.Error) {
	s, group := t.conn.server, t.group
	// Find the group to which a panic is to be attributed.
	if t.keyspace.Name != "" && s.view != nil {
		group, _ = s.view().Keyspace(t.keyspace.Name)
	}
	err := s.guard.Do(group, "a native request", func() error {
		reply, refusal = t.execute(ctx)
		return nil
	})
	if err != nil {
		return reply, &wire.Error{Code: wire.CodeUnknownOutcome, Group: group, Detail: err.Error()}
	}
	return reply, refusal
}

// execute carries the task out on the host. If the error is not nil, it is sent instead of
// the reply.
//
// A native client follows redirects, so an answer that names another node as the leader is passed
// on to it.
func (t *task) execute(ctx context.Context) (protocol.Reply, *wire.Error) {
	s := t.conn.server
	switch t.kind {
	case protocol.KindPut, protocol.KindDelete:
		r, err := s.propose(ctx, t.group, redirectClient, t.payload)
		return protocol.Reply{
			Kind:     protocol.ReplyWrite,
			Outcome:  r.Status,
			Revision: r.Revision,
			Group:    t.group,
			Epoch:    s.host.Epoch(),
		}, err
	case protocol.KindOpenSession, protocol.KindCloseSession:
		r, err := s.propose(ctx, t.group, redirectClient, t.payload)
		return protocol.Reply{
			Kind:    protocol.ReplySession,
			Outcome: r.Status,
			Session: r.Session,
		}, err
	case protocol.KindGet:
		it, found, err := s.get(ctx, t.group, redirectClient, t.payload, t.consistency)
		reply := protocol.Reply{
			Kind:    protocol.ReplyValue,
			Outcome: kvwire.NotFound,
			Group:   t.group,
		}
		if found {
			reply.Outcome = kvwire.OK
			reply.Revision = it.Revision
			reply.Value = it.Value
		}
		return reply, err
	case protocol.KindScan:
		page, err := s.scan(ctx, t.group, redirectClient, t.payload, t.consistency)
		return protocol.Reply{Kind: protocol.ReplyPage, More: page.More, Items: page.Items}, err
	case protocol.KindExport:
		return t.export() // An export has no timeout.
	case protocol.KindAdmin, protocol.KindKeyspace, protocol.KindCommand:
		return t.operate(ctx)
	case protocol.KindStatus, protocol.KindReport, protocol.KindSurvey:
		return t.status()
	default:
		// Only KindRoutes is left.
		return protocol.Reply{Kind: protocol.ReplyRoutes, Routes: s.host.Routes()}, nil
	}
}

// status answers a request for the plain status, for this node's report, or for a survey.
func (t *task) status() (protocol.Reply, *wire.Error) {
	s := t.conn.server
	st, refusal := s.statusFor(t.kind, t.payload)
	if refusal != nil {
		return protocol.Reply{}, refusal
	}

	if t.kind == protocol.KindSurvey {
		// Other requests share the survey, so change a copy. Its Traffic, the figures for each
		// recent second, is served only over HTTP.
		st = new(*st)
		st.Traffic = nil
		st.Keyspaces = s.withSuspensions(st.Keyspaces)
	}
	return protocol.Reply{Kind: protocol.ReplyStatus, Status: st}, nil
}

// withCauseAsDetail moves e's Cause into an empty Detail, because causes are not sent to
// the client.
func withCauseAsDetail(e *wire.Error) *wire.Error {
	if e.Detail != "" || e.Cause == nil {
		return e
	}
	copied := *e
	copied.Detail, copied.Cause = e.Cause.Error(), nil
	return &copied
}
