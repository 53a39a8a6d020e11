package ops

import (
	"context"

	"flotilla/raft/wire"
)

// A deletion that waits for the backup ends when the keyspace's leader confirms the upload. A
// keyspace without a quorum has no leader, so a node trusts the admin who calls DiscardLost.

type uploadedKey struct{}

// WithUploaded returns a context which says that a recovery has read the backup's copy of
// keyspace id, and has found it no older than the survivors.
func WithUploaded(ctx context.Context, id wire.GroupID) context.Context {
	return context.WithValue(ctx, uploadedKey{}, id)
}

// IsUploaded reports whether ctx comes from WithUploaded for keyspace id.
func IsUploaded(ctx context.Context, id wire.GroupID) bool { return ctx.Value(uploadedKey{}) == id }
