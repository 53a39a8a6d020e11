// Package tenantpast reads earlier values of one tenant's keys from the backup, for an undo and for
// a key's history. It decides which keyspaces of a name belong to that tenant, and up to what time
// the backup is complete. It fails rather than return a state that may be missing writes.
//
// # Files
//
//	tenantpast.go  which groups belong to the tenant
//	shipping.go    what the live keyspace proves about the end of the backup
//	state.go       the state at one moment
//	changes.go     what a range of revisions has changed
//	history.go     a key's history, and whether it covers its period
//	refusals.go    the errors
package tenantpast

import (
	"context"
	"fmt"
	"slices"

	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/backupcheck"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// Backup is the part of *backup.Reader that this package uses.
type Backup interface {
	backupcheck.CatalogReader
	Namesakes(ctx context.Context, name string) ([]backup.Namesake, error)
	RestoreNamesake(ctx context.Context, name string, group wire.GroupID, m backup.Moment) (*backup.State, error)
	KeyHistory(context.Context, backup.KeyQuery) (*backup.KeyHistory, error)
	ChangeSet(context.Context, backup.ChangeQuery) (*backup.ChangeSet, error)
	FindLaterWrites(context.Context, *backup.ChangeSet) error
}

// Reader reads the past of the tenant that has a name. It is not safe for concurrent use.
type Reader struct {
	// Cluster has no Client if no cluster was reached.
	Cluster backupcheck.Cluster
	Backup  Backup
	Name    string
	// Group selects one keyspace of the name, of any tenant. It may be 0.
	Group wire.GroupID
	// Live describes the keyspace that has the name now. Its Group is 0 if there is none.
	Live ops.DescribedKeyspace
	// IsOwn is set if the cluster uploads to Backup.
	IsOwn bool
	// IsPresentTimeline is set if Backup is the cluster's present timeline, so that group ids mean
	// the same in both. Unless IsOwn is set too, it may be a copy, or a former location.
	IsPresentTimeline bool
	// Note receives a sentence for the operator.
	Note func(string)

	// takenOver are the name's groups that another site has taken over from. groups sets it.
	takenOver []wire.GroupID
}

// groups returns the keyspaces that may be read: r.Group, or else those of the present tenant. If
// the cluster cannot say who that is, it is the last tenant in the backup.
func (r *Reader) groups(ctx context.Context) (own []wire.GroupID, _ error) {
	all, err := r.Backup.Namesakes(ctx, r.Name)
	if err != nil {
		return nil, err
	}
	r.takenOver = backup.TakenOver(all)
	hasGroup := func(n backup.Namesake) bool { return n.Group == r.Group && n.HasData }
	switch {
	case len(all) == 0:
		return nil, ErrUnknownName
	case r.Group != 0 && !slices.ContainsFunc(all, hasGroup):
		return nil, fmt.Errorf("%w: it has no group %d under the name %s", backup.ErrNoMoment, r.Group, r.Name)
	case r.Group != 0:
		return []wire.GroupID{r.Group}, nil
	}

	tenant := backup.Namesake{Group: r.Live.Group, Tenant: r.Live.Tenant, Lineage: r.Live.Lineage}
	// A group's id means the same in the backup only if the cluster uploads to it.
	knowsGroup := r.IsOwn
	if r.Live.Group == 0 {
		tenant, knowsGroup = all[len(all)-1], true
		if !tenant.HasData {
			return nil, fmt.Errorf("%w: the last keyspace %s, group %d, is purged or has expired", backup.ErrNoMoment, r.Name, tenant.Group)
		}
		if r.Cluster.Client == nil && len(all) > 1 {
			r.Note(fmt.Sprintf("no cluster was asked, so the last tenant of %s in this backup is read", r.Name))
		}
	}
	for _, n := range all {
		if n.HasData && (n.IsSameTenant(tenant) || (knowsGroup && n.Group == tenant.Group)) {
			own = append(own, n.Group)
		}
	}
	if len(own) == 0 {
		return nil, fmt.Errorf("%w: this backup has nothing that is known to be of the present tenant of %s, and its last %[2]s is group %d",
			backup.ErrOtherTenant, r.Name, all[len(all)-1].Group)
	}
	return own, nil
}
