package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/recovery/canvass"
	"flotilla/internal/recovery/disaster"
	"flotilla/raft/wire"
	"flotilla/server/survey"

	"github.com/urfave/cli/v2"
)

// groupRecoverCommand returns the command "flotilla group recover".
func groupRecoverCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name: "recover", ArgsUsage: "[GROUP]",
		Usage: "recover only the groups of kv whose quorum was removed; after a disaster, use 'cluster recover', which includes them",
		Flags: recoveryFlags(cmdline.Toggle(
			"accept-empty", "replace a group that has no replica left by an empty one",
		)),
		Action: sh.Action(groupRecover),
	}
}

// groupRecover recovers the groups of kv, the simple store, that have no quorum because most of
// their voters were removed from the cluster. It asks for a plan for each group, has the user
// confirm the losses, and carries the plans out.
//
// One type, ops.GroupRecovery, is both the plan and the result:
//   - Done says that the group has a quorum.
//   - Source is the node with the most up-to-date surviving replica, from which the group is
//     recovered. KeptUpTo is the last log entry that this replica has.
//   - A group without a quorum and without a Source has no replica left. It can only be replaced by
//     an empty group, its Successor.
//   - Backup.Ahead says that the backup has later writes of the group than the survivors have.
func groupRecover(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	var named []wire.GroupID
	if len(s.Args) > 0 {
		named = append(named, readGroupID(s, 0))
	}

	acceptEmpty := s.On("accept-empty")
	dryRun := s.On("dry-run")
	yes := s.On("yes")
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		plans, err := disaster.PlanRemoved(ctx, c.Client, named)
		if err != nil {
			return err
		}

		costs, empty := groupRecoveryCosts(plans)
		loss := shell.Loss{
			Question: "Are the removed nodes stopped, and may any writes that only they have be lost?",
			Costs:    costs,
			Strict:   true,
			Yes:      yes,
		}
		switch {
		case dryRun, len(loss.Costs) == 0:
			// Change nothing, and only print the plans below. Without costs, no group needs a
			// recovery.
		case len(empty) > 0 && !acceptEmpty:
			return exit.New(
				exit.Refused,
				errors.New("nothing was changed: no replica is left of "+survey.Names("group", empty)),
				"'flotilla cluster recover' takes those keys from the backup, if it has them; to go on without them, add --accept-empty",
			)
		default:
			err := sh.ConfirmAndRun(c.BaseCtx, loss, func() error { return recoverGroups(c, plans) })
			if err != nil {
				return err
			}
		}
		return sh.Show(c.Mode, groupRecoveryText(plans), struct {
			Groups []ops.GroupRecovery `json:"groups"`
		}{plans})
	})
}

// groupRecoveryCosts returns a sentence for each loss that the plans would cause. empty lists the
// groups that have no replica left.
func groupRecoveryCosts(plans []ops.GroupRecovery) (costs []string, empty []wire.GroupID) {
	for _, plan := range plans {
		if plan.Backup.Ahead {
			cost := plan.Backup.Describe() + ": 'flotilla cluster recover' takes that instead"
			costs = append(costs, cost)
		}
		switch {
		case plan.Done:
			// The group has its quorum, and loses nothing.
		case plan.Source == wire.NoNode:
			empty = append(empty, plan.Group)
			cost := fmt.Sprintf("group %d loses all its keys: no replica is left", plan.Group)
			costs = append(costs, cost)
		default:
			costs = append(costs, fmt.Sprintf(
				"group %d loses any write after entry %d, the last that node %d has",
				plan.Group,
				plan.KeptUpTo,
				plan.Source,
			))
		}
	}

	return costs, empty
}

// recoverGroups carries out the plans, and overwrites each with its result.
func recoverGroups(c connect.Connection, plans []ops.GroupRecovery) error {
	err := disaster.RecoverRemoved(c.BaseCtx, c.Client, plans, c.Timeout)
	if err == nil || exit.HasCause[*canvass.Refusal](err) {
		return err
	}
	// Replace the usual hint, which may say that nothing has changed.
	failed := exit.Classify(err)
	failed.Hint = "groups with lower numbers may be recovered already: see 'flotilla status', and repeat the command"
	return failed
}

// groupRecoveryText describes the plans, or their results, to the user.
func groupRecoveryText(groups []ops.GroupRecovery) string {
	if len(groups) == 0 {
		return "no group of kv has lost its quorum to removed nodes; nodes that are only down do not count"
	}
	var lines []string
	for _, g := range groups {
		var text string
		switch {
		case g.Successor != 0:
			text = fmt.Sprintf("is replaced by the empty group %d", g.Successor)
		case g.Done && g.Source != wire.NoNode:
			text = fmt.Sprintf("is recovered from node %d, up to entry %d", g.Source, g.KeptUpTo)
		case g.Done:
			text = "has its quorum"
		case g.Source != wire.NoNode:
			text = fmt.Sprintf("can be recovered from node %d, up to entry %d", g.Source, g.KeptUpTo)
		default:
			text = "has no replica left: --accept-empty replaces it by an empty group"
		}

		lines = append(lines, fmt.Sprintf("group %d %s", g.Group, text))
		if g.Backup.Ahead {
			lines = append(lines, g.Backup.Describe())
		}
		if g.NewIncarnation {
			// The recovery has made the backup begin a new life (a separate history).
			lines = append(lines, newLifeText)
		}
	}
	return strings.Join(lines, "\n")
}
