package backup

import (
	"context"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/admin/status/selection"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// This file asks the cluster about the keyspaces that the backup is compared with.

// runningKeyspaces returns the keyspaces of the cluster by group, or none if there is no cluster to
// ask. Unless name is empty, it may leave out those that neither have that name nor have lost it.
func runningKeyspaces(c connect.Connection, name string) map[wire.GroupID]protocol.KeyspaceStatus {
	byGroup, _ := surveyName(c, name)
	return byGroup
}

// surveyName is runningKeyspaces, and also reports whether a cluster has said that it has any
// keyspace at all.
func surveyName(c connect.Connection, name string) (_ map[wire.GroupID]protocol.KeyspaceStatus, hasAny bool) {
	if name == "" {
		return surveyKeyspaces(c.BaseCtx, c)
	}
	return surveyKeyspaces(selection.With(c.BaseCtx, selection.Names(name)), c)
}

// surveyKeyspaces is surveyName for the keyspaces that ctx selects.
func surveyKeyspaces(
	ctx context.Context,
	c connect.Connection,
) (_ map[wire.GroupID]protocol.KeyspaceStatus, hasAny bool) {
	byGroup := map[wire.GroupID]protocol.KeyspaceStatus{}
	if c.Client == nil {
		return byGroup, false
	}
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	st, _ := c.Survey(ctx) // The backup can be read without the cluster's status.
	for _, k := range st.Keyspaces {
		byGroup[k.Group] = k
	}
	return byGroup, st.KeyspaceTotals.Count > 0
}

// addRenamed adds to running, which a survey of name has given, the keyspaces that have the group
// of a span under another name. Those spans would otherwise pass for deleted.
func addRenamed(
	c connect.Connection,
	running map[wire.GroupID]protocol.KeyspaceStatus,
	name string,
	spans []backup.Span,
) {
	var missing []wire.GroupID
	for _, span := range spans {
		if _, found := running[span.Group]; !found {
			missing = append(missing, span.Group)
		}
	}
	if len(missing) == 0 {
		return
	}
	others, _ := surveyKeyspaces(selection.With(c.BaseCtx, selection.Groups(missing...)), c)
	for _, id := range missing {
		// A keyspace that has got the name meanwhile may have shipped more than the spans have.
		if k, found := others[id]; found && k.Name != name {
			running[id] = k
		}
	}
}
