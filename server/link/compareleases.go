package link

import (
	"context"
	"math"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/link/source"
)

// compareLeases compares the leases of the copy, which is the keyspace here, with those of the
// source that it follows. c.r is the runner, which keeps the copy up to date, and c.r.machine is
// the copy's local replica.
//
// Leases are not in the source's stream of events, so the copy learns of them by polling. Leases
// come and go between two polls, and an id can be granted again with another TTL. So most
// differences are normal, and are simply corrected: reconcileLeases adds and drops leases, and
// walkLeases corrects TTLs.
//
// Only one kind of difference is reported: a lease that the source has lost while its keys still
// exist there, called an orphan. confirmedWithRetry repeats the comparison, and reports an orphan
// only if it shows twice.
func (c *comparer) compareLeases(ctx context.Context) (*Difference, error) {
	return c.confirmedWithRetry(ctx, "leases", func(ctx context.Context) (d *Difference, err error) {
		if err := c.r.reconcileLeases(ctx); err != nil {
			return nil, err
		}
		err = c.withSource(ctx, func(ctx context.Context, member *source.Client) (err error) {
			d, err = c.walkLeases(ctx, member)
			return err
		})
		return d, err
	})
}

// walkLeases goes through the copy's leases in pages. It corrects the TTLs of the leases that the
// source has too, and passes each of the others to findOrphan. member is a client for one member of
// the source.
func (c *comparer) walkLeases(ctx context.Context, member *source.Client) (*Difference, error) {
	// ids are the source's leases, sorted. listedAfter is a revision that the source had reached
	// before it made the list.
	ids, listedAfter, err := member.Leases(ctx)
	if err != nil {
		return nil, err
	}

	reservation := c.r.tenant.Memory.Reservation()
	defer reservation.Close()
	// Charge the list to the tenant's memory, at 8 bytes for each id.
	reservation.Count(8 * int64(cap(ids)))
	c.result.Leases = 0
	from := int64(math.MinInt64) // ids may be negative
	for {
		page, err := c.r.machine.LeasesFrom(from, leaseBatch)
		if err != nil {
			return nil, err
		}

		var common []linkwire.Lease
		for _, ours := range page {
			from = ours.ID + 1
			if _, found := slices.BinarySearch(ids, ours.ID); found {
				common = append(common, linkwire.Lease{ID: ours.ID, TTL: ours.TTL})
			} else if d, err := c.findOrphan(ctx, member, ours.ID, listedAfter); d != nil || err != nil {
				return d, err
			}
		}

		asked := time.Now()
		if err := c.correctTTLs(ctx, member, common); err != nil {
			return nil, err
		}
		// Wait as long as the source took to answer, so that a busy source is asked less often.
		if err := throttleSource(ctx, asked); err != nil {
			return nil, err
		}
		c.result.Leases += len(common)
		if !moreLeasesMayFollow(len(page), from) {
			return nil, nil
		}
	}
}

// correctTTLs gives these leases of the copy the TTLs that they have at the source.
func (c *comparer) correctTTLs(ctx context.Context, member *source.Client, ours []linkwire.Lease) error {
	// The gate is a lock that the regular poll of the leases takes too. Without it, an older answer
	// of the source could be applied after a newer one, and undo it.
	if err := c.r.leases.gate.Acquire(ctx, 1); err != nil {
		return err
	}
	defer c.r.leases.gate.Release(1)
	return c.r.copyTTLs(ctx, member, ours)
}

// findOrphan examines a lease that the copy has, but that was missing from the source's list. The
// source made the list after revision listedAfter. findOrphan takes one key that the lease has in
// the copy, and reads that key at the source:
//   - The key is gone, or has another lease: the lease may simply have been revoked.
//   - The key was written after listedAfter: the lease may have been granted after the list
//     was made.
//   - The key is older and still names the lease: the source has lost the lease. Only this is a
//     difference.
func (c *comparer) findOrphan(ctx context.Context, member *source.Client, id, listedAfter int64) (*Difference, error) {
	var ours pb.LeaseTimeToLiveResponse
	err := c.r.callCopy(ctx, mvccwire.OpLeaseInfo, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true}, &ours)
	if err != nil || len(ours.Keys) == 0 {
		return nil, err
	}
	theirs, err := member.Range(ctx, &pb.RangeRequest{Key: ours.Keys[0]})
	if err != nil || len(theirs.Kvs) == 0 {
		return nil, err
	}
	if kv := theirs.Kvs[0]; kv.Lease != id || kv.ModRevision > listedAfter {
		return nil, nil
	}
	return keyDiffers(
		"leases",
		ours.Keys[0],
		"has lease %x, which the source has lost, so it would expire only in the keyspace",
		id,
	), nil
}
