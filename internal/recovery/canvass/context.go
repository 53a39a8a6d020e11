package canvass

import (
	"context"
	"slices"

	"flotilla/internal/status/selection"
	"flotilla/raft/wire"
)

type givenUpKey struct{}

// Shunning returns a context whose requests the client sends to none of nodes. A node that was
// given up may still run, and would answer for a cluster that has ended. A canvass still asks it.
func Shunning(ctx context.Context, nodes []wire.NodeID) context.Context {
	return context.WithValue(ctx, givenUpKey{}, nodes)
}

// Shuns reports whether the requests in ctx must keep away from node id.
func Shuns(ctx context.Context, id wire.NodeID) bool {
	nodes, _ := ctx.Value(givenUpKey{}).([]wire.NodeID)
	return slices.Contains(nodes, id)
}

type checkedKey struct{}

// Checked returns a context in which Check asks nobody. It is for a caller that has just made one
// canvass for many requests.
func Checked(ctx context.Context) context.Context { return context.WithValue(ctx, checkedKey{}, true) }

// Check makes a canvass, and returns the verdict of rule on it. A rule that looks only at the
// groups of some keyspaces should come with their names, which spares the nodes their whole
// reports.
func Check(ctx context.Context, c Asker, rule Rule, keyspaces ...string) error {
	if ctx.Value(checkedKey{}) != nil {
		return nil
	}
	if err := rule(askAbout(ctx, c, keyspaces)); err != nil {
		return err
	}
	// A canvass that was cut short has missed answers.
	return context.Cause(ctx)
}

// askAbout makes a canvass that is enough to judge the named keyspaces, or anything if there are no
// names.
func askAbout(ctx context.Context, c Asker, keyspaces []string) Answers {
	if len(keyspaces) > 0 {
		all := c.Canvass(selection.With(ctx, selection.Names(keyspaces...)))
		if !slices.ContainsFunc(all, Answer.isPartial) || all.agree() {
			return all
		}
	}
	return c.Canvass(ctx)
}
