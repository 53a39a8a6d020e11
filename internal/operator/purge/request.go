package purge

import (
	"context"
	"fmt"
	"slices"

	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/backupcheck"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// Backup is the part of *backup.Reader that a purge uses.
type Backup interface {
	backupcheck.CatalogReader
	Cluster() wire.ClusterID
	Timeline() string

	Namesakes(ctx context.Context, name string) ([]backup.Namesake, error)
	Deleted(ctx context.Context, ids []wire.GroupID) ([]wire.GroupID, error)
	HasWriter(ctx context.Context, isOwn func() (bool, error)) (bool, error)
	Purge(ctx context.Context, ids []wire.GroupID) (backup.Purged, error)

	Origins(context.Context) (ops.Origins, error)
	PastKeyspaces(context.Context) ([]backup.PastKeyspace, error)
	KeepsVersions(context.Context) (bool, error)
	OldVersions(context.Context, backup.VersionQuery) (backup.OldVersions, error)
}

// Request selects which of the keyspaces that were ever called Name to purge:
//   - By default, those of the name's last tenant. All of them must be deleted.
//   - With Tenant or Group, the deleted ones that match. It is no error if none matches, so that
//     the command that a deletion prints can be run twice.
//   - With only Earlier, all deleted ones.
type Request struct {
	Name string
	// At most one of Tenant and Group is set.
	Tenant  uint64
	Group   wire.GroupID
	Earlier bool
	// Force purges keyspaces that were never deleted. It is for the backup of a lost cluster.
	Force bool
	// SourceFlags are the flags that selected the backup. Suggested commands repeat them.
	SourceFlags []string

	// Confirm is called before anything is erased, and ends the purge by returning an error. If it
	// is nil, the purge needs no confirmation.
	Confirm func(groups []wire.GroupID) error
	// ClientConfig must be set with Force. It returns the configuration for reaching the cluster
	// that is said to be lost, given the addresses of its members in the saved catalog. It returns
	// nil if there is no certificate or no address.
	ClientConfig func(savedAddresses []string) (*client.Config, error)
}

// isExact reports whether the request names a tenant or a group.
func (q *Request) isExact() bool { return q.Tenant != 0 || q.Group != 0 }

// selects reports whether the request covers k. lastTenant is the name's last tenant. If the
// tenants are unknown, all are 0, and every keyspace is treated as the last tenant's.
func (q *Request) selects(k backup.Namesake, lastTenant uint64) bool {
	switch {
	case q.Group != 0:
		return k.Group == q.Group
	case q.Tenant != 0:
		return k.Tenant == q.Tenant
	}
	return q.Earlier || k.Tenant == lastTenant
}

// subjectAmong returns the keyspace that the request is about. all are the name's keyspaces.
func (q *Request) subjectAmong(all []backup.Namesake) Subject {
	s := Subject{Name: q.Name, OwnName: q.Name, Tenant: q.Tenant, Group: q.Group}
	if !q.isExact() && !q.Earlier && len(all) > 0 {
		s.Tenant, s.Group = all[len(all)-1].Tenant, all[len(all)-1].Group
	}
	s.Owner = s.Tenant
	if i := slices.IndexFunc(all, func(k backup.Namesake) bool { return k.Group == q.Group }); i >= 0 {
		s.Owner = all[i].Tenant
	}
	return s
}

// commandFor returns the command that purges k and the other deleted keyspaces of its tenant.
func (q *Request) commandFor(k backup.Namesake) textutil.Command {
	return Subject{OwnName: q.Name, Tenant: k.Tenant, Group: k.Group}.Purge(q.SourceFlags...)
}

// Subject identifies a keyspace whose data is to be found or erased.
type Subject struct {
	// Name is the name that the operator has used. OwnName is the name in the backup, which differs
	// for a keyspace that is set aside.
	Name, OwnName string
	// Tenant selects all groups of one tenant. If it is 0, Group selects one group. Both are 0 if
	// it is not known which keyspace of the name is meant.
	Group  wire.GroupID
	Tenant uint64
	// Owner is the keyspace's tenant id even if only one group is selected, or 0 if it is unknown.
	Owner uint64
	// Lineage is the id by which the other site knows Owner, or 0.
	Lineage uint64
}

// IsIdentified reports whether s has a tenant or a group. Otherwise its Purge erases whichever
// tenant had the name last in the backup that it is run on, which may be another one.
func (s Subject) IsIdentified() bool { return s.Tenant != 0 || s.Group != 0 }

// Purge returns the command that erases the data of s from the backup, with flags appended.
func (s Subject) Purge(flags ...string) textutil.Command {
	command := textutil.Command{"flotilla", "backup", "purge", s.OwnName}
	if s.Tenant != 0 {
		command = append(command, "--tenant", fmt.Sprintf("%016x", s.Tenant))
	} else if s.Group != 0 {
		command = append(command, "--group", fmt.Sprint(s.Group))
	}
	return append(command, flags...)
}
