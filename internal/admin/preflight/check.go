package preflight

import (
	"context"
	"slices"

	"flotilla/internal/admin/status/selection"
)

// Check makes a preflight check, and returns the verdict of rule on it. A rule that looks only at
// the groups of some keyspaces should come with their names, which spares the nodes their whole
// reports.
func Check(ctx context.Context, c Asker, rule Rule, keyspaces ...string) error {
	if err := rule(askAbout(ctx, c, keyspaces)); err != nil {
		return err
	}
	// A preflight check that was cut short has missed answers.
	return context.Cause(ctx)
}

// askAbout makes a preflight check that is enough to judge the named keyspaces, or anything if
// there are no names.
func askAbout(ctx context.Context, c Asker, keyspaces []string) Answers {
	if len(keyspaces) > 0 {
		all := c.Preflight(selection.With(ctx, selection.Names(keyspaces...)))
		if !slices.ContainsFunc(all, Answer.isPartial) || all.agree() {
			return all
		}
	}
	// A selection of the caller's could hide the groups that the rule must see.
	return c.Preflight(selection.Everything(ctx))
}
