package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/preflight"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"

	"github.com/urfave/cli/v2"
)

// GroupCommand returns "flotilla group".
func GroupCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name: "group", Usage: "list and change Raft groups",
		Subcommands: []*cli.Command{
			{
				Name:  "list",
				Usage: "list the groups, their members, and any moves in progress",
				Flags: connect.Flags(),
				Action: cmdline.Action(statusAction(sh, func(c connect.Connection, st client.Status) error {
					return shell.PrintRows(sh, c.Mode, st.Groups, groupTable(sh, st.Node, st.Groups))
				})),
			},
			{
				Name: "transfer", ArgsUsage: "GROUP NODE",
				Usage: "transfer a group's leadership to another voter; that node leads for as long as leaders stay balanced",
				Flags: connect.Flags(), Action: sh.Action(groupTransfer),
			},
			{
				Name:  "create",
				Usage: "create a group; keys are routed to it only when shards are given to it",
				Flags: connect.Flags(
					cmdline.Text("kind", "", "`NAME` of a state machine kind known to the nodes (default: the key-value store)"),
					cmdline.Text("voters", "",
						"the first nodes, `ID[,ID]` (default: those with the fewest replicas); replicas may be rebalanced later"),
				),
				Action: sh.Action(groupCreate),
			},
			{
				Name:      "delete",
				ArgsUsage: "GROUP",
				Usage:     "delete a group that no keys are routed to; its id is never reused",
				Flags:     connect.Flags(cmdline.Toggle("unsafe-force", connect.ForcedDeletionHelp), shell.YesFlag()),
				Action:    sh.Action(groupDelete),
			},
			{
				Name:      "snapshot",
				ArgsUsage: "GROUP",
				Usage:     "have each replica of a group write a snapshot now; one after the other",
				Flags:     connect.FlagsWithTimeoutHelp("how long to try for each replica, a `DURATION`"),
				Action:    sh.Action(groupSnapshot),
			},
		},
	}
}

func readGroupID(s *cmdline.Settings, arg int) wire.GroupID {
	return wire.GroupID(s.Argument(arg, "group", 0, wire.MaxNumber))
}

func groupTransfer(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	group, node := readGroupID(s, 0), shell.ReadNodeID(s, 1)
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		if err := c.TransferLeader(ctx, group, node); err != nil {
			return clarifyUnknownGroup(c, group, err)
		}
		name := keyspaceOf(c, group)
		return printGroup(
			ctx,
			c,
			sh,
			client.GroupStatus{ID: group, Leader: node, Keyspace: name},
			fmt.Sprintf("node %d leads group %s",
				node, shell.GroupLabel(group, name)),
		)
	})
}

// namedStatus is like Client.Status, but also fills in the names of keyspaces. The plain status
// lacks them, so they are taken from Client.Survey, which asks all nodes. A name that the survey
// misses stays empty. The result may lack all groups but id.
func namedStatus(ctx context.Context, c connect.Connection, id wire.GroupID) (client.Status, error) {
	ctx = selection.With(ctx, selection.Groups(id))
	st, err := c.Status(ctx)
	if slices.ContainsFunc(st.Groups, func(g client.GroupStatus) bool { return g.Kind == catalog.KeyspaceKind }) {
		surveyed, _ := c.Survey(ctx)
		nameOf := surveyed.Names()
		for i := range st.Groups {
			st.Groups[i].Keyspace = nameOf(st.Groups[i].ID)
		}
	}
	return st, err
}

// nameTimeout bounds keyspaceOf. It is short, because the name only makes a message clearer.
const nameTimeout = 3 * time.Second

// keyspaceOf returns the name of the keyspace that is group id. It returns "" if the group is not a
// keyspace, or if the cluster does not answer.
func keyspaceOf(c connect.Connection, id wire.GroupID) string {
	ctx, cancel := context.WithTimeout(c.BaseCtx, min(c.Timeout, nameTimeout))
	defer cancel()
	st, _ := namedStatus(ctx, c, id)
	if i := slices.IndexFunc(st.Groups, func(g client.GroupStatus) bool { return g.ID == id }); i >= 0 {
		return st.Groups[i].Keyspace
	}
	return ""
}

// clarifyUnknownGroup replaces an unknown_group error by a clearer one if the cluster's status
// confirms that the group does not exist. The error alone does not prove that, because it may come
// from a node that has yet to learn of the group. For the same reason the client has retried the
// request until its context expired, so the status is read with a new context.
func clarifyUnknownGroup(c connect.Connection, id wire.GroupID, err error) error {
	if refused, ok := errors.AsType[*client.Error](err); !ok || refused.Code != "unknown_group" {
		return err
	}
	ctx, cancel := c.OperationContext()
	defer cancel()
	st, statusErr := c.Status(selection.With(ctx, selection.Groups(id)))
	if statusErr != nil || slices.ContainsFunc(st.Groups, func(g client.GroupStatus) bool { return g.ID == id }) {
		return err
	}
	return noSuchGroup(id)
}

func noSuchGroup(id wire.GroupID) error {
	return exit.New(
		exit.Precondition,
		fmt.Errorf("the cluster has no group %d", id),
		"list the groups: flotilla group list",
	)
}

func groupCreate(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	kind, voters := s.Text("kind"), readNodeIDs(s, "voters")
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		group, err := c.CreateGroup(ctx, kind, voters)
		if err != nil {
			return err
		}
		return printGroup(ctx, c, sh, client.GroupStatus{ID: group}, fmt.Sprintf("group %d is created", group))
	})
}

// readNodeIDs reads the flag name as a list of node ids, and returns them sorted. It records any
// mistake in s.
func readNodeIDs(s *cmdline.Settings, name string) (ids []wire.NodeID) {
	x := s.Find(name)
	for _, part := range s.Items(x) {
		n, err := strconv.ParseUint(part, 10, 64)
		if err != nil || n == 0 || n > uint64(wire.MaxNodeID) {
			s.Invalid(x, "%q is not a node id", part)
			continue
		}
		if slices.Contains(ids, wire.NodeID(n)) {
			s.Invalid(x, "node %d is listed twice", n)
		}
		ids = append(ids, wire.NodeID(n))
	}
	slices.Sort(ids)
	return ids
}

func groupDelete(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	group := readGroupID(s, 0)
	yes := s.On("yes")
	remove := (*client.Client).DeleteGroup
	var rule preflight.Rule
	if s.On("unsafe-force") {
		rule = preflight.GroupDeletion(group)
		remove = (*client.Client).ForceDeleteGroup
	}

	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		if err := c.Guard(rule); err != nil {
			return err
		}

		ctx, cancel := c.OperationContext()
		defer cancel()
		loss := shell.Loss{Question: fmt.Sprintf("Delete group %d for good?", group), Yes: yes}
		// The confirmation prompt shows two lists: Deletions, for data that is destroyed, and
		// Costs, for losses such as that of redundancy. c.Costs fetches the cluster's status and
		// passes it to the callback. Here the callback uses it only to describe the deletion, and
		// returns no cost. If the status cannot be fetched, c.Costs returns a cost that says so.
		var deletions []string
		loss.Costs = c.Costs(selection.With(ctx, selection.Groups(group)), func(st *client.Status) []string {
			deletions = describeDeletedData(st, group)
			return nil
		})
		loss.Deletions = deletions

		err := c.ConfirmGuarded(sh, loss, rule, func(ctx context.Context, c *client.Client) error {
			return remove(c, ctx, group)
		})
		if err != nil {
			return err
		}
		return sh.ShowDone(c.Mode, fmt.Sprintf("group %d is deleted", group), struct {
			ID      wire.GroupID `json:"id"`
			Deleted bool         `json:"deleted"`
		}{group, true})
	})
}

// groupSnapshot asks each replica of a group to write a snapshot. It goes on after a replica fails.
func groupSnapshot(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	group := readGroupID(s, 0)
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		st, err := namedStatus(ctx, c, group)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(st.Groups, func(g client.GroupStatus) bool { return g.ID == group })
		if i < 0 {
			return noSuchGroup(group)
		}
		for _, node := range slices.Concat(st.Groups[i].Voters, st.Groups[i].Learners) {
			if failed := snapshotReplica(c, sh, group, st.Groups[i].Keyspace, node); failed != nil {
				err = errors.Join(err, fmt.Errorf("node %d: %w", node, failed))
			}
		}
		return err
	})
}

func snapshotReplica(
	c connect.Connection,
	sh *shell.Shell,
	group wire.GroupID,
	keyspace string,
	node wire.NodeID,
) error {
	ctx, cancel := c.OperationContext()
	defer cancel()
	r, err := c.Administer(ctx, protocol.Admin{Op: protocol.OpSnapshot, Group: group, Node: node})
	if err != nil {
		return err
	}
	return sh.ShowDone(
		c.Mode,
		fmt.Sprintf("node %d has a snapshot of group %s at index %s", node, shell.GroupLabel(group, keyspace), r.Text),
		struct {
			Group wire.GroupID `json:"group"`
			Node  wire.NodeID  `json:"node"`
			Index json.Number  `json:"index"`
		}{group, node, json.Number(r.Text)},
	)
}

// describeDeletedData describes the data that deleting group id would destroy. It returns nil for
// group 0 and for keyspaces, which the cluster refuses to delete this way.
func describeDeletedData(st *client.Status, id wire.GroupID) []string {
	for _, g := range st.Groups {
		if g.ID == id && id != wire.MetadataGroup && g.Kind != catalog.KeyspaceKind {
			return []string{fmt.Sprintf("the state of group %d, at log index %d, from its %s",
				id, g.Commit, phrase.Plural(len(g.Voters)+len(g.Learners), "replica"))}
		}
	}
	return nil
}
