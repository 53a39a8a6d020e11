package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"

	"github.com/urfave/cli/v2"
)

// recoveryFlags are the flags of a command that recovers a group, with one of its own.
func recoveryFlags(own cli.Flag) []cli.Flag {
	flags := connect.Flags(
		own,
		cmdline.Toggle("dry-run", "only check, and show what would be kept and lost"),
		cmdline.Toggle("yes", "confirm; needed where there is no terminal to ask on"),
	)
	timeout := slices.IndexFunc(flags, func(f cli.Flag) bool { return f.Names()[0] == "timeout" })
	flags[timeout] = cmdline.Text("timeout", "1m", "`DURATION` to wait for the checks, and again for the recovery")
	return flags
}

func recoverCommand(sh *shell.Shell) *cli.Command {
	flags := recoveryFlags(cmdline.Text("gone", "", "the nodes that are gone for good, `ID[,ID]`; they can never return"))
	return &cli.Command{
		Name: "recover", Usage: "bring group 0 back after it has lost its quorum for good, while the keyspaces go on",
		Flags: flags, Action: sh.Action(clusterRecover),
	}
}

func readGone(s *cmdline.Settings) (gone ops.LostNodes) {
	x := s.Find("gone")
	if x.Value == "" {
		s.Refuse("--gone is required: name the nodes that are gone for good, such as --gone 1,2,3")
	}
	for _, item := range s.Items(x) {
		id, err := strconv.ParseUint(item, 10, 64)
		if err != nil || id == 0 || id > uint64(wire.MaxNodeID) {
			s.Invalid(x, "%.40q is not the id of a node", item)
		}
		gone.Nodes = append(gone.Nodes, wire.NodeID(id))
	}
	slices.Sort(gone.Nodes)
	gone.Nodes = slices.Compact(gone.Nodes)
	return gone
}

// recoveryReport is the output in JSON.
type recoveryReport struct {
	ops.Recovery
	MayBeMissing string   `json:"may_be_missing"`
	Next         []string `json:"next"`
}

func clusterRecover(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	gone, dryRun, yes := readGone(s), s.On("dry-run"), s.On("yes")
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		plan, err := ops.PlanRecovery.Call(ctx, c, gone)
		if e, ok := errors.AsType[*client.Error](err); ok && e.Hint == "" {
			e.Hint = "see which nodes there are: flotilla member list"
		}
		if err != nil {
			return err
		}
		r := plan
		if !dryRun && !plan.Done {
			if !yes && sh.Interactive {
				fmt.Fprintf(sh.Err, "%s\n\n", recoveryText(&plan))
			}
			l := shell.Loss{Strict: true, Yes: yes, Costs: []string{fmt.Sprintf("group 0 loses any change after entry %d", plan.KeptUpTo)}}
			l.Question = fmt.Sprintf("Shut out nodes %s for ever, and recover group 0 without them?", ops.NodeList(plan.Gone))
			err := c.ConfirmAndRun(sh, l, func(ctx context.Context) (err error) {
				if r, err = ops.Recover.Call(ctx, c, gone); wire.CodeOf(err) == wire.CodeUnsafe { // the usual hint says that nothing has changed
					return exit.New(exit.Refused, err, "the named nodes may be shut out already: keep them off, and repeat the command")
				}
				return err
			})
			if err != nil {
				return err
			}
			r.Source, r.Finalizes = plan.Source, plan.Finalizes
		}
		return sh.Show(c.Mode, recoveryText(&r), recoveryReport{r, mayBeMissing(&r), afterRecovery(&r)})
	})
}

func recoveryText(r *ops.Recovery) string {
	lines := []string{fmt.Sprintf("group 0 can be recovered from node %d: nodes %s would go on, and nodes %s be shut out", r.Source,
		ops.NodeList(r.Survivors), ops.NodeList(r.Gone))}
	if r.Done {
		lines[0] = fmt.Sprintf("group 0 is recovered: nodes %s are shut out, the epoch is %d, and new groups are numbered from %d",
			ops.NodeList(r.Gone), r.Epoch, r.FirstFree)
	}
	if r.Finalizes {
		lines = append(lines, "this finalizes the upgrade: no node can go back to a version before 0.4")
	}
	lines = append(lines, "may be missing: "+mayBeMissing(r),
		fmt.Sprintf("keyspaces and other groups: %d with their majority, %d without", r.Serving, uint64(len(r.WithoutQuorum))+r.MoreWithoutQuorum))
	if len(r.WithoutQuorum) > 0 {
		t := shell.NewTable("group", "keyspace", "replicas left at")
		for _, g := range r.WithoutQuorum {
			t.Row(g.ID, cmp.Or(g.Keyspace, "-"), cmp.Or(ops.NodeList(g.Survivors), "-"))
		}
		lines = append(lines, "", t.String(), "")
	}
	for _, step := range afterRecovery(r) {
		lines = append(lines, "next: "+step)
	}
	return strings.Join(lines, "\n")
}

func mayBeMissing(r *ops.Recovery) string {
	text := fmt.Sprintf("changes after entry %d of group 0, which no survivor has received: keyspaces that were created, restored, suspended or "+
		"deleted, revocations, trust, settings and members", r.KeptUpTo)
	if r.NewestKeyspace != "" {
		text += "; the newest keyspace that is kept is " + escape.Line(r.NewestKeyspace)
	}
	return text
}

// afterRecovery returns what the operator has to do once group 0 is back.
func afterRecovery(r *ops.Recovery) []string {
	steps := []string{"after the recovery, check 'keyspace list', 'keyspace access', 'cert revoked' and 'cluster get', and repeat the changes that are missing"}
	if slices.ContainsFunc(r.WithoutQuorum, func(g ops.GroupWithoutQuorum) bool { return g.Keyspace != "" }) {
		steps = append(steps, "bring back each keyspace without a majority from the backup with 'keyspace restore NAME', or from a replica that is left "+
			"with 'keyspace export NAME FILE --stale' and 'keyspace restore NAME --from FILE'")
	}
	if slices.ContainsFunc(r.WithoutQuorum, func(g ops.GroupWithoutQuorum) bool { return g.Keyspace == "" }) {
		steps = append(steps, "bring back the groups of kv without a majority with 'group recover'; until then status says unavailable, even if you do not use kv")
	}
	if len(r.Unknown) > 0 {
		steps = append(steps, fmt.Sprintf("the catalog does not know groups %v, whose replicas stay on the disks: 'offline dump' shows them", r.Unknown))
	}
	return steps
}
