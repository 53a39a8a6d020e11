package recovery

import (
	"context"
	"time"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/raft/multiraft"
)

// Keyspace is the group of a keyspace that has a quorum. *flotilla.Group implements it.
type Keyspace interface {
	Query(ctx context.Context, request []byte) ([]byte, error)
	Propose(ctx context.Context, command []byte) (multiraft.Result, error)
}

// RaiseRevision gives k the command with which a recovered keyspace begins. shipped is the highest
// revision that the backup has of a successor of k, which was lost with the catalog's last changes.
//
// It does nothing if k is above shipped, so a late or repeated order has no effect. It also leaves
// a keyspace alone that follows a source, because that has the source's revisions.
func RaiseRevision(ctx context.Context, k Keyspace, shipped int64) (reply ops.RaisedRevision, _ error) {
	response, err := k.Query(ctx, mvccwire.Request(mvccwire.OpLinkInfo, nil))
	if err != nil {
		return reply, err
	}
	before, err := mvccwire.ReadAnswer(response)
	if err != nil {
		return reply, err
	}
	link, err := linkwire.Read(before.Message)
	if err != nil || link.Follows() || before.Revision > shipped {
		return reply, err
	}

	result, err := k.Propose(ctx, FirstOfKeyspace(shipped, time.Now()))
	if err != nil {
		return reply, err
	}
	after, err := mvccwire.ReadAnswer(result.Value)
	reply.StillBelow = after.Revision <= shipped
	return reply, err
}
