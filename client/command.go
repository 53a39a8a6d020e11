package client

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

// Command sends an administrative command by its name, and retries as Administer does. request and
// the result are encoded records, whose types package internal/admin/ops declares with the
// command.
//
// During an upgrade, some nodes may run a release that does not know the command. If the node that
// is asked is too old, the others are asked. If all that can be reached are too old, the error is
// ErrUsage.
func (c *Client) Command(ctx context.Context, name string, request []byte) ([]byte, error) {
	// op describes the command in error messages.
	op := ops.Named(name).Action
	if err := ops.CheckRequestSize(request); err != nil {
		return nil, noEffectError(op, nil, err)
	}
	// A command without a time limit runs on a connection of its own, as a longOp. It has no file
	// to download, so that output is discarded.
	if ops.Named(name).Has(ops.Untimed) {
		m := &longOp{command: name, value: request, output: io.Discard}
		err := c.runLongOp(ctx, m)
		return m.reply.Value, err
	}

	q := &protocol.Request{Kind: protocol.KindCommand, Command: name, Value: request}
	r, err := c.change(ctx, q, protocol.ReplyCommand)
	if err != nil {
		return nil, plainUsage(err)
	}
	// keyspaceOutcome turns an outcome such as "no such keyspace" into an error.
	return r.Value, keyspaceOutcome(op, "", &r)
}

// lacksCommand reports whether r says that its node is too old for a command.
func lacksCommand(r *protocol.Reply) bool {
	return r.Kind == protocol.ReplyCommand && r.Outcome == kvwire.Invalid
}

// tryNewerNodes sends the command q to the other nodes, after the node old has turned out to be too
// old for it. It returns the first node that knows the command, and that node's reply or error.
// uncertain says that the attempt has failed, but may have been carried out.
//
// All nodes are dialled in parallel, so that a dead one delays no other. They are asked one at a
// time, so that at most one carries the command out.
func (c *Client) tryNewerNodes(
	ctx context.Context,
	old *peer,
	q *protocol.Request,
) (_ *peer, _ protocol.Reply, uncertain bool, _ error) {
	var dials sync.WaitGroup
	defer dials.Wait()
	dialling, stop := context.WithCancel(ctx)
	defer stop()

	allAddrs := c.routes.Load().allAddrs
	pending := 0
	dialled := make(chan *peer, len(allAddrs))
	for _, addr := range allAddrs {
		if p := c.peer(addr); p != nil && p != old {
			pending++
			dials.Go(func() {
				_, _ = c.connection(dialling, p) // a failure shows below, in p.connected
				dialled <- p
			})
		}
	}

	var unreached []string
	for range pending {
		p := <-dialled
		if cn := p.connected(); cn == nil || c.checkNotShunned(p, cn.bareConn) != nil {
			unreached = append(unreached, p.addr)
		} else if r, uncertain, err := c.try(ctx, p, wire.MetadataGroup, q); !lacksCommand(&r) {
			return p, r, uncertain, err
		}
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		return nil, protocol.Reply{}, false, context.Cause(ctx)
	}
	return nil, protocol.Reply{}, false, allTooOld(unreached)
}

func allTooOld(unreached []string) error {
	detail := "the nodes are too old for this command: upgrade them"
	if len(unreached) > 0 {
		slices.Sort(unreached)
		detail = "the nodes that answered are too old for this command: upgrade them; no answer from " +
			strings.Join(unreached, ", ")
	}
	return &wire.Error{Code: wire.CodeBadRequest, Detail: detail}
}
