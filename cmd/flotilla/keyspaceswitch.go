package main

import (
	"context"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla/catalog/restore"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/internal/admin/ops"
)

const strictYes = "confirm; needed where there is no terminal to ask on"

func switchCommand(sh *shell) *cli.Command {
	return &cli.Command{
		Name: "switch", ArgsUsage: "NAME", Usage: "fence the source of a keyspace, and let the keyspace take the writes",
		Flags: patientFlags(reach,
			cmdline.Toggle("dry-run", "run the checks, and change nothing at the source"),
			cmdline.Text("quiet-period", "1m", "how long the source must have had no writers of its own, a `DURATION`"),
			cmdline.Toggle("ignore-writers", "switch although the source has writers of its own; their writes fail, but they keep their locks"),
			cmdline.Toggle("source-lost", "promote a standby without its source, which loses the writes that it lacks"),
			cmdline.Text("bump-revision", "", "with --source-lost, raise the revision by at least `N` (default: as a restore does)"),
			cmdline.Toggle("yes", strictYes)),
		Action: cmdline.Action(sh.keyspaceSwitch),
	}
}

func finishCommand(sh *shell) *cli.Command {
	return &cli.Command{
		Name: "finish", ArgsUsage: "NAME", Usage: "end the link of a keyspace after its switch; the source stays fenced",
		Flags: patientFlags(reach, cmdline.Toggle("yes", strictYes),
			cmdline.Toggle("force", "finish although the source is not known to be fenced, or has writes that the keyspace lacks")),
		Action: cmdline.Action(sh.keyspaceFinish),
	}
}

func readSwitch(s *cmdline.Settings) ops.SwitchRequest {
	q := ops.SwitchRequest{
		Keyspace: readKeyspaceNames(s, 1)[0], IgnoreWriters: s.On("ignore-writers"), SourceLost: s.On("source-lost"),
		Bump: int64(s.Number("bump-revision", 1, restore.MaxBumpRevision)),
	}
	if s.Given("quiet-period") {
		q.QuietMS = uint32(s.Duration("quiet-period", 100*time.Millisecond, 24*time.Hour).Milliseconds())
	}
	if q.Bump != 0 && !q.SourceLost {
		s.Fault(s.Find("bump-revision"), "it needs --source-lost, because a planned switch keeps the revision")
	}
	return q
}

func (sh *shell) keyspaceSwitch(ctx context.Context, s *cmdline.Settings) error {
	q, dryRun, yes := readSwitch(s), s.On("dry-run"), s.On("yes")
	return withClient(ctx, sh, s, func(_ context.Context, c connection) error {
		command := ops.Switch
		if dryRun {
			command = ops.PlanSwitch
		} else if !yes {
			if err := c.confirmSwitch(sh, q); err != nil {
				return err
			}
		}
		r, err := callLink(sh, c, command, q.Keyspace, q, "the cluster checks the source, and watches it for writers")
		if err != nil {
			return err
		}
		return sh.printSwitch(c.mode, shownSwitch{q.Keyspace, dryRun, r})
	})
}

// confirmSwitch asks a person. For a promotion it first asks the cluster what would be lost. A planned switch loses nothing, and
// its checks take too long to run them twice.
func (c connection) confirmSwitch(sh *shell, q ops.SwitchRequest) error {
	l := loss{question: "Switch to keyspace " + q.Keyspace + "?", costs: []string{
		"the source will refuse all writes and fail its health checks; it gets no later writes, so the way back is another migration",
	}}
	if q.IgnoreWriters {
		l.costs = append(l.costs, "a client that stays at the source can still renew and read its lock there, while another takes it here")
	}
	if q.SourceLost && sh.attended {
		plan, err := callLink(sh, c, ops.PlanSwitch, q.Keyspace, q, "the cluster tries to reach the source")
		if err != nil {
			return err
		}
		if plan.Failure() != nil {
			return sh.printSwitch(c.mode, shownSwitch{Name: q.Keyspace, Switchover: plan})
		}
		l = loss{question: "Promote keyspace " + q.Keyspace + " without its source?", costs: plan.Notes}
		for _, check := range plan.Checks {
			if check.Verdict == "warning" {
				l.costs = append(l.costs, check.Detail)
			}
		}
	}
	return sh.ask(c.base, l)
}

// shownSwitch is the JSON form of keyspace switch.
type shownSwitch struct {
	Name   string `json:"name"`
	DryRun bool   `json:"dry_run"`
	ops.Switchover
}

// printSwitch prints the checks and the outcome. It returns an error if a check has failed.
func (sh *shell) printSwitch(mode string, r shownSwitch) error {
	checks := newTable("check", "result", "detail")
	for _, c := range r.Checks {
		checks.row(c.Name, c.Verdict, c.Detail)
	}
	if failure := r.Failure(); failure != nil {
		_ = sh.show(mode, checks.String(), r) // the refusal matters more
		return &exitError{exitRefused, "switch_refused", failure, "do what the failed checks say, then run it again"}
	}
	said := fmt.Sprintf("keyspace %s is ready to switch", r.Name)
	if r.Switched {
		said = fmt.Sprintf("keyspace %s has switched, and is at revision %d", r.Name, r.Revision)
	}
	if r.PauseUS > 0 {
		said += "; writes paused for " + meanTime(r.PauseUS, 1)
	}
	return sh.done(said, func() error {
		defer sh.tellNotes(r.Notes)
		if checks.hasRows() {
			return sh.show(mode, checks.String()+"\n\n"+said, r)
		}
		return sh.show(mode, said, r)
	})
}

func (sh *shell) keyspaceFinish(ctx context.Context, s *cmdline.Settings) error {
	name, force, yes := readKeyspaceNames(s, 1)[0], s.On("force"), s.On("yes")
	return withClient(ctx, sh, s, func(_ context.Context, c connection) error {
		if !yes {
			costs := []string{"nothing will fence the source again, or report that it takes writes"}
			if err := sh.ask(c.base, loss{question: "End the link of keyspace " + name + "?", costs: costs}); err != nil {
				return err
			}
		}
		r, err := callLink(sh, c, ops.Finish, name, ops.FinishRequest{Keyspace: name, Force: force}, "the cluster checks the fence")
		if err != nil {
			return err
		}
		sh.tellNotes(r.Notes)
		return sh.doneAs(c.mode, "keyspace "+name+" has no source any more", struct {
			Name string `json:"name"`
			Done bool   `json:"finished"`
			ops.Finished
		}{name, true, r})
	})
}
