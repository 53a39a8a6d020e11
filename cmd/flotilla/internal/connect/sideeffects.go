package connect

import (
	"context"

	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
)

// This file finds out how a command changes who may do what in a keyspace. The sentences go into
// Loss.Rights.

// Effect describes what a command does to the rights in one keyspace. It returns "" if there is
// nothing to say.
type Effect func(name string, current ops.AccessSummary) string

// Effects returns the sentences of an effect on these keyspaces. If the cluster does not answer, as
// one before version 0.4 does not, the effect gets an Entry in which nothing is known. The command
// goes on, and reports a failure of the cluster itself.
func (c Connection) Effects(describe Effect, names ...string) (sentences []string) {
	ctx, cancel := context.WithTimeout(c.BaseCtx, min(c.Timeout, CostTimeout))
	defer cancel()
	for _, name := range names {
		current, _ := ops.ShowAccess.Call(ctx, c, ops.KeyspaceRequest{Keyspace: name})
		if sentence := describe(name, current); sentence != "" {
			sentences = append(sentences, sentence)
		}
	}
	return sentences
}

// ReusedNames warns of the names that certificates of an earlier tenant still open. It asks the
// cluster only if a person can still say no, because the result of making a keyspace has the same
// warning.
func (c Connection) ReusedNames(sh *shell.Shell, yes bool, names ...string) []string {
	if yes || !sh.Interactive {
		return nil
	}
	return c.Effects(func(_ string, current ops.AccessSummary) string { return current.NameWarning }, names...)
}
