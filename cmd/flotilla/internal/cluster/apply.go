package cluster

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"flotilla/catalog"
	"flotilla/client/declared"
	"flotilla/cmd/flotilla/internal/backup"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/phrase"
)

const (
	// maxListedChanges is the most changes that the text output lists after they were made. With
	// more, it shows only the summary, because the list would push the warnings off the screen.
	maxListedChanges = 100
	// parsingMemory is the Go runtime's memory limit while files are parsed. It makes the runtime
	// collect the garbage of one file before the next is parsed. Otherwise the heap may double, and
	// pass 1 GiB.
	parsingMemory = 512 << 20
)

// ApplyCommand returns "flotilla apply".
func ApplyCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:      "apply",
		ArgsUsage: "[FILE...]",
		Usage:     "create and change keyspaces and settings from files; what they omit stays as it is",
		Flags: connect.FlagsWithTimeout("30s", connect.PerRequestTimeoutHelp,
			cmdline.Text("filename", "", "YAML or JSON files like the output of 'cluster dump', or directories of them, `FILE[,FILE]`; - is standard input"),
			cmdline.Toggle("dry-run", "check the file and show the difference, but change nothing"),
			cmdline.Toggle("allow-empty", "create a keyspace even if an earlier one of its name had data that can be restored"),
			forceQuotaFlag(),
			cmdline.Toggle("not-a-drill",
				"let a restored standby fence its source again, or declare a source that would be fenced at once"),
			shell.YesFlag()),
		Action: sh.Action(apply),
	}
}

func dumpCommand(sh *shell.Shell) *cli.Command {
	flags := connect.FlagsWithTimeoutHelp(connect.PerRequestTimeoutHelp)
	// Replace the usual flag --output with one that offers the formats of a file.
	output := slices.IndexFunc(flags, func(f cli.Flag) bool { return f.Names()[0] == "output" })
	flags[output] = cmdline.Text("output", "yaml", "`FORMAT` of the file: yaml or json")
	return &cli.Command{
		Name:   "dump",
		Usage:  "print the settings and keyspaces, without their data, as a file for 'flotilla apply'",
		Flags:  flags,
		Action: sh.Action(clusterDump),
	}
}

// invalidFile makes a usage error for a mistake in the files. Usagef takes the hint, and returns a
// function that is called like fmt.Errorf.
var invalidFile = cmdline.Usagef("nothing was changed; docs/reference/apply.md describes the file")

// readDeclared loads the files that -f (--filename) and the arguments name. Arguments are accepted
// because a shell expands "-f *.yaml" into one flag and several arguments.
func readDeclared(sh *shell.Shell, s *cmdline.Settings) (declared.File, error) {
	paths := s.Args
	// If --filename is on the command line, the arguments add to it. If it comes from the
	// environment or a configuration file, the arguments replace it.
	if len(paths) == 0 || !s.FromEnvOrFile("filename") {
		paths = append(s.Paths("filename"), paths...)
	}

	usage := cmdline.Usagef("flotilla apply -f FILE; 'flotilla cluster dump' prints one to begin with")
	if len(paths) == 0 {
		return declared.File{}, usage("no file is given")
	} else if slices.Contains(paths, "") {
		return declared.File{}, usage("the name of a file is empty")
	}
	oldLimit := debug.SetMemoryLimit(-1) // a negative argument only reads the limit
	debug.SetMemoryLimit(min(oldLimit, parsingMemory))
	defer debug.SetMemoryLimit(oldLimit)

	f, warnings, err := declared.Load(paths, sh.In)
	if err != nil {
		return f, invalidFile("%w", err)
	}
	sh.Warn(warnings)
	return f, nil
}

// apply makes the cluster match files that declare keyspaces and settings. It has three steps:
//   - declared.Prepare compares the files with the cluster, and returns a plan: the changes, and
//     warnings about them. A dry run prints the plan and ends.
//   - The operator confirms the plan, if it gives something up, such as a client's access.
//   - applyPlan makes the changes. They are separate requests, so some may fail while others
//     succeed.
//
// A file may also declare the cluster a standby, which keeps copies of another cluster's keyspaces.
// The plan then also says which copies are still to be made.
//
// A run can take any number of requests, so --timeout applies to each request. The run as a whole
// uses c.BaseCtx, which only a signal ends.
func apply(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	dryRun, yes := s.On("dry-run"), s.On("yes")
	file, err := readDeclared(sh, s)
	if err != nil {
		return err
	}

	file.NotADrill = s.On("not-a-drill")
	allowEmpty := s.On("allow-empty")
	for i := range file.Keyspaces {
		file.Keyspaces[i].AllowEmpty = allowEmpty
	}
	readForcedQuotas(s, file.Keyspaces)

	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		err := c.About(sh, yes || dryRun, file.Names()...)
		if err != nil {
			return err
		}
		listing, endListing := backup.ShowListing(c.BaseCtx, sh)
		plan, err := declared.Prepare(listing, connect.PerRequest{Connection: c}, file)
		endListing()
		if errors.Is(err, declared.ErrInvalid) {
			return invalidFile("%w", err)
		} else if exit.HasCause[*declared.HadDataError](err) {
			return exit.Named(exit.Precondition, "had_data", err,
				"nothing was changed; restore what is named or take it out of the file, "+
					"or start it without data: add --allow-empty, and if it was deleted, first run 'flotilla keyspace reuse', "+
					"which revokes its certificates, or with --keep-certificates keeps its clients")
		} else if exit.HasCause[*declared.ReservedError](err) {
			return exit.New(exit.Refused, err, "nothing was changed")
		} else if err != nil {
			return err
		}

		result := newApplyResult(plan, len(file.Keyspaces), dryRun)
		result.terminal = sh.Terminal
		if dryRun {
			result.Undeclared, err = findUndeclared(c, file)
			if err != nil {
				return err
			}
			sh.Warn(result.Warnings)
			return cmp.Or(sh.Show(c.Mode, result.String(), result), adviseOnQuotas(plan.Refused.Err()))
		}

		// ConfirmRights prints the warnings, and asks unless yes is set. The warnings come before
		// the changes, because a run that fails halfway has already done some of what they warn of.
		// plan.Notices are the warnings about changes that give nothing up. If there are no others,
		// the operator is not asked.
		yes = yes || len(result.Warnings) == len(plan.Notices)
		err = sh.ConfirmRights(c.BaseCtx, "Make "+phrase.Plural(len(plan.Changes), "change")+"?", result.Warnings, yes)
		if err != nil {
			return err
		}
		if err := applyPlan(c, sh, plan); err != nil {
			return err
		}
		return sh.Done(result.summary(), func() error {
			return sh.Show(c.Mode, result.String(), result)
		})
	})
}

// findUndeclared returns the keyspaces that file lacks, and that nothing else declares either:
// neither a Keyspace resource, nor the cluster's declaration as a standby.
func findUndeclared(c connect.Connection, file declared.File) ([]string, error) {
	state, err := declared.ReadAll(c.BaseCtx, connect.PerRequest{Connection: c})
	if err != nil {
		return nil, err
	}
	isDeclared := map[string]bool{}
	for _, name := range file.Names() {
		isDeclared[name] = true
	}
	return slices.DeleteFunc(state.File().Names(), func(name string) bool {
		return isDeclared[name] || state.Standby.Covers(name)
	}), nil
}

// applyPlan makes the changes of plan. If some fail and others succeed, its error says so, and has
// the name "partly_applied".
func applyPlan(c connect.Connection, sh *shell.Shell, plan *declared.Plan) error {
	var applied []declared.Change
	line := sh.Progress()
	err := plan.Apply(c.BaseCtx, c.Client, declared.Options{
		Timeout:  c.Timeout,
		TargetOf: func(keyspace string) declared.Target { return c.ForName(keyspace) },
		Done: func(change declared.Change) {
			applied = append(applied, change)
			line.Counted("changes made", len(applied), len(plan.Changes))
		},
	})
	line.End()
	if slices.ContainsFunc(applied, declared.Change.TakesAccessAway) {
		// Name the nodes that may not know of the change yet.
		c.WarnUnconfirmed(sh)
	}

	// If changes have failed, Apply returns their errors joined. Put the worst first, because the
	// first decides the exit code.
	joined, failed := err.(interface{ Unwrap() []error })
	if !failed {
		return err
	}

	failures := slices.SortedStableFunc(slices.Values(joined.Unwrap()), func(a, b error) int {
		return connect.Severity(b) - connect.Severity(a)
	})
	err = errors.Join(connect.GroupFailures(failures)...)
	hint := "apply the file again to finish; --dry-run shows what is left"
	if advised, ok := errors.AsType[*exit.Error](adviseOnQuotas(failures[0])); ok {
		if len(failures) == 1 {
			hint = advised.Hint
		} else {
			hint = advised.Hint + "; " + hint
		}
		err = exit.Named(advised.Code, advised.Name, err, hint)
	}
	if len(applied) == 0 {
		return err
	}

	// Use the exit code for an unknown outcome. Any other would tell a script that nothing was
	// changed.
	return exit.Named(
		exit.Unknown,
		"partly_applied",
		fmt.Errorf("%d of %d changes were made: %w", len(applied), len(plan.Changes)+len(plan.Refused), err),
		hint,
	)
}

// applyResult is the output of "flotilla apply". It is printed as JSON, or as text by String.
// Created, Changed and Unchanged count keyspaces.
type applyResult struct {
	DryRun    bool              `json:"dry_run"`
	Created   int               `json:"created"`
	Changed   int               `json:"changed"`
	Unchanged int               `json:"unchanged"`
	Changes   []declared.Change `json:"changes"`
	Warnings  []string          `json:"warnings,omitempty"`
	Standby   *standbyResult    `json:"standby,omitempty"`
	// Refused has the keyspaces whose declared quota is below their size.
	Refused []string `json:"refused,omitempty"`
	// Undeclared is the result of findUndeclared, in a dry run.
	Undeclared []string `json:"undeclared,omitempty"`

	// clusterSettings counts the changes of the cluster's own settings.
	clusterSettings int
	terminal        bool
}

// standbyResult is the part of the output for a cluster that is a standby. It sorts the names of
// the source's keyspaces into four lists:
//   - Copy: there is no complete copy here yet.
//   - Update: there is a copy, but its quota, settings or access differ from the source's.
//   - Current: there is a copy, and it matches.
//   - Primary: the keyspace takes its writes here.
type standbyResult struct {
	Copy     []string `json:"to_copy,omitempty"`
	Update   []string `json:"to_update,omitempty"`
	Current  []string `json:"current,omitempty"`
	Primary  []string `json:"primary,omitempty"`
	Problems []string `json:"problems,omitempty"`
}

func newApplyResult(plan *declared.Plan, keyspaces int, dryRun bool) applyResult {
	r := applyResult{
		DryRun:   dryRun,
		Changes:  append([]declared.Change{}, plan.Changes...),
		Warnings: plan.Warnings(),
	}
	for _, c := range plan.Refused {
		r.Refused = append(r.Refused, c.Keyspace)
	}
	if s := plan.Standby; s != nil {
		r.Standby = &standbyResult{
			Copy:     s.Copy,
			Update:   s.Update,
			Current:  s.Current,
			Primary:  s.Primary,
			Problems: s.Problems,
		}
		if s.Failure != "" {
			r.Standby.Problems = []string{s.Failure}
		}
		r.Warnings = append(r.Warnings, r.Standby.Problems...)
		// s.Warnings say what clients would notice after a failover. Show them only in a dry run,
		// or if this run changes the standby declaration.
		if dryRun || slices.ContainsFunc(plan.Changes, func(c declared.Change) bool { return c.Field == "standby" }) {
			r.Warnings = append(r.Warnings, s.Warnings...)
		}
	}

	// Count each keyspace once. The changes of one keyspace are adjacent in the plan, and its
	// creation comes first.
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
		text += "; " + phrase.Plural(r.clusterSettings, "setting") + " of the cluster changed"
	}
	if s := r.Standby; s != nil {
		text += fmt.Sprintf("; standby: %d to copy, %d copied", len(s.Copy), len(s.Update)+len(s.Current))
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
		line := c.String()
		if r.terminal {
			line = c.ForPeople()
		}
		lines = append(lines, escape.Line(line))
	}

	if s := r.Standby; s != nil && (r.DryRun || len(s.Copy) <= maxListedChanges) {
		for _, name := range s.Copy {
			lines = append(lines, escape.Line("+ copy of keyspace "+name))
		}
	}
	for _, name := range r.Refused {
		lines = append(lines, escape.Line("! keyspace "+name+" keeps its quota: the declared one is below its size"))
	}
	for _, name := range r.Undeclared {
		lines = append(lines, escape.Line("? keyspace "+name+" is not in the files, and stays as it is"))
	}
	return strings.Join(append(lines, r.summary()), "\n")
}

func clusterDump(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		state, err := declared.ReadAll(c.BaseCtx, connect.PerRequest{Connection: c})
		if err != nil {
			return err
		}

		file := state.File()
		if n := len(state.Keyspaces) - len(file.Keyspaces); n > 0 {
			sh.Warn([]string{
				"the file omits " + phrase.Plural(n, "keyspace") +
					" that Keyspace resources manage: see `kubectl get keyspaces -A -o wide`",
			})
		}
		if err := omitFollowers(c, sh, &file, state.Standby); err != nil {
			return err
		}

		var unreported []string
		for _, k := range file.Keyspaces {
			if k.Quota == "" {
				unreported = append(unreported, k.Name)
			}
		}
		if len(unreported) > 0 {
			sh.Warn([]string{
				"no replica has answered, so the file has no quota for " + survey.Names("keyspace", unreported),
			})
		}
		if c.Mode == "json" {
			return shell.PrintJSON(sh.Out, file)
		}
		out := bufio.NewWriter(sh.Out)
		return errors.Join(file.WriteYAML(out), out.Flush())
	})
}

// omitFollowers removes the keyspaces that follow a source from a dump. If such a file were applied
// to a rebuilt cluster, it would create each of them empty and writable, and let its clients in
// while the source still takes writes. A keyspace whose link is Switched has taken over from its
// source, and stays in the dump.
func omitFollowers(c connect.Connection, sh *shell.Shell, file *declared.File, standby catalog.Standby) error {
	ctx, cancel := c.OperationContext()
	defer cancel()
	all, err := c.Keyspaces(ctx)
	follows := map[string]bool{}
	for _, k := range all {
		follows[k.Name] = k.Link != nil && k.Link.State != linkwire.Switched.String()
	}

	// A keyspace that a restore has set aside may have a link too, but is in no dump.
	var followers []string
	for _, k := range file.Keyspaces {
		if follows[k.Name] {
			followers = append(followers, k.Name)
		}
	}
	file.Keyspaces = slices.DeleteFunc(file.Keyspaces, func(k declared.Keyspace) bool { return follows[k.Name] })
	// The dump also declares the standby, if the cluster is one. Applying that declaration creates
	// the followers that it covers again. So warn only of the other followers.
	followers = slices.DeleteFunc(followers, standby.Covers)
	if len(followers) > 0 {
		sh.Warn([]string{
			"the file cannot name the source of a single keyspace, so it omits " + survey.Names("keyspace", followers),
		})
	}
	return err
}
