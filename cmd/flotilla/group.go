package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/raft/wire"
)

func groupCommand(sh *shell) *cli.Command {
	return &cli.Command{
		Name: "group", Usage: "show and change the groups of the cluster",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "list the groups, and where those that move are going", Flags: clientFlags(),
				Action: cmdline.Action(statusAction(sh, func(c connection, st client.Status) error {
					return eachOr(sh, c.mode, st.Groups, groupTable(sh, st.Node, st.Groups))
				})),
			},
			{
				Name: "transfer", ArgsUsage: "GROUP NODE", Usage: "hand the leadership of a group to another voter, which is preferred as long as leaderships stay spread",
				Flags: clientFlags(), Action: cmdline.Action(sh.groupTransfer),
			},
			{
				Name: "create", Usage: "make a group; keys are routed to it only when shards are given to it",
				Flags: clientFlags(
					cmdline.Text("kind", "", "`NAME` of a kind of state machines that the nodes know (default: the key-value store)"),
					cmdline.Text("voters", "",
						"the first nodes, `ID[,ID]` (default: those with the fewest replicas); placement goes on from there"),
				),
				Action: cmdline.Action(sh.groupCreate),
			},
			{
				Name: "delete", ArgsUsage: "GROUP", Usage: "end a group that no keys are routed to; its id never comes back",
				Flags: clientFlags(cmdline.Toggle("unsafe-force", forcedDeletion), yesFlag()), Action: cmdline.Action(sh.groupDelete),
			},
			groupRecoverCommand(sh),
			{
				Name: "snapshot", ArgsUsage: "GROUP", Usage: "have each replica of a group write a snapshot now, one after the other",
				Flags: patientFlags("how long to try for each replica, a `DURATION`"), Action: cmdline.Action(sh.groupSnapshot),
			},
		},
	}
}

func readGroupID(s *cmdline.Settings, arg int) wire.GroupID {
	return wire.GroupID(s.Argument(arg, "group", 0, wire.MaxNumber))
}

func (sh *shell) groupTransfer(ctx context.Context, s *cmdline.Settings) error {
	group, node := readGroupID(s, 0), readNodeID(s, 1)
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		if err := c.TransferLeader(ctx, group, node); err != nil {
			return c.unknownGroup(group, err)
		}
		name := c.keyspaceOf(group)
		return c.printGroup(ctx, sh, client.GroupStatus{ID: group, Leader: node, Keyspace: name}, fmt.Sprintf("node %d leads group %s", node, groupLabel(group, name)))
	})
}

// namedStatus is Client.Status with the names of keyspaces in its groups. Only a survey has those, and a name that it misses stays empty.
func (c connection) namedStatus(ctx context.Context) (client.Status, error) {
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

// nameTimeout bounds the search for a name that only adorns a message.
const nameTimeout = 3 * time.Second

// keyspaceOf returns the name of a group, or "" if it is no keyspace or the cluster does not tell.
func (c connection) keyspaceOf(id wire.GroupID) string {
	ctx, cancel := context.WithTimeout(c.base, min(c.timeout, nameTimeout))
	defer cancel()
	st, _ := c.namedStatus(ctx)
	if i := slices.IndexFunc(st.Groups, func(g client.GroupStatus) bool { return g.ID == id }); i >= 0 {
		return st.Groups[i].Keyspace
	}
	return ""
}

// unknownGroup replaces an unknown_group error by a clearer one if the status confirms that the group does not exist. The
// client retries that refusal until the timeout, because another node might know the group.
func (c connection) unknownGroup(id wire.GroupID, err error) error {
	if refused, ok := errors.AsType[*client.Error](err); !ok || refused.Code != "unknown_group" {
		return err
	}
	ctx, cancel := c.operation()
	defer cancel()
	st, asked := c.Status(ctx)
	if asked != nil || slices.ContainsFunc(st.Groups, func(g client.GroupStatus) bool { return g.ID == id }) {
		return err
	}
	return noSuchGroup(id)
}

func noSuchGroup(id wire.GroupID) error {
	return fail(exitPrecondition, fmt.Errorf("the cluster has no group %d", id), "see what there is: flotilla group list")
}

func (sh *shell) groupCreate(ctx context.Context, s *cmdline.Settings) error {
	kind, voters := s.Text("kind"), readNodeIDs(s, "voters")
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		group, err := c.CreateGroup(ctx, kind, voters)
		if err != nil {
			return err
		}
		return c.printGroup(ctx, sh, client.GroupStatus{ID: group}, fmt.Sprintf("group %d is made", group))
	})
}

// readNodeIDs reads a list of node ids.
func readNodeIDs(s *cmdline.Settings, name string) (ids []wire.NodeID) {
	x := s.Find(name)
	for _, part := range s.Items(x) {
		n, err := strconv.ParseUint(part, 10, 64)
		if err != nil || n == 0 || n > uint64(wire.MaxNodeID) {
			s.Fault(x, "%q is no node id", part)
			continue
		}
		if slices.Contains(ids, wire.NodeID(n)) {
			s.Fault(x, "node %d is listed twice", n)
		}
		ids = append(ids, wire.NodeID(n))
	}
	slices.Sort(ids)
	return ids
}

// forcedDeletion describes --unsafe-force of the commands that delete.
const forcedDeletion = "also if the group has no quorum: replicas that run but are cut off may go on taking writes, which are lost"

func (sh *shell) groupDelete(ctx context.Context, s *cmdline.Settings) error {
	group, yes, remove := readGroupID(s, 0), s.On("yes"), (*client.Client).DeleteGroup
	if s.On("unsafe-force") {
		remove = (*client.Client).ForceDeleteGroup
	}
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		l := loss{question: fmt.Sprintf("Delete group %d for good?", group), yes: yes}
		l.costs = c.costs(ctx, func(st *client.Status) []string { return groupCosts(st, group) })
		if err := c.giveUp(sh, l, func(ctx context.Context) error { return remove(c.Client, ctx, group) }); err != nil {
			return err
		}
		return sh.doneAs(c.mode, fmt.Sprintf("group %d is deleted", group), struct {
			ID      wire.GroupID `json:"id"`
			Deleted bool         `json:"deleted"`
		}{group, true})
	})
}

// groupSnapshot asks every replica, even after one has failed.
func (sh *shell) groupSnapshot(ctx context.Context, s *cmdline.Settings) error {
	group := readGroupID(s, 0)
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		st, err := c.namedStatus(ctx)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(st.Groups, func(g client.GroupStatus) bool { return g.ID == group })
		if i < 0 {
			return noSuchGroup(group)
		}
		for _, node := range slices.Concat(st.Groups[i].Voters, st.Groups[i].Learners) {
			if failed := c.snapshotReplica(sh, group, st.Groups[i].Keyspace, node); failed != nil {
				err = errors.Join(err, fmt.Errorf("node %d: %w", node, failed))
			}
		}
		return err
	})
}

func (c connection) snapshotReplica(sh *shell, group wire.GroupID, keyspace string, node wire.NodeID) error {
	ctx, cancel := c.operation()
	defer cancel()
	r, err := c.Administer(ctx, protocol.Admin{Op: protocol.OpSnapshot, Group: group, Node: node})
	if err != nil {
		return err
	}
	return sh.doneAs(c.mode, fmt.Sprintf("node %d has a snapshot of group %s at index %s", node, groupLabel(group, keyspace), r.Text), struct {
		Group wire.GroupID `json:"group"`
		Node  wire.NodeID  `json:"node"`
		Index json.Number  `json:"index"`
	}{group, node, json.Number(r.Text)})
}
