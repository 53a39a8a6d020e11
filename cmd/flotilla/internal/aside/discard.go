package aside

import (
	"context"
	"fmt"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/replica/kept"
	"flotilla/internal/util/phrase"
)

// discard runs "flotilla aside discard". It sends the stamp of what it has shown, so the node
// removes nothing else.
func discard(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	yes := s.On("yes")
	const needsNode, mayGuess = true, false
	return withTarget(ctx, sh, s, needsNode, func(ctx context.Context, t target) error {
		item, err := t.find(ctx, s.Args[0], mayGuess)
		if err != nil {
			return err
		}
		what := item.Path + " of " + t.name()
		loss := lossOf(item, what)
		loss.Yes = yes
		err = sh.ConfirmAndRun(ctx, loss, func() error {
			_, err := t.nodes.Discard(ctx, ops.AsideRequest{Node: t.node, Path: item.Path, Stamp: item.Stamp})
			return err
		})
		if err != nil {
			return err
		}
		return sh.ShowDone(t.mode, what+" is discarded", struct {
			row
			Discarded bool `json:"discarded"`
		}{rowOf(item), true})
	})
}

// lossOf says what a discard of item destroys. what names the item and its node.
func lossOf(item ops.Aside, what string) shell.Loss {
	deletion := fmt.Sprintf("%s, %s", what, phrase.Size(item.Bytes))
	if len(item.Groups) > 0 {
		deletion += ", with data of " + kept.NameGroups(item.Groups).Long
	}
	loss := shell.Loss{Question: "Discard " + what + " for good?", Deletions: []string{deletion}, Strict: true}
	for _, clause := range kept.Explain(item.Groups) {
		loss.Costs = append(loss.Costs, clause.Long)
	}
	if item.Problem != "" {
		loss.Costs = append(loss.Costs, "it may have data of any keyspace: "+item.Problem)
	}
	return loss
}
