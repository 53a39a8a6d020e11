package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/raft/wire"

	"github.com/urfave/cli/v2"
)

func memberCommand(sh *shell) *cli.Command {
	node := func(name, args, usage string, run func(context.Context, *cmdline.Settings) error, flags ...cli.Flag) *cli.Command {
		return &cli.Command{Name: name, ArgsUsage: args, Usage: usage, Flags: clientFlags(flags...), Action: cmdline.Action(run)}
	}
	wait := cmdline.Toggle("wait", "until it is done, within --timeout; each step of progress is a line")
	return &cli.Command{
		Name: "member", Usage: "show and change the nodes of the cluster",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "list the nodes", Flags: clientFlags(),
				Action: cmdline.Action(statusAction(sh, func(c connection, st client.Status) error {
					return eachOr(sh, c.mode, st.Nodes, nodeTable(sh, st.Nodes))
				})),
			},
			node("add", "ID HOST:PORT", "announce a node before it joins with serve --join; one with a certificate needs no announcement",
				sh.memberAddress((*client.Client).AddNode, "node %d may join from %s")),
			node("drain", "ID", "take leaderships and replicas from a node, which stays a member; --undo ends it, and a removal under way", sh.memberDrain,
				cmdline.Toggle("undo", "let the node have replicas again"), cmdline.Toggle("force", "although groups are left with fewer replicas than wanted"), yesFlag(), wait),
			node("remove", "ID", "take a node out of the cluster for good, its replicas first", sh.memberRemove,
				cmdline.Toggle("unsafe-force", "at once: groups that lose their quorum by it stay unavailable, and what only this node had is lost"), cmdline.Toggle("yes", "do not ask; --unsafe-force needs it where there is no terminal to ask on"), wait),
			node("replace-address", "ID HOST:PORT", "tell the cluster where a node is dialled from now on",
				sh.memberAddress((*client.Client).MoveNode, "node %d is dialled at %s from now on; start it with --advertise %[2]s, or --listen there")),
			node("can-stop", "[ID...]", "exit with 0 only if no group loses its quorum without these nodes", sh.memberCanStop,
				cmdline.Text("zone", "", "ask for all nodes of these zones, `NAME[,NAME]`")),
			node("token", "", "make a token that lets one node join without a certificate, once, within ten minutes", sh.memberToken),
		},
	}
}

// readNodeID reads argument number arg as a node id.
func readNodeID(s *cmdline.Settings, arg int) wire.NodeID {
	return wire.NodeID(s.Argument(arg, "node", 1, uint64(wire.MaxNodeID)))
}

// memberAddress returns a command that calls do with its arguments ID and HOST:PORT. said formats them for people.
func (sh *shell) memberAddress(do func(*client.Client, context.Context, wire.NodeID, string) error, said string) func(context.Context, *cmdline.Settings) error {
	return func(ctx context.Context, s *cmdline.Settings) error {
		id, addr := readNodeID(s, 0), s.Args[1]
		if err := cmdline.CheckAddress(addr); err != nil {
			s.Refuse("%w", err)
		}
		return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
			if err := do(c.Client, ctx, id, addr); err != nil {
				return err
			}
			return c.printNode(ctx, sh, id, fmt.Sprintf(said, id, addr))
		})
	}
}

func (sh *shell) memberDrain(ctx context.Context, s *cmdline.Settings) error {
	id, undo, force, yes, wait := readNodeID(s, 0), s.On("undo"), s.On("force"), s.On("yes"), s.On("wait")
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		if undo {
			if err := c.UndrainNode(ctx, id); err != nil {
				return err
			}
			return c.printNode(ctx, sh, id, fmt.Sprintf("node %d takes replicas again", id))
		}
		said := fmt.Sprintf("node %d is draining; 'member list' shows what is left on it", id)
		if !force {
			if err := c.checkDrain(ctx, id); err != nil {
				return err
			}
		}
		l := loss{question: fmt.Sprintf("Drain node %d?", id), yes: yes || force}
		l.costs = c.costs(ctx, func(st *client.Status) []string { return departureCosts(st, id) })
		err := c.giveUp(sh, l, func(ctx context.Context) error { return c.DrainNode(ctx, id) })
		ctx, cancel := c.operation() // the time to think does not count
		defer cancel()
		if err == nil && wait {
			said = fmt.Sprintf("node %d is drained, and stays a member; 'member drain %d --undo' ends that", id, id)
			err = c.follow(ctx, sh, func(st client.Status) (string, bool) { return drained(st, id) })
		}
		if err != nil {
			return err
		}
		return c.printNode(ctx, sh, id, said)
	})
}

// drained describes the data replicas left on a node, and reports whether there are none.
func drained(st client.Status, id wire.NodeID) (string, bool) {
	if unheard(st, id) {
		return fmt.Sprintf("node %d has not heard of node %d yet", st.Node, id), false
	}
	left, leads := 0, 0
	for _, g := range st.Groups {
		if g.ID == wire.MetadataGroup {
			continue
		}
		if holds(g, id) {
			left++
		}
		if g.Leader == id {
			leads++
		}
	}
	return fmt.Sprintf("node %d: %d replicas left, leads %d", id, left, leads), left == 0
}

func (sh *shell) memberRemove(ctx context.Context, s *cmdline.Settings) error {
	id, force, yes, wait := readNodeID(s, 0), s.On("unsafe-force"), s.On("yes"), s.On("wait")
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		l := loss{question: fmt.Sprintf("Remove node %d?", id), strict: force, yes: yes}
		remove, said := c.RemoveNode, fmt.Sprintf("node %d is on its way out; 'member list' shows how far", id)
		if force {
			if err := c.tellForcedRemoval(ctx, sh, id); err != nil {
				return err
			}
			l.question, remove, said = fmt.Sprintf("remove node %d by force?", id), c.ForceRemoveNode, fmt.Sprintf("node %d is out of the cluster", id)
		} else {
			l.costs = c.costs(ctx, func(st *client.Status) []string { return departureCosts(st, id) })
		}
		err := c.giveUp(sh, l, func(ctx context.Context) error { return remove(ctx, id) })
		ctx, cancel := c.operation() // the time to think does not count
		defer cancel()
		if err == nil && wait {
			said = fmt.Sprintf("node %d has left the cluster", id)
			err = c.follow(ctx, sh, func(st client.Status) (string, bool) { return removed(st, id) })
		}
		if err != nil {
			return err
		}
		if force || wait { // otherwise the node is still a member
			defer c.warnUnconfirmed(sh)
		}
		return c.printNode(ctx, sh, id, said)
	})
}

// removed describes the progress of a removal, and reports whether it is complete.
func removed(st client.Status, id wire.NodeID) (string, bool) {
	if unheard(st, id) {
		return fmt.Sprintf("node %d has not heard of node %d yet", st.Node, id), false
	}
	for _, n := range st.Nodes {
		if n.ID == id && n.State != "removed" {
			return fmt.Sprintf("node %d is %s: %d replicas left, leads %d", id, n.State, n.Replicas, n.Leads), false
		}
	}
	return fmt.Sprintf("node %d is removed", id), true
}

// unheard reports whether st comes from a node that has not yet heard that node id has joined. That id is missing proves this only
// while the list has room: once it is full, removed nodes are dropped from it.
func unheard(st client.Status, id wire.NodeID) bool {
	return len(st.Nodes) < protocol.MaxNodes && !slices.ContainsFunc(st.Nodes, func(n client.NodeStatus) bool { return n.ID == id })
}

func holds(g client.GroupStatus, id wire.NodeID) bool {
	return slices.Contains(g.Voters, id) || slices.Contains(g.Learners, id)
}

func (sh *shell) memberToken(ctx context.Context, s *cmdline.Settings) error {
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		token, err := c.JoinToken(ctx)
		if err != nil {
			return err
		}
		keepPrivate(sh.out)
		return sh.show(c.mode, strings.TrimSpace(token), map[string]string{"token": token})
	})
}
