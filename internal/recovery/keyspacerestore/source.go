package keyspacerestore

import (
	"cmp"
	"context"
	"os"

	"flotilla/catalog"
	"flotilla/internal/tenant/certauth"
	"flotilla/raft/wire"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
	"flotilla/snapshotstream/archive"
)

// Source is what is known of a saved keyspace besides its data. The zero value knows nothing, as
// for a snapshot of etcd.
type Source struct {
	terms func(context.Context) (backup.Terms, error)
	bump  func(ctx context.Context, live int64) (int64, error)
}

// Locate gives source the location in a cluster's settings. The credentials are those of the nodes,
// if this machine has that file too.
func Locate(source backup.Source, b catalog.Backup) backup.Source {
	source.URL, source.Endpoint, source.Region = b.To, cmp.Or(
		source.Endpoint, b.Endpoint,
	), cmp.Or(source.Region, b.Region)
	if _, err := os.Stat(b.Credentials); err == nil && b.Credentials != bucket.Metadata {
		source.Credentials = cmp.Or(source.Credentials, b.Credentials)
	}
	return source
}

// Backup is the part of *backup.Reader that a restore uses.
type Backup interface {
	Terms(ctx context.Context, name string, id wire.GroupID) (backup.Terms, error)
	RevisionBump(ctx context.Context, name string, saved, live int64) (int64, error)
}

// FromBackup returns the source of a state of the keyspace name in a continuous backup. own says
// that the cluster ships to that backup. The cluster's revocations are then newer than the saved
// ones, so one that was taken back does not return.
func FromBackup(b Backup, name string, state *backup.State, own bool) Source {
	return Source{
		terms: func(ctx context.Context) (backup.Terms, error) {
			terms, err := b.Terms(ctx, name, state.Group)
			if own {
				terms.Revoked = nil
			}
			return terms, err
		},
		bump: func(ctx context.Context, live int64) (int64, error) {
			return b.RevisionBump(ctx, name, state.Revision, live)
		},
	}
}

// FromArchive returns the source of the group id in an archive. An archive has one moment, so it
// knows of no later revisions.
func FromArchive(saved *archive.Reader, id wire.GroupID) Source {
	return Source{terms: func(context.Context) (backup.Terms, error) {
		g, _ := saved.Catalog().FindGroup(id)
		return backup.Terms{
			Access:  g.Access,
			Wishes:  g.Wishes,
			Saved:   saved.Manifest().Saved,
			Tenant:  g.TenantID(saved.Manifest().ClusterID),
			Revoked: saved.Catalog().Revocations(),
			Shared:  certauth.Shared(saved.Catalog(), &g),
			Routes:  certauth.Routes(saved.Catalog(), &g),
		}, nil
	}}
}
