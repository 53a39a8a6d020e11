package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/preflight"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"

	"github.com/urfave/cli/v2"
)

// MemberCommand returns the command "flotilla member", whose subcommands list, add, drain and
// remove nodes.
//
// A drain moves all replicas off a node, which stays a member. A removal does the same, and then
// takes the node out of the cluster. The cluster does both in the background, so with --wait the
// command polls the cluster's status until the work is done.
//
// Both can leave the cluster with less redundancy. The command describes that in a shell.Loss,
// whose Costs are sentences for the user. ConfirmAndRun asks the user before it acts if there are
// any costs, unless Loss.Yes is set.
func MemberCommand(sh *shell.Shell) *cli.Command {
	subcommand := func(
		name, args, usage string,
		run func(context.Context, *cmdline.Settings) error,
		flags ...cli.Flag,
	) *cli.Command {
		return &cli.Command{
			Name:      name,
			ArgsUsage: args,
			Usage:     usage,
			Flags:     connect.Flags(flags...),
			Action:    cmdline.Action(run),
		}
	}
	wait := cmdline.Toggle("wait", "wait until it is done, up to --timeout, and print the progress")
	return &cli.Command{
		Name: "member", Usage: "list, add, drain and remove nodes",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "list the nodes", Flags: connect.Flags(),
				Action: cmdline.Action(statusAction(sh, func(c connect.Connection, st client.Status) error {
					return shell.PrintRows(sh, c.Mode, st.Nodes, nodeTable(sh, st.Nodes))
				})),
			},
			subcommand("add", "ID HOST:PORT",
				"announce a node before it joins; one with a certificate needs no announcement",
				memberAddress(sh, (*client.Client).AddNode, "node %[1]d may join from %[2]s")),
			subcommand("drain", "ID",
				"move all replicas off a node; it stays a member, and --undo cancels a drain or a removal",
				sh.Bind(memberDrain),
				cmdline.Toggle("undo", "let the node have replicas again"), cmdline.Toggle("force",
					"drain even if groups are left with fewer replicas than wanted"), shell.YesFlag(), wait),
			subcommand("remove", "ID", "remove a node permanently; its replicas move first", sh.Bind(memberRemove),
				cmdline.Toggle("unsafe-force",
					"remove the node immediately: groups that lose their quorum stay unavailable, and data that only this node had is lost. "+
						"After a disaster, use 'cluster recover'"),
				cmdline.Toggle("yes", "do not ask; required for --unsafe-force without a terminal"),
				wait),
			subcommand("replace-address", "ID HOST:PORT", "change the peer address of a node",
				memberAddress(
					sh,
					(*client.Client).MoveNode,
					"node %[1]d now has the address %[2]s; start it with --advertise %[3]s, or --listen there",
				)),
			subcommand("can-stop", "[ID...]",
				"check that nodes can stop without loss of quorum; exits with 0 only then",
				sh.Bind(memberCanStop),
				cmdline.Text("zone", "", "check all nodes of these zones, `NAME[,NAME]`")),
			subcommand("token", "",
				"create a join token; it lets one node join without a certificate, once, within ten minutes",
				sh.Bind(memberToken)),
		},
	}
}

// memberAddress returns the action of a subcommand with the arguments ID and HOST:PORT. The action
// passes them to do. message is the format of the line to print on success, and picks its values by
// index from the id, the address, and the address as a word for a shell.
func memberAddress(
	sh *shell.Shell,
	do func(*client.Client, context.Context, wire.NodeID, string) error,
	message string,
) func(context.Context, *cmdline.Settings) error {
	return func(ctx context.Context, s *cmdline.Settings) error {
		id, addr := shell.ReadNodeID(s, 0), s.Args[1]
		if err := cmdline.CheckAddress(addr); err != nil {
			s.Refuse("%w", err)
		}
		return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
			if err := do(c.Client, ctx, id, addr); err != nil {
				return err
			}
			return printNode(ctx, c, sh, id, fmt.Sprintf(message, id, addr, textutil.ShellWord(addr)))
		})
	}
}

// memberDrain runs "flotilla member drain". Unless --force is given, it refuses a drain that would
// leave groups with fewer replicas than they want. If the drain costs redundancy in another way,
// the user has to confirm it.
func memberDrain(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	id := shell.ReadNodeID(s, 0)
	undo := s.On("undo")
	force := s.On("force")
	yes := s.On("yes")
	wait := s.On("wait")
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		if undo {
			if err := c.UndrainNode(ctx, id); err != nil {
				return err
			}
			return printNode(ctx, c, sh, id, fmt.Sprintf("node %d takes replicas again", id))
		}

		message := fmt.Sprintf("node %d is draining; 'member list' shows what is left on it", id)
		drain := c.DrainNodeIfSafe
		if force {
			drain = c.DrainNode
		} else if err := checkDrain(ctx, c, id); err != nil {
			return err
		}

		loss := shell.Loss{Question: fmt.Sprintf("Drain node %d?", id), Yes: yes || force}
		loss.Costs = c.Costs(ctx, func(st *client.Status) []string { return departureCosts(st, id) })
		err := c.ConfirmAndRun(sh, loss, func(ctx context.Context) error {
			return drain(ctx, id)
		})
		// Start a new timeout, so that the time at the prompt does not count.
		ctx, cancel := c.OperationContext()
		defer cancel()
		if err == nil && wait {
			message = fmt.Sprintf("node %d is drained, and stays a member; 'member drain %d --undo' ends that", id, id)
			err = waitFor(ctx, c, sh, func(st client.Status) (string, bool) {
				return drainProgress(st, id)
			})
		}
		if err != nil {
			return err
		}
		return printNode(ctx, c, sh, id, message)
	})
}

// drainProgress returns a line that describes the replicas left on node id, and reports whether
// there are none. The replica of group 0 does not count, because every member keeps one.
func drainProgress(st client.Status, id wire.NodeID) (string, bool) {
	if notYetInStatus(st, id) {
		return fmt.Sprintf("node %d has not heard of node %d yet", st.Node, id), false
	}
	left, leads := 0, 0
	for _, g := range st.Groups {
		if g.ID == wire.MetadataGroup {
			continue
		}
		if hasReplicaOn(g, id) {
			left++
		}
		if g.Leader == id {
			leads++
		}
	}
	return fmt.Sprintf("node %d: %s left, leads %d", id, phrase.Plural(left, "replica"), leads), left == 0
}

// memberRemove runs "flotilla member remove". An ordinary removal moves the node's replicas away
// first, and asks for confirmation only if it has costs, such as less redundancy. A forced removal
// always asks (Loss.Strict).
func memberRemove(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	id := shell.ReadNodeID(s, 0)
	force := s.On("unsafe-force")
	yes := s.On("yes")
	wait := s.On("wait")
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		loss := shell.Loss{Question: fmt.Sprintf("Remove node %d?", id), Strict: force, Yes: yes}
		loss.Rights = c.RenewalWarnings(ctx)
		remove := (*client.Client).RemoveNode
		message := fmt.Sprintf("node %d is being removed; 'member list' shows the progress", id)
		var rule preflight.Rule
		if force {
			rule = preflight.Removal(id)
			if err := c.Guard(rule); err != nil {
				return err
			}
			if err := warnForcedRemoval(c, sh, id); err != nil {
				return err
			}
			loss.Question = fmt.Sprintf("remove node %d by force?", id)
			remove = (*client.Client).ForceRemoveNode
			message = fmt.Sprintf("node %d is out of the cluster", id)
		} else {
			loss.Costs = c.Costs(ctx, func(st *client.Status) []string {
				return departureCosts(st, id)
			})
		}

		err := c.ConfirmGuarded(sh, loss, rule, func(ctx context.Context, c *client.Client) error {
			return remove(c, ctx, id)
		})
		// Start a new timeout, so that the time at the prompt does not count.
		ctx, cancel := c.OperationContext()
		defer cancel()
		if err == nil && wait {
			message = fmt.Sprintf("node %d has left the cluster", id)
			err = waitFor(ctx, c, sh, func(st client.Status) (string, bool) {
				return removalProgress(st, id)
			})
		}
		if err != nil {
			return err
		}
		// With either flag, the node has left the cluster by now. After printing the result, warn
		// of any nodes that have not confirmed that they know of the removal.
		if force || wait {
			defer c.WarnUnconfirmed(sh)
		}
		return printNode(ctx, c, sh, id, message)
	})
}

// removalProgress returns a line that describes the progress of the removal of node id, and reports
// whether the removal is complete.
func removalProgress(st client.Status, id wire.NodeID) (string, bool) {
	if notYetInStatus(st, id) {
		return fmt.Sprintf("node %d has not heard of node %d yet", st.Node, id), false
	}
	for _, n := range st.Nodes {
		if n.ID == id && n.State != "removed" {
			left := phrase.Plural(n.Replicas, "replica")
			return fmt.Sprintf("node %d is %s: %s left, leads %d", id, n.State, left, n.Leads), false
		}
	}
	return fmt.Sprintf("node %d is removed", id), true
}

// notYetInStatus reports whether the node that has supplied st does not know yet that node id has
// joined. A removed node stays in st.Nodes until that list is full. So if the list is not full and
// lacks id, the reason cannot be a removal.
func notYetInStatus(st client.Status, id wire.NodeID) bool {
	return len(st.Nodes) < protocol.MaxNodes &&
		!slices.ContainsFunc(st.Nodes, func(n client.NodeStatus) bool { return n.ID == id })
}

func hasReplicaOn(g client.GroupStatus, id wire.NodeID) bool {
	return slices.Contains(g.Voters, id) || slices.Contains(g.Learners, id)
}

func memberToken(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		token, err := c.JoinToken(ctx)
		if err != nil {
			return err
		}
		// The token is a secret. If the output is redirected to a new file, let only its owner
		// read it.
		shell.KeepPrivate(sh.Out)
		return sh.Show(c.Mode, strings.TrimSpace(token), map[string]string{"token": token})
	})
}
