package server

import (
	"context"
	"errors"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

// command returns the handler of the administrative command c. A command is an operation that a
// client identifies by name, with an encoded request and reply. The handler decodes the request,
// calls do, and encodes the reply. The *task that do gets is the client's request in progress.
//
// If do fails because a group has no leader, it is called again, so it must have had no effect in
// that case. To refuse a request, do should return a *wire.Error, flotilla.ErrNoKeyspace or
// flotilla.ErrKeyspaceExists. If the command changes something, any other error is reported to the
// client as an unknown outcome.
//
// subject returns the keyspace and the arguments that the audit log shows. It may be nil. It must
// return no secret.
func command[Request, Reply any](
	c ops.Command[Request, Reply],
	do func(context.Context, *task, Request) (Reply, error),
	subject func(Request) (keyspace, target string),
) handler {
	return bindCommand(c.Op, c.DecodeRequest, do, c.EncodeReply, subject)
}

// bindCommand implements command. It takes only the codec of the command, so that it serves both an
// ops.Command and a part.Handler.
func bindCommand[Request, Reply any](
	op *ops.Op,
	decode func([]byte) (Request, error),
	do func(context.Context, *task, Request) (Reply, error),
	encode func(Reply) ([]byte, error),
	subject func(Request) (keyspace, target string),
) handler {
	// toWireError gives a code to an error that has none. For a command that changes something,
	// such an error is an unknown outcome. For one that only reads, it is a plain failure.
	toWireError := commandError
	if op.Retry == ops.Read {
		toWireError = queryError
	}

	serve := func(ctx context.Context, t *task) (protocol.Reply, *wire.Error) {
		q, err := decode(t.payload)
		if errors.Is(err, ops.ErrNewerRequest) {
			// The request comes from a newer version, and this node does not understand all of it.
			return tooOldReply(t.id), nil
		} else if err != nil {
			return protocol.Reply{}, toWireError(wire.MetadataGroup, err)
		}

		encoded, err := t.tryCommand(ctx, func() ([]byte, error) {
			r, err := do(ctx, t, q)
			if err != nil {
				return nil, err
			}
			// A reply may itself describe a failure. Keep that for the audit log.
			if result, ok := any(r).(ops.FailureReporter); ok {
				t.failure = result.Failure()
			}
			return encode(r)
		})
		// keyspaceReply reports a missing or existing keyspace in the reply's Outcome, and returns
		// any other error as the refusal.
		reply, refusal := keyspaceReply(protocol.Reply{Value: encoded}, err, toWireError)
		reply.Kind = protocol.ReplyCommand
		return reply, refusal
	}
	// Normally serve is the handler itself (direct). A command with the flag Untimed runs without
	// the request's timeout, and longRunning sends the client keep-alives meanwhile.
	h := direct(op, serve)
	if op.Has(ops.Untimed) {
		h = longRunning(op, func(t *task, out *chunkWriter) (protocol.Reply, *wire.Error) {
			return serve(out.ctx, t)
		})
	}

	h.auditSubject = func(t *task) (keyspace, target string) {
		if q, err := decode(t.payload); err == nil && subject != nil {
			return subject(q)
		}
		return "", ""
	}
	return h
}

// tryCommand calls do, and retries while its group has no leader. A command that is ops.Untimed is
// called only once, because it waits for leaders itself.
func (t *task) tryCommand(ctx context.Context, do func() ([]byte, error)) ([]byte, error) {
	if t.op.Has(ops.Untimed) {
		return do()
	}
	return t.conn.server.withLeader(ctx, retryHere, do)
}

// unknownCommand reports whether q is a command that this version does not know.
func unknownCommand(q *protocol.Request) bool {
	return q.Kind == protocol.KindCommand && !ops.IsKnown(q.Command)
}

// tooOldReply tells a client that this node is too old for its command, so that the client tries
// another node.
func tooOldReply(id uint64) protocol.Reply {
	return protocol.Reply{Kind: protocol.ReplyCommand, ID: id, Outcome: kvwire.Invalid}
}
