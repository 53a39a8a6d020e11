package server

import (
	"context"

	"flotilla/internal/admin/ops"
	"flotilla/internal/util/inner"
)

// parts returns the optional parts of the node (backup, links and standby) that are running.
func (t *task) parts() ops.Parts {
	cfg := &t.conn.server.cfg
	if find := *inner.Of(&cfg.findParts); find != nil {
		return find(t.seen)
	}
	return ops.Parts{Backup: cfg.Backup, Links: cfg.Links, Standby: cfg.Standby}
}

// partHandlers returns the server's handlers for the administrative commands of the optional parts.
// This package does not import those parts, so each part registers its own functions with package
// ops. A handler returned here only calls such a function, through c.Do.
func partHandlers() []handler {
	var list []handler
	for c := range ops.PartCommands() {
		do := func(ctx context.Context, t *task, request any) (any, error) {
			// at is what the part's function may use of the node that serves the request.
			at := ops.Node{
				Parts:              t.parts(),
				View:               t.host().View(),
				CheckTakesReplicas: t.checkTakesReplicas,
			}
			return c.Do(ctx, at, request)
		}
		// c.Row is the command's entry in the table of operations. c decodes the request and
		// encodes the reply, and c.Subject tells the audit log what the request names.
		list = append(list, bindCommand(c.Row(), c, do, c.Subject))
	}
	return list
}

// afterLinkCheck returns an operation that first calls check with the keyspace's name, and calls do
// only if check returns nil. It wraps the operations that delete or suspend a keyspace.
//
// A keyspace may have a link to a source. While it takes over from that source, it has made the
// source refuse writes. If the keyspace stopped then, nobody would let the source take writes
// again.
func afterLinkCheck(
	check func(ops.Links, context.Context, string) error,
	do func(context.Context, *task) error,
) func(context.Context, *task) error {
	return func(ctx context.Context, t *task) error {
		parts := t.parts()
		if parts.Links != nil {
			if err := check(parts.Links, ctx, t.keyspace.Name); err != nil {
				return err
			}
		} else if parts.Starting {
			// The part that manages links has yet to start, so the check cannot be made now.
			// In a program without that part, do runs unchecked.
			return ops.ErrStarting
		}
		return do(ctx, t)
	}
}
