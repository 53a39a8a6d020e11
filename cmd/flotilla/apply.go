package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/internal/admin/declared"
	"flotilla/internal/util/textutil"
	"flotilla/server/survey"
)

// eachRequest describes --timeout for the commands whose number of requests grows with the cluster.
const eachRequest = "how long to try for each request, a `DURATION`"

// maxListedChanges is the most that a finished run lists for people. More would push its warnings off the screen.
const maxListedChanges = 100

func applyCommand(sh *shell) *cli.Command {
	return &cli.Command{
		Name: "apply", Usage: "create and change keyspaces and settings as a file declares them; what it omits stays as it is",
		Flags: flagsWithTimeout("30s", eachRequest,
			cmdline.Text("filename", "", "YAML or JSON `FILE` like the output of 'cluster dump'; - is standard input"),
			cmdline.Toggle("dry-run", "check the file and show the difference, but change nothing"), yesFlag()),
		Action: cmdline.Action(sh.apply),
	}
}

func dumpCommand(sh *shell) *cli.Command {
	flags := patientFlags(eachRequest)
	flags[slices.IndexFunc(flags, func(f cli.Flag) bool { return f.Names()[0] == "output" })] = cmdline.Text("output", "yaml", "`FORMAT` of the file: yaml or json")
	return &cli.Command{
		Name: "dump", Usage: "print the settings and keyspaces, without their data, as a file for 'flotilla apply'",
		Flags: flags, Action: cmdline.Action(sh.clusterDump),
	}
}

// perRequest is an ops.Sender that gives each request the whole timeout.
type perRequest struct{ connection }

func (p perRequest) Command(_ context.Context, name string, request []byte) ([]byte, error) {
	ctx, cancel := p.operation()
	defer cancel()
	return p.Client.Command(ctx, name, request)
}

var invalidFile = cmdline.Usagef("nothing was changed; docs/reference/apply.md describes the file")

func (sh *shell) readDeclared(path string) (f declared.File, err error) {
	var text string
	switch path {
	case "":
		return f, cmdline.Usagef("flotilla apply -f FILE; 'flotilla cluster dump' prints one to begin with")("no file is given")
	case "-":
		path = "stdin"
		text, err = textutil.ReadAll(sh.in, declared.MaxBytes)
	default:
		text, err = textutil.ReadFile(path, declared.MaxBytes)
	}
	if err != nil {
		return f, invalidFile("%s: %w", path, err)
	}
	if f, err = declared.Parse(path, text, filepath.Dir(path)); err != nil {
		return f, invalidFile("%w", err)
	}
	return f, nil
}

func (sh *shell) apply(ctx context.Context, s *cmdline.Settings) error {
	dryRun, yes := s.On("dry-run"), s.On("yes")
	if s.Repeated("filename") {
		return cmdline.Usagef("apply them one by one, or join them with a line of --- between them")("-f takes one file")
	}
	file, err := sh.readDeclared(s.Text("filename"))
	if err != nil {
		return err
	}
	return withClient(ctx, sh, s, func(_ context.Context, c connection) error {
		plan, err := declared.Prepare(c.base, perRequest{c}, file)
		if errors.Is(err, declared.ErrInvalid) {
			return invalidFile("%w", err)
		} else if err != nil {
			return err
		}
		result := newApplyResult(plan, len(file.Keyspaces))
		if result.DryRun = dryRun; dryRun {
			sh.warn(result.Warnings)
			return sh.show(c.mode, result.String(), result)
		}
		// The costs are announced like rights, before the run, because one that fails halfway has paid some of them.
		if err := sh.announce(c.base, "Make "+counted(len(plan.Changes), "change")+"?", result.Warnings, yes); err != nil {
			return err
		}
		if err := c.carryOut(sh, plan); err != nil {
			return err
		}
		return sh.done(result.summary(), func() error { return sh.show(c.mode, result.String(), result) })
	})
}

func (c connection) carryOut(sh *shell, plan *declared.Plan) error {
	var made []declared.Change
	err := plan.Apply(c.base, c.Client, declared.Options{Timeout: c.timeout, Done: func(change declared.Change) { made = append(made, change) }})
	if slices.ContainsFunc(made, declared.Change.TakesAccessAway) {
		c.warnUnconfirmed(sh)
	}
	joined, failed := err.(interface{ Unwrap() []error })
	if !failed {
		return err
	}
	failures := slices.SortedStableFunc(slices.Values(joined.Unwrap()), func(a, b error) int { return gravity(b) - gravity(a) })
	if err = errors.Join(condensed(failures)...); len(made) == 0 {
		return err
	}
	// Any other class would tell a script that nothing was changed.
	return &exitError{
		exitUnknown, "partly_applied", fmt.Errorf("%d of %d changes were made: %w", len(made), len(plan.Changes), err),
		"apply the file again to finish; --dry-run shows what is left",
	}
}

// applyResult is the JSON form of a plan. The numbers count keyspaces.
type applyResult struct {
	DryRun    bool              `json:"dry_run"`
	Created   int               `json:"created"`
	Changed   int               `json:"changed"`
	Unchanged int               `json:"unchanged"`
	Changes   []declared.Change `json:"changes"`
	Warnings  []string          `json:"warnings,omitempty"`

	clusterSettings int
}

func newApplyResult(plan *declared.Plan, keyspaces int) applyResult {
	r := applyResult{Changes: append([]declared.Change{}, plan.Changes...), Warnings: slices.Concat(plan.Costs, plan.Rights)}
	for i, c := range plan.Changes {
		switch {
		case c.Keyspace == "":
			r.clusterSettings++
		case c.Creates():
			r.Created++
		case i == 0 || c.Keyspace != plan.Changes[i-1].Keyspace:
			r.Changed++
		}
	}
	r.Unchanged = keyspaces - r.Created - r.Changed
	return r
}

func (r applyResult) summary() string {
	text := fmt.Sprintf("%d created, %d changed, %d unchanged", r.Created, r.Changed, r.Unchanged)
	if r.clusterSettings > 0 {
		text += "; " + counted(r.clusterSettings, "setting") + " of the cluster changed"
	}
	if r.DryRun {
		text += " (dry run)"
	}
	return text
}

func (r applyResult) String() string {
	if len(r.Changes) > maxListedChanges && !r.DryRun {
		return r.summary()
	}
	var lines []string
	for _, c := range r.Changes {
		lines = append(lines, escape.Line(c.String()))
	}
	return strings.Join(append(lines, r.summary()), "\n")
}

func (sh *shell) clusterDump(ctx context.Context, s *cmdline.Settings) error {
	return withClient(ctx, sh, s, func(_ context.Context, c connection) error {
		state, err := declared.ReadAll(c.base, perRequest{c})
		if err != nil {
			return err
		}
		file := state.File()
		if n := len(state.Keyspaces) - len(file.Keyspaces); n > 0 {
			sh.warn([]string{"the file omits " + counted(n, "keyspace") + " that Keyspace resources manage: see `kubectl get keyspaces -A -o wide`"})
		}
		if err := c.omitFollowers(sh, &file); err != nil {
			return err
		}
		var silent []string
		for _, k := range file.Keyspaces {
			if k.Quota == "" {
				silent = append(silent, k.Name)
			}
		}
		if len(silent) > 0 {
			sh.warn([]string{"no replica has answered, so the file has no quota for " + survey.Names("keyspace", silent)})
		}
		if c.mode == "json" {
			return printJSON(sh.out, file)
		}
		out := bufio.NewWriter(sh.out)
		return errors.Join(file.WriteYAML(out), out.Flush())
	})
}
