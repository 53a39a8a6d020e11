package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/client"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// followInterval is how often --wait polls the status.
const followInterval = 200 * time.Millisecond

// follow polls the status until look reports done or ctx ends, and prints look's line whenever it changes. Lines go to stderr,
// because stdout has the result.
func (c connection) follow(ctx context.Context, sh *shell, look func(client.Status) (said string, done bool)) error {
	defer surviveBrokenPipes()()
	last := ""
	for {
		st, err := c.Status(ctx)
		if err != nil {
			return unfinished(last, err)
		}
		said, done := look(st)
		if said != last {
			last = said
			fmt.Fprintln(sh.err, said)
		}
		if done {
			return nil
		}
		if err := syncutil.Sleep(ctx, followInterval); err != nil {
			return unfinished(last, err)
		}
	}
}

// unfinished reports a committed change that was not seen to finish. It avoids the exit code of a timeout, which promises that
// nothing was written.
func unfinished(last string, err error) error {
	if last != "" {
		err = fmt.Errorf("%s: %w", last, err)
	}
	return &exitError{exitUnknown, "under_way", fmt.Errorf("agreed on, but not seen to end: %w", err), "it goes on by itself: look again, or wait longer with --timeout"}
}

// printNode prints the node as JSON like member list, or else the line said.
func (c connection) printNode(ctx context.Context, sh *shell, id wire.NodeID, said string) error {
	return c.print(ctx, sh, said, func(st client.Status) any {
		i := slices.IndexFunc(st.Nodes, func(n client.NodeStatus) bool { return n.ID == id })
		if i < 0 {
			return client.NodeStatus{ID: id} // the node that answered now has not heard of it yet
		}
		return st.Nodes[i]
	})
}

// printGroup prints the group as JSON like group list, or else the line said. known has its id, its name if it is a keyspace, and
// any leader that was just confirmed: a node without a replica would not know it.
func (c connection) printGroup(ctx context.Context, sh *shell, known client.GroupStatus, said string) error {
	return c.print(ctx, sh, said, func(st client.Status) any {
		i := slices.IndexFunc(st.Groups, func(g client.GroupStatus) bool { return g.ID == known.ID })
		if i < 0 {
			return known
		}
		st.Groups[i].Leader, st.Groups[i].Keyspace = cmp.Or(st.Groups[i].Leader, known.Leader), known.Keyspace
		return st.Groups[i]
	})
}

func (c connection) print(ctx context.Context, sh *shell, said string, pick func(client.Status) any) error {
	if c.mode != "json" {
		return sh.doneAs(c.mode, said, nil)
	}
	return sh.done(said, func() error {
		st, err := c.Status(ctx) // without a status, pick still gives the id
		return errors.Join(err, printJSON(sh.out, pick(st)))
	})
}
