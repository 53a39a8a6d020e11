package connect

import (
	"context"

	"flotilla/internal/admin/ops"
)

// This file finds out how a command changes who may do what in a keyspace. The resulting sentences
// go into shell.Loss.Rights, and are shown before the user confirms.

// Effect describes what a command does to the rights in one keyspace. It returns "" if there is
// nothing to say.
type Effect func(name string, current ops.AccessSummary) string

// Effects calls describe for each named keyspace, and returns the sentences. If the cluster does
// not answer, describe gets an empty AccessSummary. The error is dropped, because the command's
// own request will report a failing cluster.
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
