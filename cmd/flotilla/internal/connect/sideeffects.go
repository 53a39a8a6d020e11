package connect

import (
	"context"

	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
)

// This file finds out how a command changes who may do what in a keyspace. The resulting sentences
// go into shell.Loss.Rights, and are shown before the user confirms.

// Effect describes what a command does to the rights in one keyspace. It returns "" if there is
// nothing to say.
type Effect func(name string, current ops.AccessSummary) string

// Effects calls describe for each named keyspace, and returns the sentences. If the cluster does
// not answer, as before version 0.4, describe gets an empty AccessSummary. The error is dropped,
// because the command's own request will report a failing cluster.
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

// ReusedNames warns if certificates of an earlier tenant would still open a new keyspace with one
// of these names. It asks the cluster only if the user can still decline, because the result of
// creating a keyspace carries the same warning.
func (c Connection) ReusedNames(sh *shell.Shell, yes bool, names ...string) []string {
	if yes || !sh.Interactive {
		return nil
	}
	return c.Effects(func(_ string, current ops.AccessSummary) string { return current.NameWarning }, names...)
}
