package tenantpast

import (
	"context"
	"fmt"

	"flotilla/internal/admin/status/serving"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/backup"
)

// ChangeSet reads what the tenant's revisions from first through last have done to some keys, or to
// all if keys is empty. The result must be closed.
func (r *Reader) ChangeSet(ctx context.Context, first, last int64, keys []mvccwire.KeyRange) (*backup.ChangeSet, error) {
	own, err := r.groups(ctx)
	if err != nil {
		return nil, err
	}
	return r.Backup.ChangeSet(ctx, backup.ChangeQuery{
		Name: r.Name, Groups: own, TakenOver: r.takenOver, Keys: keys, First: first, Last: last,
	})
}

// FindLaterWrites finds out whether the keys that set leaves deleted were written afterwards. It
// sets set.Doubt if the backup ends too early to tell. shipped is the result of AwaitShipping.
func (r *Reader) FindLaterWrites(ctx context.Context, set *backup.ChangeSet, shipped Shipping) error {
	if err := r.Backup.FindLaterWrites(ctx, set); err != nil {
		return err
	}
	if set.Doubt == nil && !r.reachesLiveKeyspace(ctx, set, shipped) {
		set.Doubt = fmt.Errorf("the backup ends at revision %d, and %s may have been written since", set.EndRevision, r.Name)
	}
	return nil
}

// reachesLiveKeyspace reports whether the search for later writes has seen every write that the
// live keyspace had accepted when the search began.
func (r *Reader) reachesLiveKeyspace(ctx context.Context, set *backup.ChangeSet, shipped Shipping) bool {
	if r.IsPresentTimeline {
		return shipped.isAllIn(set.EndGroup, set.EndRevision)
	}
	// The groups of another timeline have other ids, and its later revisions may be another site's.
	live := r.Cluster.Running(ctx, r.Name)[r.Live.Group]
	return serving.HasLeader(live.State) && live.Measured && live.Revision == set.EndRevision
}
