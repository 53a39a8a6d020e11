package flotilla

import (
	"context"
	"io"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/host"
	"flotilla/internal/host/hooks"
	"flotilla/internal/host/steward"
)

// The methods in this file need a program with keyspaces: see package server/keyspaces.

func (a *Admin) keyspaces() hooks.Keyspaces { return (*host.Host)(a).Keyspaces() }

// CreateKeyspace creates an empty keyspace and returns its group. It waits briefly for the group's
// first leader, so that the caller can write immediately. The commands of concurrent calls are
// committed together in group 0.
//
// If the name is taken, the error is ErrKeyspaceExists, so a call with an unknown outcome is safe
// to repeat. If an earlier keyspace has had the name, the error is ErrNameReserved. The first
// keyspace of a cluster is refused with CodeConflict until every node is known to run a program
// with keyspaces.
func (a *Admin) CreateKeyspace(ctx context.Context, name string) (GroupID, error) {
	return a.impl().CreateKeyspace(ctx, name)
}

// DeleteKeyspace deletes a keyspace, or cancels its import. The name is free again afterwards. Like
// DeleteGroup, it needs a majority of the keyspace's voters.
//
// If the continuous backup lacks some of its changes, the nodes keep the keyspace, suspended, as
// NAME-deleted-GROUP until those are uploaded. Meanwhile a repeated call succeeds, under either
// name.
func (a *Admin) DeleteKeyspace(ctx context.Context, name string) error {
	_, err := a.keyspaces().Delete(ctx, name, steward.Gently)
	return err
}

// Keyspaces returns all keyspaces, sorted by name. It sees every change that was acknowledged
// before the call.
func (a *Admin) Keyspaces(ctx context.Context) ([]catalog.Keyspace, error) {
	return a.impl().Keyspaces(ctx)
}

// ReuseKeyspaceName lets the next keyspace have a name that is reserved, whoever its tenant is. A
// name is reserved for the tenant whose keyspace was deleted or set aside under it, and also if
// clients dial a host of the cluster that begins with it.
//
// The call first revokes all certificates that have been issued for the name so far. It fails with
// ErrKeyspaceExists if a keyspace has the name. It is safe to repeat. For a name of which the
// cluster has no trace, it succeeds and revokes nothing.
func (a *Admin) ReuseKeyspaceName(ctx context.Context, name string, o ReuseOptions) error {
	return a.impl().ReuseKeyspaceName(ctx, name, o)
}

// ImportKeyspace creates a keyspace from what `etcdctl snapshot save` wrote, with its revisions,
// history and leases. quota is in bytes, 0 for the default. The call waits until the voters that
// are up have the data.
//
// After an error there is no new keyspace, except perhaps with CodeUnknownOutcome. Errors are
// ErrBadFile, CodeTooLarge if the data exceeds the quota, and those of r, ImportGroup and
// CreateKeyspace.
func (a *Admin) ImportKeyspace(ctx context.Context, name string, r io.Reader, quota int64) (Imported, error) {
	return a.RestoreKeyspace(ctx, name, r, RestoreOptions{Quota: quota})
}

// ExportKeyspace writes a file for `etcdutl snapshot restore` to w, and returns its revision. The
// file has every write that was acknowledged before the call. This node needs no replica. After an
// error, discard the output.
func (a *Admin) ExportKeyspace(ctx context.Context, name string, w io.Writer) (revision int64, err error) {
	return a.keyspaces().Export(ctx, name, w)
}

// RestoreKeyspace is like ImportKeyspace, but takes options. With o.Replace, the old keyspace
// serves until the new one has reached its voters. The name then moves in one step. The old
// keyspace is kept for a day, suspended, under a name that Imported.Notes gives. If a majority of
// its replicas cannot be told of the replacement, it is kept until an operator deletes it.
//
// The new keyspace keeps the users, roles and Auth switch of the old one, unless o.SavedUsers is
// set. A snapshot of etcd must be an export of the same tenant, unless o.Provenance allows another.
func (a *Admin) RestoreKeyspace(ctx context.Context, name string, r io.Reader, o RestoreOptions) (Imported, error) {
	return a.keyspaces().Restore(ctx, name, r, o)
}

// HashKeyspace hashes the state of one replica of a keyspace, so that a backup can be compared with
// it. It does not wake the keyspace.
func (a *Admin) HashKeyspace(ctx context.Context, name string) (StateHash, error) {
	return a.keyspaces().Hash(ctx, name)
}

// Imported is the result of Admin.ImportKeyspace and Admin.RestoreKeyspace.
//
//	struct {
//		Group    GroupID
//		Revision int64
//		Notes    []string // for the operator: what was left out, or is not replicated yet
//	}
type Imported = protocol.Imported

// RestoreOptions are the options of Admin.RestoreKeyspace. For the fields, run: go doc
// flotilla/client/protocol RestoreOptions.
type RestoreOptions = protocol.RestoreOptions

// ReuseOptions are the options of Admin.ReuseKeyspaceName. With KeepCertificates, the name's
// certificates stay valid, and open its next keyspace.
type ReuseOptions = protocol.ReuseOptions

// StateHash is the SHA-256 of a keyspace's whole state, with its history, leases and users, after
// the command at Index.
type StateHash = struct {
	Group GroupID
	Index Index
	Sum   [32]byte
}
