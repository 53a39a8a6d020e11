package standby

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"flotilla/internal/util/guard"
	"flotilla/server/link"
)

// An orphan is the copy of a keyspace that was deleted at the source. A failover, in which the
// standby takes over, must leave orphans out.
//
// By then the source is lost and cannot be asked. The node that has noticed the deletion may not
// lead group 0 any more. So the deletion is stored in the copy's link, which is part of the copy's
// replicated state.

// storeOrphans records the deletions that c, a comparison of the two clusters, has found. It clears
// the record once the source has a keyspace of that name again.
func (k *Keeper) storeOrphans(ctx context.Context, c *comparison) error {
	// A copy without a quorum must not delay the next pass for long.
	ctx, cancel := context.WithTimeout(ctx, pollInterval)
	defer cancel()
	var storing errgroup.Group
	storing.SetLimit(maxCopies)
	for name, here := range c.keyspacesHere {
		isRecorded := link.SourceDeleted(here.link)
		recreated := isRecorded && c.keyspacesThere[name] != nil && c.isCopy(name)
		newlyDeleted := !isRecorded && slices.Contains(c.problems.names[deletedThere], name)
		if recreated || newlyDeleted {
			storing.Go(func() error {
				return guard.Catch(func() error {
					return k.cfg.Links.SetSourceDeleted(ctx, here.Group, !isRecorded)
				})
			})
		}
	}
	return storing.Wait()
}

// storedOrphans returns the copies whose links have a deletion recorded, sorted.
func (k *Keeper) storedOrphans(ctx context.Context) (names []string, _ error) {
	here, err := k.cfg.Keyspaces.Site(ctx, k.cfg.Port(), nil)
	if err != nil {
		return nil, err
	}
	for name, copied := range sidesOf(here) {
		if link.SourceDeleted(copied.link) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names, nil
}
