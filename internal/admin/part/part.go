// Package part describes what an optional part of a node adds to its server. The parts are the
// keyspaces, the links, the standby, the backup and the etcd port. Package server does not import
// the last four, so that a program without them compiles neither gRPC nor a client for buckets.
//
// Each part has a method Part, whose result the program passes to Server.Add.
package part

import (
	"context"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// Part is what one part adds to a server. Any field may be nil.
type Part struct {
	// Handlers carry out the part's administrative commands.
	Handlers []Handler
	// Findings returns the part's findings for this node's status. It must not block.
	Findings   func() []protocol.Finding
	Collectors []prometheus.Collector

	// The server's own handlers use the remaining fields. Only one part sets each.

	Backup Backup
	Links  Links
	// Browse serves /v1/keyspaces/{keyspace}/{what}, from which the status page reads keys. It must
	// check the caller's rights in the keyspace itself.
	Browse http.HandlerFunc
}

// Backup is the continuous backup. A zero ops.BackupPlace stands for the cluster's own location.
type Backup interface {
	Configure(context.Context, catalog.Backup) error
	// ForceStop ends the backup even if it lacks acknowledged writes.
	ForceStop(context.Context) error
	// Past reports what the backup contains of names that are free.
	Past(context.Context, ops.PastRequest) (ops.Pasts, error)
	// Compare compares the backup with the replicas that have survived the loss of a quorum.
	Compare(context.Context, ops.BackupLocation, []ops.Remains) (ops.BackupComparison, error)
	// PrepareRecovery is called before a group is recovered from its surviving replicas, if the
	// backup may hold writes that they lack. keptUpTo is the last log index that the recovery
	// keeps. newTimeline reports that the backup has begun a new history.
	PrepareRecovery(_ context.Context, _ ops.BackupLocation, _ wire.GroupID, keptUpTo wire.Index) (newTimeline bool, _ error)
}

// Links manages the links through which keyspaces follow their sources.
type Links interface {
	// BeforeDelete returns an error, which prevents the deletion of the keyspace, if an unfinished
	// switch may have left its source fenced.
	BeforeDelete(ctx context.Context, seen ops.Seen, keyspace string) error
	// BeforeSuspend returns an error only during a switch. It must not fail because the source is
	// unreachable, since that would keep an operator from locking clients out.
	BeforeSuspend(ctx context.Context, seen ops.Seen, keyspace string) error
	// WithLinks adds its link to the status of each keyspace in list, and returns list.
	WithLinks(list []protocol.KeyspaceStatus) []protocol.KeyspaceStatus
}

// Call is what a handler knows of a request besides its arguments.
type Call struct {
	// Seen is the tenant for which the operator has confirmed the request.
	Seen ops.Seen
	// CheckTakesReplicas returns an error if the node is drained, and so takes no new replicas.
	CheckTakesReplicas func() error
}

// Handler carries out one command. It hides the types of request and reply, so that the server can
// treat all commands alike.
type Handler struct {
	Op     *ops.Op
	Decode func([]byte) (request any, _ error)
	Do     func(_ context.Context, _ Call, request any) (reply any, _ error)
	Encode func(reply any) ([]byte, error)
}

// Handle returns the handler that carries out c by calling do.
//
// do is called concurrently. If it fails for lack of a leader it may be called again, so it must
// have had no effect then. Its refusals should be *wire.Error, flotilla.ErrNoKeyspace or
// flotilla.ErrKeyspaceExists. Any other error of a change counts as an unknown outcome.
func Handle[Request, Reply any](
	c ops.Command[Request, Reply],
	do func(context.Context, Call, Request) (Reply, error),
) Handler {
	return Handler{
		Op:     c.Op,
		Decode: func(encoded []byte) (any, error) { return c.DecodeRequest(encoded) },
		Do:     func(ctx context.Context, call Call, q any) (any, error) { return do(ctx, call, q.(Request)) },
		Encode: func(reply any) ([]byte, error) { return c.EncodeReply(reply.(Reply)) },
	}
}

// Plain adapts a function that does not need the Call.
func Plain[Request, Reply any](
	do func(context.Context, Request) (Reply, error),
) func(context.Context, Call, Request) (Reply, error) {
	return func(ctx context.Context, _ Call, q Request) (Reply, error) { return do(ctx, q) }
}
