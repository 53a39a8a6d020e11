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

// Source is what a restore knows about a saved keyspace besides its keys. The zero value stands for
// a source that has nothing but keys, such as a snapshot of etcd.
type Source struct {
	// policy reads the saved access, settings and revocations.
	policy func(context.Context) (backup.Terms, error)
	// bump returns how far the revision must be raised, given the live keyspace's revision.
	bump func(ctx context.Context, live int64) (int64, error)
}

// Locate returns source with the location from a cluster's backup settings filled in. Unless source
// has credentials, it gets the nodes' credentials file, if that exists on this machine too.
func Locate(source backup.Source, b catalog.Backup) backup.Source {
	source.URL = b.To
	source.Endpoint = cmp.Or(source.Endpoint, b.Endpoint)
	source.Region = cmp.Or(source.Region, b.Region)
	// bucket.Metadata is not a file name, but a keyword for the credentials of the machine's
	// metadata service.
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

// FromBackup returns the Source for state, a saved state of the keyspace name in the continuous
// backup b.
//
// own says that b is the backup to which this cluster writes. The saved revocations of certificates
// are then dropped: the cluster's own list is newer, and a revocation that an operator has
// withdrawn must not come back.
func FromBackup(b Backup, name string, state *backup.State, own bool) Source {
	return Source{
		policy: func(ctx context.Context) (backup.Terms, error) {
			policy, err := b.Terms(ctx, name, state.Group)
			if own {
				policy.Revoked = nil
			}
			return policy, err
		},
		bump: func(ctx context.Context, live int64) (int64, error) {
			return b.RevisionBump(ctx, name, state.Revision, live)
		},
	}
}

// FromArchive returns the Source for the group id in an archive. It has no bump function, because
// an archive shows a single point in time and does not know which revisions came later.
func FromArchive(saved *archive.Reader, id wire.GroupID) Source {
	return Source{policy: func(context.Context) (backup.Terms, error) {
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
