package client

import (
	"context"
	"io"
	"sync"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// longOp is an import or an export of a keyspace, or another operation that may take long. It runs
// on a connection of its own:
//  1. The client sends one request.
//  2. For an import, the node asks for the file, and the client uploads it from op.input.
//     For an export, the node sends chunks, which the client writes to op.output.
//  3. A last reply has the result.
//
// The chunks come in replies of the kind ReplyExport, even if the operation is no export.
//
// After a failure the client may try another node, unless fileTouched is set, or the outcome is
// unknown. It is unknown if mayTakeEffect is set and the node has not clearly refused.
type longOp struct {
	keyspaceOp protocol.Keyspace
	// command, if set, names an administrative command that has no time limit (ops.Untimed). It is
	// sent in place of keyspaceOp.
	command       string
	value         []byte // the request's Value
	input         io.Reader
	output        io.Writer
	reply         protocol.Reply // the latest reply
	fileTouched   bool           // input or output was used, so the operation cannot be retried
	mayTakeEffect bool           // the node may have all that it needs to make the change
	localErr      error          // an error of input or output
	// mayBeTooNew says that a node of the previous release refuses the request as malformed. The
	// client then asks each of the other nodes once.
	mayBeTooNew bool
}

func (op *longOp) request() *protocol.Request {
	if op.command != "" {
		return &protocol.Request{
			Kind:    protocol.KindCommand,
			ID:      1,
			Command: op.command,
			Value:   op.value,
		}
	}
	return &protocol.Request{
		Kind:     protocol.KindKeyspace,
		ID:       1,
		Keyspace: op.keyspaceOp,
		Value:    op.value,
	}
}

// operation returns op's entry in the table of operations. The entry says which versions of the
// protocol have the operation, and whether it may be repeated.
func (op *longOp) operation() *ops.Op { return op.request().Op() }

// isFinal reports whether op is a command, and was refused for a reason that another node would
// give too. The node has waited and retried before it refused, so another try would only delay the
// error message. The codes listed below are those that another node or a later try may not meet.
func (op *longOp) isFinal(refusal *wire.Error) bool {
	if op.command == "" || refusal == nil {
		return false
	}
	switch refusal.Code {
	case wire.CodeNoLeader, wire.CodeStopped, wire.CodeStaleEpoch, wire.CodeOverloaded:
		return false
	}
	return true
}

// runLongOp carries out op.
func (c *Client) runLongOp(ctx context.Context, op *longOp) error {
	err := c.retryLongOp(ctx, op)
	// The outcome of a command is noted by ops.Command.Call, which can read its reply.
	if op.command == "" {
		op.operation().NoteOutcome(ctx, err)
	}
	return err
}

// retryLongOp tries one node after another until one begins op.
func (c *Client) retryLongOp(ctx context.Context, op *longOp) error {
	action := op.operation().Action
	ctx, idle, end, err := c.beginTransfer(ctx)
	if err != nil {
		return noEffectError(action, nil, err)
	}
	defer end()

	// diskFaults counts, for each node, how often it has refused because of its disk.
	diskFaults := map[*peer]int{}
	// untried has the nodes that are still to be asked. It is nil until one may have been too old.
	var untried []*peer
	for delay, began := newBackoff(), time.Now(); ; {
		at := c.anyPeer()
		if len(untried) > 0 {
			at, untried = untried[0], untried[1:]
		}
		op.mayTakeEffect, op.reply = false, protocol.Reply{}
		err := c.tryLongOp(ctx, at, op, idle)
		// Take the node's refusal from the reply and not from err. If ctx has ended, err is its
		// cause, which may be a refusal that some other call has got.
		refusal := op.reply.Err
		switch {
		case op.localErr != nil:
			return op.localErr
		case err == nil:
			return keyspaceOutcome(action, op.keyspaceOp.Name, &op.reply)
		case op.mayTakeEffect && (refusal == nil || refusal.Ambiguous()):
			// The node may have received enough to make the change, and has not clearly refused it.
			// So the outcome is unknown.
			return aboutKeyspace(op.keyspaceOp.Name, uncertainChange(action, err))
		}

		if at != nil { // it is nil if the client has no peer to try
			at.avoid()
		}

		if op.mayBeTooNew && !op.fileTouched && refusal != nil && refusal.Code == wire.CodeBadRequest {
			if untried == nil {
				untried = c.peersBesides(at)
			}
			if len(untried) > 0 {
				continue
			}
		}
		if refusal != nil && refusal.Code == wire.CodeStorage {
			diskFaults[at]++
		}
		if op.fileTouched && op.input == nil && isOverloaded(err) {
			return unreadOutput(action, err)
		}
		mayRetry := !op.fileTouched && !op.isFinal(refusal) && diskFaults[at] < maxDiskFaults
		if !mayRetry || time.Since(began) >= transferIdleTimeout {
			return aboutKeyspace(op.keyspaceOp.Name, noEffectError(action, nil, err))
		}
		if err := c.awaitRetry(ctx, wire.MetadataGroup, &delay, err); err != nil {
			return aboutKeyspace(op.keyspaceOp.Name, noEffectError(action, nil, err))
		}
	}
}

// peersBesides returns the peers of all known nodes but one. The result is not nil.
func (c *Client) peersBesides(except *peer) []*peer {
	others := []*peer{}
	for _, addr := range c.routes.Load().allAddrs {
		if p := c.peer(addr); p != nil && p != except {
			others = append(others, p)
		}
	}
	return others
}

// tryLongOp makes one attempt at the node p, on a connection of its own. Each reply before the
// last restarts idle.
func (c *Client) tryLongOp(ctx context.Context, p *peer, op *longOp, idle *idleWatch) error {
	bc, err := c.connectDedicated(ctx, p)
	if err != nil {
		return err
	}

	var sending sync.WaitGroup
	defer sending.Wait()
	defer bc.close()
	// Close the connection if ctx ends before this function returns.
	defer context.AfterFunc(ctx, bc.close)()

	// ops.Once marks an operation that must not be repeated. For such an operation the request
	// alone makes the change, so it may take effect from here on. For an import, upload sets
	// mayTakeEffect at the end of the file.
	op.mayTakeEffect = op.operation().Retry == ops.Once
	q := op.request()
	c.setSeen(q)
	if err := bc.send(ctx, q); err != nil {
		return err
	}

	for {
		idle.awaitNode()
		op.reply, err = bc.receive(ctx)
		switch r := &op.reply; {
		case err != nil:
			return err
		case r.Kind == protocol.ReplyError:
			return r.Err
		case lacksCommand(r):
			// The node is too old to know the command, so it has changed nothing.
			op.mayTakeEffect = false
			return &wire.Error{
				Code:   wire.CodeBadRequest,
				Detail: "the node at " + p.addr + " is too old for this operation: upgrade it",
			}
		case op.isLastReply(r):
			return nil
		case r.Kind == protocol.ReplyKeyspace && op.input != nil && !op.fileTouched:
			// The node is ready for the file.
			op.fileTouched = true
			sending.Go(func() { op.upload(ctx, bc) })
		case r.Kind != protocol.ReplyExport:
			return errUnexpected
		case len(r.Value) > 0:
			// This is a chunk of the export. An empty one is only a keep-alive.
			op.fileTouched = true
			idle.gotChunk() // before the output, which may block
			if _, err := op.output.Write(r.Value); err != nil {
				op.localErr = err
				return err
			}
		}
		idle.gotChunk()
	}
}

// isLastReply reports whether r has the result of op.
func (op *longOp) isLastReply(r *protocol.Reply) bool {
	if r.Kind == protocol.ReplyKeyspace {
		return !r.More
	}
	return r.Kind == protocol.ReplyCommand && op.command != ""
}

// upload sends the file in chunks, and then an empty chunk to end it. It ignores a failure of the
// connection, which tryLongOp meets when it reads the next reply.
func (op *longOp) upload(ctx context.Context, bc *bareConn) {
	send := func(chunk []byte) error {
		return bc.send(ctx, &protocol.Request{Kind: protocol.KindPiece, ID: 1, Value: chunk})
	}
	chunk := make([]byte, protocol.MaxPieceBytes)
	for {
		n, readErr := op.input.Read(chunk)
		if n > 0 {
			if err := send(chunk[:n]); err != nil {
				return
			}
		}
		if readErr == io.EOF {
			op.mayTakeEffect = true
			_ = send(nil)
			return
		}
		if readErr != nil {
			op.localErr = readErr
			bc.close()
			return
		}
	}
}
