package connect

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/client/declared"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
)

// Reviewer plans a change without making it. It is declared.Review, or declared.ReviewCreation for
// keyspaces that are yet to be created.
type Reviewer func(context.Context, ops.Sender, declared.File) (*declared.Plan, error)

// Review returns the plan for the change that f describes, so that a command can give the same
// warnings as "flotilla apply". A plan has three kinds of warnings:
//   - Costs say what redundancy or data is given up. They need the user's confirmation.
//   - Rights say who gains or loses access. They need confirmation too.
//   - Notices only inform.
//
// Review never fails, because the command may be the one that repairs the cluster. If the cluster
// does not answer in time, the plan's only warning says that the cost is unknown.
func (c Connection) Review(review Reviewer, f declared.File) *declared.Plan {
	ctx, cancel := context.WithTimeout(c.BaseCtx, min(c.Timeout, CostTimeout))
	defer cancel()
	plan, err := review(ctx, c, f)
	switch {
	case err == nil:
		return plan
	case errors.Is(err, declared.ErrInvalid):
		// There is nothing to warn of. The command's own request will say that it is invalid.
		return new(declared.Plan)
	case f.MayCost():
		// The change may have a cost, so make the user confirm it. Otherwise a notice is enough.
		return &declared.Plan{Costs: UnknownCost(err)}
	}
	return &declared.Plan{Notices: UnknownCost(err)}
}

// LossOf turns a plan into a shell.Loss, which has the warnings to show and the question to ask.
// The question is skipped if yes, the value of --yes, is true, or if the plan has only notices.
func LossOf(plan *declared.Plan, question string, yes bool) shell.Loss {
	return shell.Loss{
		Question: question,
		Costs:    slices.Concat(plan.Costs, plan.Notices),
		Rights:   plan.Rights,
		Yes:      yes || len(plan.Costs)+len(plan.Rights) == 0,
	}
}

// WarnAfter is like LossOf, for a command that has no flag --yes. The command never asks, and warns
// once the change is made.
func WarnAfter(plan *declared.Plan) shell.Loss {
	return shell.Loss{Costs: plan.Warnings(), Yes: true}
}

// ChangeSetting changes the setting name of a keyspace, or of the cluster if keyspace is empty. It
// first reviews the change, and has the user confirm any costs, unless yes is set.
func (c Connection) ChangeSetting(sh *shell.Shell, keyspace, name, value string, yes bool) error {
	settings := map[string]string{name: value}
	f := declared.File{Cluster: declared.Cluster{Settings: settings}}
	if keyspace != "" {
		f = declared.File{Keyspaces: []declared.Keyspace{{Name: keyspace, Settings: settings}}}
	}
	err := c.About(sh, yes, f.Names()...)
	if err != nil {
		return err
	}
	plan := c.Review(declared.Review, f)
	l := LossOf(plan, fmt.Sprintf("Set %s to %s?", name, value), yes)
	// The user may write "true" for "on", or "2d" for "48h". Send the spelling that nodes accept.
	value, err = plan.Spelling(keyspace, name, value)
	if err != nil {
		return &cmdline.UsageError{Err: err, Hint: "etcd's flag counts hours, so a number alone is easily misread"}
	}
	return c.ConfirmAndRun(sh, l, func(ctx context.Context) error {
		if keyspace == "" {
			return c.Set(ctx, name, value)
		}
		return c.SetKeyspace(ctx, keyspace, name, value)
	})
}
