package steward

import (
	"context"
	"fmt"
	"io"

	"flotilla/raft/wire"
)

// ErrBadFile says that the file of an import is damaged, or is no snapshot of etcd. It comes with
// CodeBadRequest, and Error.Detail names the cause.
var ErrBadFile = wire.NewVerdict("nothing was imported")

var errNoEtcdFiles = &wire.Error{
	Code:   wire.CodeBadRequest,
	Detail: "this program neither imports nor exports keyspaces: see package server/keyspaces",
}

// EtcdFiles carries out Admin.ImportKeyspace and Admin.ExportKeyspace.
type EtcdFiles interface {
	Import(ctx context.Context, name string, r io.Reader, quota int64) (Imported, error)
	Export(ctx context.Context, id wire.GroupID, w io.Writer) (revision int64, err error)
}

// Imported describes a keyspace that was created from a snapshot of etcd.
type Imported struct {
	Group    wire.GroupID
	Revision int64
	// Notes are for the operator: what was left out, could not be checked, or is not
	// replicated yet.
	Notes []string
}

// ImportKeyspace creates a keyspace from what `etcdctl snapshot save` wrote, with its revisions,
// history and leases. quota is in bytes, 0 for the default.
func (a *Admin) ImportKeyspace(ctx context.Context, name string, r io.Reader, quota int64) (Imported, error) {
	switch {
	case a.s.cfg.EtcdFiles == nil:
		return Imported{}, errNoEtcdFiles
	case quota < 0:
		return Imported{}, &wire.Error{Code: wire.CodeBadRequest, Detail: fmt.Sprintf("a quota of %d bytes", quota)}
	}
	if err := a.checkCanCreateKeyspace(ctx, name, newTenant); err != nil {
		return Imported{}, err
	}
	return a.s.cfg.EtcdFiles.Import(ctx, name, r, quota)
}

// ExportKeyspace writes a file for `etcdutl snapshot restore` to w, and returns its revision.
func (a *Admin) ExportKeyspace(ctx context.Context, name string, w io.Writer) (revision int64, err error) {
	if a.s.cfg.EtcdFiles == nil {
		return 0, errNoEtcdFiles
	}
	if err := a.checkFloor(ctx); err != nil {
		return 0, err
	}
	id, err := a.FindKeyspace(ctx, name)
	if err != nil {
		return 0, err
	}
	return a.s.cfg.EtcdFiles.Export(ctx, id, w)
}
