package backup

import (
	"context"
	"errors"
	"fmt"

	"flotilla/internal/admin/status/serving"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/backup"
)

// changeOf reads what the tenant's revisions from first through last have done to some keys, or to
// all if keys is empty. If they have left a key deleted, it also reads whether that key was written
// since. The result must be closed.
func (x *past) changeOf(first, last int64, keys []mvccwire.KeyRange) (set *backup.ChangeSet, err error) {
	x.awaitShipping(backup.Moment{Revision: last})
	err = x.read(func(ctx context.Context) error {
		own, err := x.groups(ctx)
		if err != nil {
			return err
		}
		set, err = x.reader.ChangeSet(ctx, backup.ChangeQuery{
			Name: x.name, Groups: own, TakenOver: x.takenOver, Keys: keys, First: first, Last: last,
		})
		return err
	})
	if err != nil {
		return nil, err
	}
	x.sh.PrintNotes(set.Avoided)
	if set.Deletions == 0 {
		return set, nil
	}

	shipped := x.awaitShipping(backup.Moment{})
	if err := x.read(func(ctx context.Context) error { return x.reader.FindLaterWrites(ctx, set) }); err != nil {
		return nil, errors.Join(err, set.Close())
	}
	if set.Doubt == nil && !x.reachesLiveKeyspace(set, shipped) {
		set.Doubt = fmt.Errorf("the backup ends at revision %d, and %s may have been written since", set.EndRevision, x.name)
	}
	return set, nil
}

// reachesLiveKeyspace reports whether the search for later writes has seen all that the live
// keyspace had when the search began.
func (x *past) reachesLiveKeyspace(set *backup.ChangeSet, shipped shipping) bool {
	if x.isPresentTimeline {
		return shipped.isAllIn(set.EndGroup, set.EndRevision)
	}
	// The groups of another timeline have other ids, and its later revisions may be another site's.
	live := runningKeyspaces(x.Connection, x.name)[x.live.Group]
	return serving.HasLeader(live.State) && live.Measured && live.Revision == set.EndRevision
}
