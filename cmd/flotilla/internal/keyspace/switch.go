package keyspace

import (
	"context"
	"fmt"
	"time"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/restore"
	"flotilla/internal/operator/failover"

	"flotilla/raft/wire"
	"github.com/urfave/cli/v2"
)

const (
	// strictYesHelp describes --yes for the commands that always need a confirmation.
	strictYesHelp = "confirm; required without a terminal"
	// finishCost and ignoreWritersCost tell the user, before the confirmation, what "keyspace
	// finish" and --ignore-writers give up.
	finishCost        = "nothing will fence the source again, or report that it takes writes"
	ignoreWritersCost = "a client that stays at an etcd can still renew and read its lock there, while another takes it here"
)

// switchCommand returns the command "flotilla keyspace switch".
//
// A keyspace can follow a source. The keyspace's link to the source keeps the two equal. The link
// ends in two steps:
//  1. "keyspace switch" runs checks, and then lets the keyspace take the writes. A planned switch
//     first fences the source, which makes it read-only. A promotion (--source-lost) goes ahead
//     without the source, and loses the writes that the keyspace lacks.
//  2. "keyspace finish" removes the link. Until then the cluster keeps watching that the source
//     stays fenced.
//
// With --all, both commands act on all keyspaces that follow one site, which is another cluster.
//
// Both ask the user for confirmation, and list their costs. A cost is a sentence that says what the
// user gives up.
func switchCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:      "switch",
		ArgsUsage: "[NAME]",
		Usage:     "make the source read-only, and let the keyspace take the writes",
		Flags: connect.FlagsWithTimeoutHelp(connect.TransferTimeoutHelp,
			cmdline.Toggle("all", "fail over: switch all keyspaces of the site whose standby this cluster is"),
			followingFlag(),
			cmdline.Toggle("partial", "with --all, switch the keyspaces that pass their checks even if others do not"),
			cmdline.Toggle("dry-run", "only run the checks; they change no data, but etcd commits a few entries and logs a harmless error about a lease"),
			cmdline.Text("quiet-period", "1m", "how long the source must have had no writers of its own, a `DURATION`"),
			cmdline.Toggle(
				"ignore-writers",
				"switch even if the source has writers, which keep their locks at an etcd; "+
					"with --source-lost, promote even if unreachable members may be taking writes",
			),
			cmdline.Toggle("source-lost", "promote a standby without its source, which loses the writes that it lacks"),
			cmdline.Text("bump-revision", "", "with --source-lost, raise the revision by at least `N` (default: as a restore does)"),
			cmdline.Toggle("yes", strictYesHelp)),
		Action: sh.Action(keyspaceSwitch),
	}
}

func finishCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:      "finish",
		ArgsUsage: "[NAME]",
		Usage:     "end the link to the source after a switch; the source stays fenced",
		Flags: connect.FlagsWithTimeoutHelp(connect.TransferTimeoutHelp, cmdline.Toggle("yes", strictYesHelp),
			cmdline.Toggle("all", "end the links of all keyspaces that have switched from the site"), followingFlag(),
			cmdline.Toggle("force", "finish even if the source is not known to be fenced, or has writes that the keyspace lacks")),
		Action: sh.Action(keyspaceFinish),
	}
}

// readSwitch builds the request from the command line. Its Keyspace is empty with --all. Mistakes
// are recorded in s, such as --following or --partial without --all.
func readSwitch(s *cmdline.Settings) ops.SwitchRequest {
	q := ops.SwitchRequest{
		Keyspace:      readNameOrAll(s, "following", "partial"),
		IgnoreWriters: s.On("ignore-writers"),
		SourceLost:    s.On("source-lost"),
		Bump:          int64(s.Number("bump-revision", 1, restore.MaxBumpRevision)),
	}
	if s.Given("quiet-period") {
		q.QuietMS = uint32(s.Duration("quiet-period", 100*time.Millisecond, 24*time.Hour).Milliseconds())
	}
	if q.Bump != 0 && !q.SourceLost {
		s.Invalid(s.Find("bump-revision"), "it needs --source-lost, because a planned switch keeps the revision")
	}
	return q
}

// keyspaceSwitch runs "flotilla keyspace switch".
func keyspaceSwitch(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	q := readSwitch(s)
	dryRun := s.On("dry-run")
	yes := s.On("yes")
	// The name is empty with --all.
	if q.Keyspace == "" {
		return switchAll(ctx, sh, s, q)
	}

	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		err := c.About(sh, yes || dryRun, q.Keyspace)
		if err != nil {
			return err
		}
		group, err := linkedGroup(ctx, c, q.Keyspace)
		if err != nil {
			return err
		}
		q.For = group
		command := ops.Switch
		if dryRun {
			command = ops.PlanSwitch
		} else if !yes {
			if err := confirmSwitch(c, sh, &q); err != nil {
				return err
			}
		}
		r, err := callSwitch(sh, c, command, q, "the cluster checks the source, and watches it for writers")
		if err != nil {
			return err
		}
		return printSwitch(sh, c.Mode, shownSwitch{Name: q.Keyspace, DryRun: dryRun, Switchover: r})
	})
}

// callSwitch sends a switch or its dry run, unless it would give up a source that answers this
// machine. work says what the cluster does meanwhile.
func callSwitch(
	sh *shell.Shell,
	c connect.Connection,
	command ops.Command[ops.SwitchRequest, ops.Switchover],
	q ops.SwitchRequest,
	work string,
) (ops.Switchover, error) {
	check := failover.Preflight{Standby: c, Certificate: c.Certificate}
	return check.Guard(c.BaseCtx, q, func() (ops.Switchover, error) {
		return callWithLinkProgress(sh, c, command, q.Keyspace, q, work)
	})
}

// linkedGroup returns the group that an order about the link of a keyspace should name, so that the
// order has no effect on a later copy. Call it before a question, which may stay open for days. It
// returns 0 without an error if the node's version or the upgrade level lets no order name a group.
func linkedGroup(ctx context.Context, c ops.Sender, name string) (wire.GroupID, error) {
	l, err := ops.ShowLink.Call(ctx, c, ops.KeyspaceRequest{Keyspace: name})
	return l.Group, err
}

// confirmSwitch asks the user to confirm, and lists what the switch costs. For a promotion it first
// asks the cluster in a dry run what would be lost. A planned switch gets no dry run, because it
// loses nothing, and its checks take too long to run twice. After a dry run, q names the copy that
// was checked.
func confirmSwitch(c connect.Connection, sh *shell.Shell, q *ops.SwitchRequest) error {
	loss := shell.Loss{Question: "Switch to keyspace " + q.Keyspace + "?", Costs: []string{
		"the source will refuse all writes and fail its health checks; it gets no later writes, so the way back is another migration",
	}}
	if q.IgnoreWriters {
		loss.Costs = append(loss.Costs, ignoreWritersCost)
	}
	// A promotion has its own question, and its costs come from a dry run. Without a terminal
	// nothing can be asked, so the dry run is skipped.
	if q.SourceLost && sh.Interactive {
		plan, err := callSwitch(sh, c, ops.PlanSwitch, *q, "the cluster tries to reach the source")
		if err != nil {
			return err
		}
		if plan.Failure() != nil {
			return printSwitch(sh, c.Mode, shownSwitch{Name: q.Keyspace, Switchover: plan})
		}
		q.For = plan.Group
		loss = shell.Loss{Question: "Promote keyspace " + q.Keyspace + " without its source?", Costs: plan.Notes}
		for _, check := range plan.Checks {
			if check.Verdict == "warning" {
				loss.Costs = append(loss.Costs, check.Detail)
			}
		}
	}
	return sh.ConfirmLoss(c.BaseCtx, loss)
}

// shownSwitch is the JSON output of "keyspace switch".
type shownSwitch struct {
	Name   string `json:"name"`
	DryRun bool   `json:"dry_run"`
	ops.Switchover
}

// printSwitch prints the checks and the outcome. It returns an error if a check has failed.
func printSwitch(sh *shell.Shell, mode string, r shownSwitch) error {
	checks := shell.NewTable("check", "result", "detail")
	for _, c := range r.Checks {
		checks.Row(c.Name, c.Verdict, c.Detail)
	}
	if failure := r.Failure(); failure != nil {
		_ = sh.Show(mode, checks.String(), r) // The refusal matters more than a failed print.
		return exit.Named(exit.Refused, "switch_refused", failure, "do what the failed checks say, then run it again")
	}

	message := fmt.Sprintf("keyspace %s is ready to switch", r.Name)
	if r.Switched {
		message = fmt.Sprintf("keyspace %s has switched, and is at revision %d", r.Name, r.Revision)
	}
	if r.PauseUS > 0 {
		// meanTime formats an average of microseconds. With a count of 1, it formats just
		// this pause.
		message += "; writes paused for " + meanTime(r.PauseUS, 1)
	}

	// Done turns a failure to print into a warning, so that the exit code does not suggest that the
	// switch has failed.
	return sh.Done(message, func() error {
		defer sh.PrintNotes(r.Notes)
		if checks.HasRows() {
			return sh.Show(mode, checks.String()+"\n\n"+message, r)
		}
		return sh.Show(mode, message, r)
	})
}

// keyspaceFinish runs "flotilla keyspace finish". The name is empty with --all.
func keyspaceFinish(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	name := readNameOrAll(s, "following")
	force := s.On("force")
	yes := s.On("yes")
	if name == "" {
		return finishAll(ctx, sh, s)
	}

	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		err := c.About(sh, yes, name)
		if err != nil {
			return err
		}
		group, err := linkedGroup(ctx, c, name)
		if err != nil {
			return err
		}
		q := ops.FinishRequest{Keyspace: name, Force: force, For: group}
		if !yes {
			err := sh.ConfirmLoss(c.BaseCtx, shell.Loss{
				Question: "End the link of keyspace " + name + "?",
				Costs:    []string{finishCost},
			})
			if err != nil {
				return err
			}
		}

		r, err := callWithLinkProgress(sh, c, ops.Finish, name, q, "the cluster checks the fence")
		if err != nil {
			return err
		}

		sh.PrintNotes(r.Notes)
		return sh.ShowDone(c.Mode, "keyspace "+name+" has no source any more", shownFinish{
			Name:     name,
			Done:     true,
			Finished: r,
		})
	})
}

// shownFinish is the JSON output of "keyspace finish" for one keyspace.
type shownFinish struct {
	Name string `json:"name"`
	Done bool   `json:"finished"`
	ops.Finished
	Error string `json:"error,omitzero"`
}
