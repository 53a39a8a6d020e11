package keyspace

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/failover"
	"flotilla/internal/util/phrase"
	"flotilla/server/link/source"

	"github.com/urfave/cli/v2"
)

// This file has the commands "keyspace switch --all" and "keyspace finish --all", which fail over
// from the source to this cluster. For example, fifty keyspaces here copy the writes of fifty at
// the source. "switch --all" makes the source refuse writes, and lets all fifty take the writes
// here. With --source-lost they take over without the source, which is called a promotion. In both
// cases, "finish --all" later removes their links to the source.
//
// Package failover does the work. A failover.Site is the source with the keyspaces here that follow
// it, and a failover.Tenant is one of those keyspaces.

func followingFlag() cli.Flag {
	return cmdline.Text("following", "", "with --all, select the keyspaces that follow one of `URL[,URL]` instead of the declared site")
}

// readNameOrAll returns the argument NAME, or "" for --all. flagsNeedingAll names the flags that
// are valid only with --all. Mistakes in the command line are recorded in s.
func readNameOrAll(s *cmdline.Settings, flagsNeedingAll ...string) string {
	all := s.On("all")
	if len(s.Args) == 0 {
		if !all {
			s.Refuse("NAME is missing: name a keyspace, or give --all for the keyspaces of a site")
		}
		return ""
	}
	if all {
		s.Refuse("--all takes no NAME")
	}
	for _, name := range flagsNeedingAll {
		if x := s.Find(name); x.Origin == cmdline.FromFlag {
			s.Invalid(x, "it needs --all")
		}
	}
	return shell.ReadKeyspaceNames(s, 1)[0]
}

// withSite connects to the cluster, finds the site that the flags choose, and calls fn. It shows
// the progress of the site's steps on stderr.
func withSite(
	ctx context.Context,
	sh *shell.Shell,
	s *cmdline.Settings,
	choice failover.Choice,
	fn func(connect.Connection, *failover.Site) error,
) error {
	x := s.Find("following")
	if s.Given("following") {
		var err error
		// true makes https the default scheme.
		choice.Following, err = source.ParseEndpoints(s.Items(x), true)
		if err != nil {
			s.Invalid(x, "%v", err)
		}
	}

	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		// A failover may take long, so it runs in BaseCtx, which has no timeout.
		site, err := failover.Find(c.BaseCtx, c, choice)
		switch {
		case errors.Is(err, failover.ErrUndeclared):
			return exit.New(exit.Precondition, err, "run it at the site that is to take over; for links that were made by hand, and in a drill, add --following URL; "+
				"a restored standby that is no drill needs its declaration again")
		case errors.Is(err, failover.ErrNoFollower):
			return exit.New(exit.Precondition, err, "'flotilla keyspace show NAME' has the source of a keyspace")
		case errors.Is(err, failover.ErrUnreadable):
			return exit.New(exit.Precondition, err, "if the site is lost, add --source-lost; --following URL switches the copies that are here without that list")
		case err != nil:
			return err
		}

		p := sh.Progress()
		site.Progress = func(done string, n, total int) {
			p.Working(fmt.Sprintf("%s: %d of %s", done, n, phrase.Plural(total, "keyspace")))
			if n == total {
				p.End()
			}
		}
		return fn(c, site)
	})
}

// sourceEndpoints returns the endpoints of the site's source as one string.
func sourceEndpoints(site *failover.Site) string { return strings.Join(site.Source, ",") }

// switchAll is "keyspace switch --all". It fails over to this cluster: every keyspace that follows
// the site stops following, and takes the writes itself.
func switchAll(ctx context.Context, sh *shell.Shell, s *cmdline.Settings, q ops.SwitchRequest) error {
	o := failover.Options{
		Request: q,
		DryRun:  s.On("dry-run"),
		Partial: s.On("partial"),
	}
	yes := s.On("yes")
	choice := failover.Choice{SourceLost: q.SourceLost}
	return withSite(ctx, sh, s, choice, func(c connect.Connection, site *failover.Site) error {
		o.Preflight = &failover.Preflight{Standby: c, Certificate: c.Certificate}
		if !yes && !o.DryRun {
			if !sh.Interactive {
				// Confirmation is needed, but there is no terminal, so sh.Confirm returns a
				// refusal. Return it now, and not after the checks, which may take long.
				return sh.Confirm(c.BaseCtx, "")
			}
			o.Confirm = func(ready []*failover.Tenant) error {
				return confirmFailover(c.BaseCtx, sh, site, q, ready)
			}
		}

		pending := site.Filter((*failover.Tenant).Pending)
		// If Switch refuses because checks have failed, go on and print those checks. Any other
		// error is returned as it is.
		refusal := site.Switch(c.BaseCtx, o)
		switch {
		case errors.Is(refusal, failover.ErrNotLost):
			refusal = exit.Named(exit.Refused, "switch_refused", refusal,
				"do what the failed checks say, then run it again; --partial promotes the other keyspaces")
		case errors.Is(refusal, failover.ErrNotReady):
			refusal = exit.Named(exit.Refused, "switch_refused", refusal,
				"do what the failed checks say, then run it again; --partial switches the other keyspaces")
		case refusal != nil:
			return refusal
		}
		return printFailover(sh, c.Mode, site, o, pending, refusal)
	})
}

// confirmFailover prints the problems that the checks have found, and asks whether to switch the
// keyspaces that are ready.
func confirmFailover(
	ctx context.Context,
	sh *shell.Shell,
	site *failover.Site,
	q ops.SwitchRequest,
	ready []*failover.Tenant,
) error {
	if checks := checksTable(site.Tenants); checks.HasRows() {
		fmt.Fprintln(sh.Err, checks.String())
	}
	count := phrase.Plural(len(ready), "keyspace")
	// Rights and Costs are both printed before the question. The site's notes go into Rights only
	// to be shown there. foldedNotes merges the equal notes of several keyspaces.
	l := shell.Loss{
		Question: fmt.Sprintf("Switch %s from %s to this cluster?", count, sourceEndpoints(site)),
		Rights:   site.Notes,
		Costs: []string{
			"the source will refuse all writes to these keyspaces, so their clients fail until they use this cluster",
		},
	}
	if q.SourceLost {
		l.Question = fmt.Sprintf("Promote %s without %s?", count, sourceEndpoints(site))
		l.Costs = foldedNotes(ready)
	} else if q.IgnoreWriters {
		l.Costs = append(l.Costs, ignoreWritersCost)
	}
	return sh.ConfirmLoss(ctx, l)
}

// shownFailover is the JSON form of keyspace switch --all.
type shownFailover struct {
	Source []string `json:"source"`
	DryRun bool     `json:"dry_run"`
	// Switched includes the keyspaces that an earlier run has switched. Failed counts those with a
	// failed check or an error.
	Switched  int           `json:"switched"`
	Failed    int           `json:"failed"`
	Keyspaces []shownTenant `json:"keyspaces"`
	Notes     []string      `json:"notes,omitzero"`
}

// shownTenant is the JSON form of the outcome for one keyspace.
type shownTenant struct {
	Name string `json:"name"`
	ops.Switchover
	Skipped string `json:"skipped,omitzero"`
	Error   string `json:"error,omitzero"`
}

// printFailover prints the outcome of switchAll in the output format mode. pending are the
// keyspaces that had not switched before this run. refusal is the reason why the failover has
// switched none, or nil. printFailover returns an error unless all of pending have switched, or are
// ready in a dry run.
func printFailover(
	sh *shell.Shell,
	mode string,
	site *failover.Site,
	o failover.Options,
	pending []*failover.Tenant,
	refusal error,
) error {
	failed := site.Filter((*failover.Tenant).Failed)
	shown := shownFailover{
		Source:    site.Source,
		DryRun:    o.DryRun,
		Failed:    len(failed),
		Keyspaces: []shownTenant{},
		Notes:     site.Notes,
	}
	for _, t := range sortedByName(site.Tenants) {
		shown.Keyspaces = append(shown.Keyspaces, shownTenant{t.Name, t.Switchover, t.Skipped, errorText(t)})
	}

	shown.Switched = len(site.Filter(func(t *failover.Tenant) bool { return t.Switched }))
	message := failoverText(site, o, pending, shown)
	show := func() error {
		defer sh.PrintNotes(site.Notes)
		// Print the keyspaces' notes only for a promotion. The notes of a planned switch are advice
		// on etcd's own probes and jobs.
		if refusal == nil && o.Request.SourceLost {
			defer sh.PrintNotes(foldedNotes(slices.DeleteFunc(slices.Clone(pending), (*failover.Tenant).Failed)))
		}
		if checks := checksTable(site.Tenants); checks.HasRows() {
			return sh.Show(mode, checks.String()+"\n\n"+message, shown)
		}
		return sh.Show(mode, message, shown)
	}
	skipped := site.Filter(func(t *failover.Tenant) bool { return t.Skipped == failover.OtherAddresses })
	if refusal == nil && len(pending) == 0 && shown.Switched == 0 && len(skipped) > 0 {
		refusal = exit.Named(exit.Refused, "switch_refused", errors.New("every keyspace was skipped: "+namesOf(skipped)),
			"correct the declaration, or switch them by their names")
	}
	if refusal == nil && len(failed) == 0 {
		return sh.Done(message, show)
	}

	_ = show() // The failure matters more than a failed print.
	if refusal != nil {
		return refusal
	}
	if !o.DryRun && slices.ContainsFunc(pending, mayHaveSwitched) {
		// This run has changed something, so it must not end as a refusal.
		return exit.Named(exit.Unknown, "switch_incomplete", errors.New("not switched: "+namesOf(failed)),
			"do what their results say, then run it again, which continues with these keyspaces")
	}
	return exit.Named(
		exit.Refused,
		"switch_refused",
		errors.New("not ready to switch: "+namesOf(failed)),
		"do what the failed checks say, then run it again",
	)
}

func mayHaveSwitched(t *failover.Tenant) bool {
	return t.Switched || errors.Is(t.Err, client.ErrOutcomeUnknown)
}

// failoverText returns the summary line, such as "switched 3 of 4 keyspaces from URL".
func failoverText(site *failover.Site, o failover.Options, pending []*failover.Tenant, shown shownFailover) string {
	switched, longestPause := 0, int64(0)
	for _, t := range pending {
		longestPause = max(longestPause, t.PauseUS)
		if t.Switched {
			switched++
		}
	}

	of := fmt.Sprintf("of %s from %s", phrase.Plural(len(pending), "keyspace"), sourceEndpoints(site))
	text := fmt.Sprintf("switched %d %s", switched, of)
	switch {
	case len(pending) == 0:
		text = "no keyspace is left to switch from " + sourceEndpoints(site)
	case o.DryRun:
		text = fmt.Sprintf("ready to switch %d %s", len(pending)-shown.Failed, of)
	}

	if earlier := shown.Switched - switched; earlier > 0 {
		text += fmt.Sprintf("; %d had switched before", earlier)
	}
	if longestPause > 0 {
		// meanTime with a count of 1 only formats the microseconds.
		text += "; the longest pause of writes was " + meanTime(longestPause, 1)
	}
	return text
}

// finishAll is "keyspace finish --all". It ends the links of the keyspaces that have switched. A
// refusal for one keyspace does not stop the others. It sets Choice.SourceLost only so that finding
// the site does not wait for the source.
func finishAll(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	force, yes := s.On("force"), s.On("yes")
	choice := failover.Choice{SourceLost: true}
	return withSite(ctx, sh, s, choice, func(c connect.Connection, site *failover.Site) error {
		switched := site.Filter(func(t *failover.Tenant) bool { return t.Switched })
		var names []string
		for _, t := range switched {
			names = append(names, t.Name)
		}
		err := c.About(sh, yes, names...)
		if err != nil {
			return err
		}
		if !yes && len(switched) > 0 {
			question := fmt.Sprintf("End the links of %s to %s?",
				phrase.Plural(len(switched), "keyspace"), sourceEndpoints(site))
			err := sh.ConfirmLoss(c.BaseCtx, shell.Loss{Question: question, Costs: []string{finishCost}})
			if err != nil {
				return err
			}
		}
		site.Finish(c.BaseCtx, ops.FinishRequest{Force: force})
		return printFinishes(sh, c.Mode, switched)
	})
}

// printFinishes prints the outcome of finishAll. It returns an error if any of tenants has failed.
func printFinishes(sh *shell.Shell, mode string, tenants []*failover.Tenant) error {
	failed := slices.DeleteFunc(slices.Clone(tenants), func(t *failover.Tenant) bool {
		return !t.Failed()
	})
	shown := struct {
		Finished  int           `json:"finished"`
		Failed    int           `json:"failed"`
		Keyspaces []shownFinish `json:"keyspaces"`
	}{len(tenants) - len(failed), len(failed), []shownFinish{}}
	for _, t := range sortedByName(tenants) {
		shown.Keyspaces = append(shown.Keyspaces, shownFinish{
			t.Name, !t.Failed(), ops.Finished{Notes: t.Notes}, errorText(t),
		})
	}

	sh.PrintNotes(foldedNotes(tenants))
	message := fmt.Sprintf("ended the links of %d of %s",
		shown.Finished, phrase.Plural(len(tenants), "switched keyspace"))
	if len(failed) == 0 {
		return sh.ShowDone(mode, message, shown)
	}

	// The failure matters more than a failed print.
	_ = sh.Show(mode, checksTable(failed).String()+"\n\n"+message, shown)
	// If nothing has changed, exit as the first failure would. After a partial success, use the
	// code for an unknown outcome.
	code := exit.Classify(failed[0].Err).Code
	if shown.Finished > 0 {
		code = exit.Unknown
	}

	return exit.Named(
		code,
		"finish_incomplete",
		errors.New("not finished: "+namesOf(failed)),
		"do what their results say, then run it again",
	)
}
