package keyspace

import (
	"slices"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/status/serving"
)

// WithStages adds the column "stage" to t, which has a row for each of the keyspaces, if one of
// them is set aside. It comes last, because scripts find the other columns by position.
func WithStages(t *shell.Table, keyspaces []protocol.KeyspaceStatus) *shell.Table {
	if !slices.ContainsFunc(keyspaces, isKnownSetAside) {
		return t
	}
	more := shell.NewTable("stage")
	for _, k := range keyspaces {
		more.Row(shell.OrDash(serving.DescribeStage(k)))
	}
	return t.AppendColumns(more)
}

// isKnownSetAside reports whether a node has said that k is set aside.
func isKnownSetAside(k protocol.KeyspaceStatus) bool { return k.Stage != "" && serving.IsSetAside(k) }
