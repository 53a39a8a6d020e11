package server

import (
	"context"
	"errors"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// command returns the handler of the administrative command c. It decodes the request, calls do,
// and encodes the reply.
//
// If do fails for lack of a leader, it is called again, so it must have had no effect then. Its
// refusals should be *wire.Error, flotilla.ErrNoKeyspace or flotilla.ErrKeyspaceExists. Any other
// error of a change counts as an unknown outcome.
//
// subject returns the keyspace and the arguments that the audit log shows. It may be nil. It must
// return no secret.
func command[Request, Reply any](
	c ops.Command[Request, Reply],
	do func(context.Context, *task, Request) (Reply, error),
	subject func(Request) (keyspace, target string),
) handler {
	return bindCommand(c.Op, c, do, subject)
}

// commandCodec reads the requests of one command, and writes its replies.
type commandCodec[Request, Reply any] interface {
	DecodeRequest([]byte) (Request, error)
	EncodeReply(Reply) ([]byte, error)
}

// bindCommand is command for an ops.Command or an ops.PartCommand.
func bindCommand[Request, Reply any](
	op *ops.Op,
	c commandCodec[Request, Reply],
	do func(context.Context, *task, Request) (Reply, error),
	subject func(Request) (keyspace, target string),
) handler {
	// toWireError gives a code to an error that has none. For a command that changes something,
	// such an error is an unknown outcome. For one that only reads, it is a plain failure.
	toWireError := commandError
	if op.Retry == ops.Read {
		toWireError = queryError
	}

	serve := func(ctx context.Context, t *task) (protocol.Reply, *wire.Error) {
		q, err := c.DecodeRequest(t.payload)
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
			return c.EncodeReply(r)
		})
		reply, refusal := keyspaceReply(protocol.Reply{Value: encoded}, err, toWireError)
		reply.Kind = protocol.ReplyCommand
		return reply, refusal
	}
	// An untimed command runs without the request's timeout, and the client gets keep-alives
	// meanwhile.
	h := direct(op, serve)
	if op.Has(ops.Untimed) {
		h = longRunning(op, func(t *task, out *chunkWriter) (protocol.Reply, *wire.Error) {
			return serve(out.ctx, t)
		})
	}

	h.subject = func(t *task) (keyspace, target string) {
		if q, err := c.DecodeRequest(t.payload); err == nil && subject != nil {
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
	return t.conn.server.withLeader(ctx, redirectsWaited, do)
}

// unknownCommand reports whether q is a command that this node lacks.
func unknownCommand(q *protocol.Request) bool {
	return q.Kind == protocol.KindCommand && handlers[ops.Named(q.Command)].serve == nil
}

// tooOldReply tells a client that this node is too old for its command, so that the client tries
// another node.
func tooOldReply(id uint64) protocol.Reply {
	return protocol.Reply{Kind: protocol.ReplyCommand, ID: id, Outcome: protocol.OutcomeInvalid}
}
