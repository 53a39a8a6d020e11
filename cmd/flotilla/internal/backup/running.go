package backup

import (
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/operator/backupcheck"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// This file asks the cluster about the keyspaces that the backup is compared with.

// clusterOf returns c in the form that the packages of internal/operator take.
func clusterOf(c connect.Connection) backupcheck.Cluster {
	cluster := backupcheck.Cluster{Timeout: c.Timeout}
	if c.Client != nil { // A nil pointer would not make a nil interface.
		cluster.Client = c.Client
	}
	return cluster
}

// runningKeyspaces is backupcheck.Cluster.Running for c.
func runningKeyspaces(c connect.Connection, name string) backupcheck.Running {
	return clusterOf(c).Running(c.BaseCtx, name)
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
	others := clusterOf(c).RunningGroups(c.BaseCtx, missing)
	for _, id := range missing {
		// A keyspace that has got the name meanwhile may have shipped more than the spans have.
		if k, found := others[id]; found && k.Name != name {
			running[id] = k
		}
	}
}
