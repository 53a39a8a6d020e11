// Package backupcheck compares a backup with the running cluster.
//
// A backup cannot show by itself that it is complete: one that has lost its newest objects looks
// like one that was read a little earlier. So the commands that read a backup also ask the cluster
// which timeline it writes to, how far it has shipped (uploaded) each keyspace, and which keyspaces
// it has deleted.
//
// # Files
//
//	cluster.go    the connection, and the status of the keyspaces
//	timeline.go   the location and the timeline that the cluster writes to
//	shipping.go   how far a keyspace is shipped, and waiting for the rest
//	deletions.go  deletions that are missing from the backup
package backupcheck

import (
	"context"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/selection"
	"flotilla/raft/wire"
)

// Client is the part of *client.Client that the comparison uses.
type Client interface {
	ops.Sender
	Status(context.Context) (client.Status, error)
	Survey(context.Context) (client.Status, error)
	Keyspaces(context.Context) ([]protocol.KeyspaceStatus, error)
	BackupSettings(context.Context) (catalog.Backup, error)
}

// Cluster is the cluster that a backup is compared with.
type Cluster struct {
	// Client is nil if the backup is read without a cluster. Only the methods that return the
	// status of keyspaces may be called then, and they find none.
	Client Client
	// Timeout bounds each request.
	Timeout time.Duration
}

// RequestContext returns the context for one request.
func (c Cluster) RequestContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, c.Timeout, protocol.NoAnswer(c.Timeout))
}

// Command implements ops.Sender. Each request gets the whole timeout.
func (c Cluster) Command(ctx context.Context, name string, request []byte) ([]byte, error) {
	ctx, cancel := c.RequestContext(ctx)
	defer cancel()
	return c.Client.Command(ctx, name, request)
}

// Running is the status of the cluster's keyspaces, by group.
type Running map[wire.GroupID]protocol.KeyspaceStatus

// Named returns the status of the keyspace that is called name now, or the zero value.
func (r Running) Named(name string) protocol.KeyspaceStatus {
	for _, k := range r {
		if k.Name == name {
			return k
		}
	}
	return protocol.KeyspaceStatus{}
}

// Running returns at least the keyspaces whose present or former name is name, or all keyspaces if
// name is empty. It returns none if the cluster does not answer.
func (c Cluster) Running(ctx context.Context, name string) Running {
	running, _ := c.SurveyName(ctx, name)
	return running
}

// SurveyName is like Running. It also reports whether the cluster has any keyspace, of any name.
func (c Cluster) SurveyName(ctx context.Context, name string) (_ Running, hasAny bool) {
	if name != "" {
		ctx = selection.With(ctx, selection.Names(name))
	}
	return c.survey(ctx)
}

// RunningGroups is like Running, but selects the keyspaces by group.
func (c Cluster) RunningGroups(ctx context.Context, groups []wire.GroupID) Running {
	running, _ := c.survey(selection.With(ctx, selection.Groups(groups...)))
	return running
}

func (c Cluster) survey(ctx context.Context) (_ Running, hasAny bool) {
	running := Running{}
	if c.Client == nil {
		return running, false
	}
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	st, _ := c.Client.Survey(ctx) // The backup can be read without the cluster's status.
	for _, k := range st.Keyspaces {
		running[k.Group] = k
	}
	return running, st.KeyspaceTotals.Count > 0
}
