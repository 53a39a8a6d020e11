package hooks

import (
	"context"
	"time"

	"flotilla/internal/format/mvccwire"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// This file has the only commands that a node itself writes to a keyspace's log.

// Group is the flotilla.Group of a keyspace.
type Group interface {
	ID() wire.GroupID
	Propose(ctx context.Context, command []byte) (multiraft.Result, error)
}

// SetQuota sets a keyspace's quota, in bytes. If the keyspace refuses, the error has
// CodeBadRequest.
func SetQuota(ctx context.Context, g Group, bytes int64) error {
	result, err := g.Propose(ctx, mvccwire.SetQuota(bytes))
	if err != nil {
		return err
	}
	if _, err := mvccwire.ReadAnswer(result.Value); err != nil {
		return &wire.Error{Code: wire.CodeBadRequest, Group: g.ID(), Cause: err}
	}
	return nil
}

// RaiseCorrupt raises etcd's alarm CORRUPT in a keyspace.
func RaiseCorrupt(ctx context.Context, g Group) error {
	result, err := g.Propose(ctx, mvccwire.RaiseCorrupt())
	if err == nil {
		_, err = mvccwire.ReadAnswer(result.Value)
	}
	return err
}

// StampTime appends the leader's time to a keyspace's command, for point-in-time restores.
func StampTime(command []byte, now time.Time) []byte {
	return mvccwire.AppendTime(command, now.UnixMilli())
}
