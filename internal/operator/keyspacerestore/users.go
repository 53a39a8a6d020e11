package keyspacerestore

import (
	"context"
	"errors"
	"io"

	"flotilla/client"
	"flotilla/internal/admin/carry"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/state"
)

// The node keeps the users of a keyspace that is restored in place. A node of version 0.10 would
// take the saved ones, so the request names its choice in a field that such a node refuses.

// ErrCannotKeepUsers means that only nodes have answered which would replace the live keyspace's
// users by the saved ones. Nothing has been changed. Options.SavedUsers allows such a restore.
var ErrCannotKeepUsers = errors.New("the nodes that answer are older than version 0.11, " +
	"and would replace the keyspace's users, roles and Auth switch by the saved ones")

// chooseUsers says in o which users the result of a restore in place gets.
func (a *applier) chooseUsers(o *client.RestoreOptions) {
	switch {
	case !a.isTaken:
		o.SavedUsers = false // There are no others.
	case !o.SavedUsers && !a.provenance.OtherTenant:
		o.LiveUsers = true
	}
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
