package server

import (
	"context"

	"flotilla/internal/admin/ops"
)

// parts returns the optional parts of the node (backup, links and standby) that are running.
func (s *Server) parts() ops.Parts {
	if s.cfg.parts != nil {
		return s.cfg.parts()
	}
	return ops.Parts{Backup: s.cfg.Backup, Links: s.cfg.Links, Standby: s.cfg.Standby}
}

// partHandlers binds the commands whose handlers the parts register with package ops.
func partHandlers() []handler {
	var list []handler
	for c := range ops.PartCommands() {
		do := func(ctx context.Context, t *task, request any) (any, error) {
			at := ops.Node{
				Parts:              t.conn.server.parts(),
				View:               t.host().View(),
				CheckTakesReplicas: t.checkTakesReplicas,
			}
			return c.Do(ctx, at, request)
		}
		list = append(list, bindCommand(c.Row(), c, do, c.Subject))
	}
	return list
}

// afterLinkCheck returns an operation that calls check, and then do. It is for operations that stop
// a keyspace. A keyspace that is taking over from a source has fenced that source against writes,
// and if it stopped then, nobody would lift the fence.
func afterLinkCheck(
	check func(ops.Links, context.Context, string) error,
	do func(context.Context, *task) error,
) func(context.Context, *task) error {
	return func(ctx context.Context, t *task) error {
		parts := t.conn.server.parts()
		if parts.Links != nil {
			if err := check(parts.Links, ctx, t.keyspace.Name); err != nil {
				return err
			}
		} else if parts.Starting {
			return ops.ErrStarting
		}
		return do(ctx, t)
	}
}
