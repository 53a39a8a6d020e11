package keyspacerestore

import (
	"context"
	"errors"
	"fmt"
	"io"

	"flotilla/client"
	"flotilla/internal/admin/carry"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/state"
	"flotilla/server/backup"
)

// The node keeps the users of a keyspace that is restored in place. A node of version 0.10 would
// take the saved ones, so the request names its choice in a field that such a node refuses.

// ErrCannotKeepUsers means that only nodes have answered which would replace the live keyspace's
// users by the saved ones. Nothing has been changed. Options.SavedUsers allows such a restore.
var ErrCannotKeepUsers = errors.New("the nodes that answer are older than version 0.11, " +
	"and would replace the keyspace's users, roles and Auth switch by the saved ones")

// chooseUsers says in o which users the result of a restore in place gets.
func (a *applier) chooseUsers(o *client.RestoreOptions) {
	o.LiveUsers = a.isTaken && !o.SavedUsers && !a.provenance.OtherTenant
}

// Past describes a saved state that need not be the last one of its keyspace.
type Past struct {
	// Auth is that of the saved state.
	Auth state.Auth
	// LastInSource reads the Auth of the keyspace's last state in the source. It is nil if the
	// source has no later state.
	LastInSource func(context.Context) (state.Auth, error)
	// LastInCluster reads that of the last state in the cluster's own backup.
	LastInCluster func(context.Context) (state.Auth, error)
}

// These errors refuse to bring a deleted keyspace back with users that it no longer had, or may
// not have had, in the end. Nothing has been changed. Options.SavedUsers allows such a restore.
var (
	ErrUsersChanged = errors.New("the keyspace's users, roles or Auth switch have changed after that state")
	ErrUsersUnknown = errors.New("the saved state has users, and it is not known which of them were still valid " +
		"when the keyspace lost its name")
	ErrUsersNeedKey = errors.New("the backup is encrypted, and it must be read to find out whether the keyspace's " +
		"users, roles or Auth switch have changed after that state")
)

// checkLastUsers refuses to bring a keyspace back under its free name with outdated users. It may
// get its last trust, so they could give it access that it has never had. No live keyspace can
// supply the last users, but a restore of the last state makes one that can.
func (a *applier) checkLastUsers(ctx context.Context, q *Request) error {
	if q.Past == nil || q.Options.Recover || q.Options.SavedUsers || q.OtherTenant {
		return nil
	}
	here, err := a.readLive(ctx)
	if err != nil {
		return err
	}
	// If the keyspace has ended in this cluster, only that knows its last state.
	readLast := q.Past.LastInSource
	if here.Deleted {
		readLast = q.Past.LastInCluster
	}
	if readLast == nil {
		return nil
	}

	saved := q.Past.Auth
	last, err := readLast(ctx)
	switch {
	case errors.Is(err, backup.ErrKey):
		return ErrUsersNeedKey
	case err != nil && saved != state.Auth{}:
		return fmt.Errorf("%w (the last state cannot be read from the backup that should have it: %v)", ErrUsersUnknown, err)
	case err != nil:
		// A backup that cannot be read may be the very reason for this restore.
		return ctx.Err()
	case saved.Revision > last.Revision || (saved.Revision == last.Revision && saved.Enabled && !last.Enabled):
		return fmt.Errorf("%w (the backup ends before the saved state)", ErrUsersUnknown)
	case saved != last:
		return ErrUsersChanged
	}
	return nil
}

// checkNoUsers returns ErrCannotKeepUsers unless the saved data has no users and the live keyspace
// has Auth off, so that the restore lets nobody in. It returns a reader of all of data.
func (a *applier) checkNoUsers(ctx context.Context, data io.Reader) (io.Reader, error) {
	// A snapshot of etcd, whose users are not known here, is no valid state.
	saved, data, err := carry.Peek(data)
	if err != nil || saved.Auth != (state.Auth{}) {
		return nil, ErrCannotKeepUsers
	}
	var live ops.AccessSummary
	err = a.call(ctx, func(ctx context.Context) (err error) {
		live, err = ops.ShowAccess.Call(ctx, a.cluster, ops.KeyspaceRequest{Keyspace: a.name})
		return err
	})
	if err == nil && !live.AuthOff {
		err = ErrCannotKeepUsers
	}
	return data, err
}
