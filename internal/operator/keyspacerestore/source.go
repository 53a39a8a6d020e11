package keyspacerestore

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"sync"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/mvcc/etcdfile"
	"flotilla/raft/wire"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
	"flotilla/snapshotstream/archive"
)

// Source gives a restore the facts about a saved keyspace that are not in its keys. There are two:
//   - The policy is the keyspace's access rules and settings, with the revoked certificates. Its
//     type is backup.Terms, which has nothing to do with Raft's terms.
//   - The bump is the amount by which the restored keyspace's revision must be raised, so that it
//     does not reuse revisions that clients saw after the state was saved.
//
// Either function is nil if the source cannot tell. So the zero value stands for a source that has
// nothing but keys. Only the node then checks whose they are.
type Source struct {
	// policy reads the saved policy.
	policy func(context.Context) (backup.Terms, error)
	// bump returns the bump. live is the revision of the running keyspace, or 0 if that is unknown.
	bump func(ctx context.Context, live int64) (int64, error)
	// ownGroup is the group with that state, if it is one of this cluster, and otherwise 0.
	ownGroup wire.GroupID
	// origin is set for a snapshot of etcd.
	origin *etcdfile.Origin
}

// FromSnapshotOfEtcd returns the Source for the snapshot of etcd in r, which names its tenant if it
// is a keyspace's export. It also returns a reader that yields all of r.
func FromSnapshotOfEtcd(r io.Reader) (_ Source, whole io.Reader, _ error) {
	origin, whole, err := etcdfile.PeekOrigin(r)
	if errors.As(err, new(etcdfile.Fault)) {
		return Source{}, whole, nil // The node says what is wrong with the file.
	}
	return Source{origin: &origin}, whole, err
}

// readOnce returns a function that calls read only the first time, or nil if read is nil.
func readOnce(read func(context.Context) (backup.Terms, error)) func(context.Context) (backup.Terms, error) {
	if read == nil {
		return nil
	}
	var (
		once   sync.Once
		policy backup.Terms
		err    error
	)
	return func(ctx context.Context) (backup.Terms, error) {
		once.Do(func() { policy, err = read(ctx) })
		return policy, err
	}
}

// Locate completes source, which says how to reach a backup's bucket, from the cluster's backup
// settings b. The URL always comes from b. The endpoint, the region and the credentials come from b
// only if source has none. b names a credentials file on the nodes, which is used only if it exists
// on this machine too.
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
	var ownGroup wire.GroupID
	if own {
		ownGroup = state.Group
	}
	return Source{
		ownGroup: ownGroup,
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
	g, _ := saved.Catalog().FindGroup(id)
	provenance := g.Provenance(saved.Manifest().ClusterID)
	if !g.Stage().HasLostName() {
		provenance.LastBelow = saved.Catalog().NextGroupID()
	}
	var source Source
	source.policy = func(context.Context) (backup.Terms, error) {
		// Shared lists the trusted CAs that also had clients of
		// other keyspaces, and Routes has the records that keep those clients out of this keyspace.
		return backup.Terms{
			Policy:  g.Policy(saved.Manifest().ClusterID),
			Saved:   saved.Manifest().Saved,
			Revoked: certauth.RevocationsToRestore(saved.Catalog(), g.OwnName()),
			Shared:  certauth.Shared(saved.Catalog(), &g),
			Routes:  certauth.Routes(saved.Catalog(), &g),

			Provenance: provenance,
		}, nil
	}
	return source
}
