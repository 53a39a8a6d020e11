package link

import (
	"context"
	"math"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/fair"
	"flotilla/server/keyspaces"
	"flotilla/server/link/source"
)

// leaseMirror holds the state for copying leases from the source. It belongs to the runner, which
// replays the source's writes at the copy's leader.
//
// The runner learns of writes through a watch, but a watch does not show that a lease was granted.
// So the runner asks for a lease that the copy lacks before it replays a put that names it
// (unknownLeases). If the source does not tell, the copy's machine grants a placeholder with
// linkwire.PlaceholderTTL. The runner also lists the source's leases periodically. That corrects
// such a TTL, and brings the leases that have no keys.
//
// A list has only ids, and each TTL costs another call. So mirrorLeases asks only for the TTLs that
// are uncertain: those of leases that the copy lacks, that may be placeholders, or that have got a
// new key.
type leaseMirror struct {
	// gate is a lock. It is held from the request for a list until the resulting changes are
	// committed, so that an older list never undoes a newer one.
	gate *fair.Gate
	// notPlaceholders has the sorted ids of the leases whose true TTL happens to equal
	// PlaceholderTTL, so that the source is not asked about them again. A change needs both gate
	// and mu, and a read needs either.
	notPlaceholders []int64

	mu sync.Mutex
	// withNewKeys has up to leaseBatch leases to which a new key was attached since the last list.
	// Their TTLs are checked again, because the source may have granted the same id anew with
	// another TTL.
	withNewKeys map[int64]bool
}

// recordUses adds to m.withNewKeys the leases of the keys that events create. A key is new at
// version 1.
func (m *leaseMirror) recordUses(events []*mvccpb.Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range events {
		if e.Kv.Lease != 0 && e.Kv.Version == 1 && len(m.withNewKeys) < leaseBatch {
			if m.withNewKeys == nil {
				m.withNewKeys = map[int64]bool{}
			}
			m.withNewKeys[e.Kv.Lease] = true
		}
	}
}

func (m *leaseMirror) takeUsed() (used map[int64]bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	used, m.withNewKeys = m.withNewKeys, nil
	return used
}

// areNotPlaceholders reports whether the source has granted all of these leases with
// PlaceholderTTL. It does not wait for a poll that is under way.
func (m *leaseMirror) areNotPlaceholders(ids []int64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return !slices.ContainsFunc(ids, func(id int64) bool {
		_, known := slices.BinarySearch(m.notPlaceholders, id)
		return !known
	})
}

// setNotPlaceholders takes ownership of ids, which need not be sorted. The caller holds gate.
func (m *leaseMirror) setNotPlaceholders(ids []int64) {
	slices.Sort(ids)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.notPlaceholders = ids
}

// unknownLeases returns the TTLs at member of those leases of events that the copy lacks, by id.
//
// It leaves out a lease that has ended, or of which member does not tell within leaseLookupTimeout.
// The replay must go on then, because a failover loses less with a wrong TTL than without the key.
func (r *runner) unknownLeases(ctx context.Context, member *source.Client, events ...[]*mvccpb.Event) map[int64]int64 {
	var ids []int64
	for _, some := range events {
		for _, e := range some {
			if e.Kv.Lease != 0 {
				ids = append(ids, e.Kv.Lease)
			}
		}
	}
	slices.Sort(ids)
	ids = slices.DeleteFunc(slices.Compact(ids), r.hasLease)
	if len(ids) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, leaseLookupTimeout)
	defer cancel()
	theirs, _ := member.TimeToLive(ctx, ids...) // the answers before a failure count
	ttls := map[int64]int64{}
	for _, l := range theirs {
		if l.Granted > 0 {
			ttls[l.ID] = l.Granted
		}
	}
	return ttls
}

// hasLease reports whether the copy is known to have a lease.
func (r *runner) hasLease(id int64) bool {
	next, _ := r.machine.LeasesFrom(id, 1)
	return len(next) > 0 && next[0].ID == id
}

// reconcileLeases makes the copy's leases equal to the source's. It calls mirrorLeases with the
// member of the source that the runner watches, and again with another if that member fails.
func (r *runner) reconcileLeases(ctx context.Context) error {
	return r.withMember(ctx, r.mirrorLeases)
}

// serveTrueTTLs handles keyspaces.TrueTTLsService. It polls at once, because the regular polls may
// be minutes apart.
func (m *Manager) serveTrueTTLs(ctx context.Context, _ flotilla.NodeID, q keyspaces.TTLQuestion) (bool, error) {
	r := m.enter(q.Group)
	if r == nil {
		return false, conflictf("the link is suspended, or has no leader")
	}
	defer r.calls.Done()
	ctx, cancel := mergeContexts(ctx, r.ctx)
	defer cancel()

	if r.leases.areNotPlaceholders(q.Leases) {
		return true, nil
	}
	if err := r.reconcileLeases(ctx); err != nil {
		return false, conflictf("%v", err)
	}
	return r.leases.areNotPlaceholders(q.Leases), nil
}

// mirrorLeases lists the leases at member, drops those that only the copy has, and copies the TTLs
// that are uncertain.
func (r *runner) mirrorLeases(ctx context.Context, member *source.Client) error {
	if err := r.leases.gate.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.leases.gate.Release(1)

	ids, revision, err := member.Leases(ctx)
	if err != nil {
		return err
	}

	reservation := r.tenant.Memory.Reservation()
	defer reservation.Close()
	// Count the memory for this list against the keyspace's budget. Each lease takes 24 bytes: 8
	// for its id, and 16 for its entry in the list of uncertain leases.
	reservation.Count(24 * int64(len(ids)))
	// Wait until the copy has the revision at which the list was made. If a lease has ended at the
	// source, the deletions of its keys have then been replayed, so the copy can drop the lease.
	if err := r.awaitRevision(ctx, revision); err != nil {
		return err
	}

	uncertain, gone, err := r.diffLeases(ids)
	if err == nil && len(gone) > 0 {
		err = r.replayCommands(ctx, linkwire.Leases(nil, gone)...)
	}
	if err != nil {
		return err
	}

	for some := range slices.Chunk(uncertain, leaseBatch) {
		if err := r.copyTTLs(ctx, member, some); err != nil {
			return err
		}
	}
	return nil
}

// diffLeases compares ids, the source's sorted lease ids, with the copy's leases, by walking
// through both in order. gone has the leases that only the copy has. uncertain has those whose TTL
// must be asked of the source, each with its TTL in the copy, or 0 if the copy lacks it.
func (r *runner) diffLeases(ids []int64) (uncertain []linkwire.Lease, gone []int64, _ error) {
	used := r.leases.takeUsed()
	// r.leases.notPlaceholders is rebuilt on the way, which drops the leases that are gone.
	var notPlaceholders []int64
	// Read the copy's leases in pages, from the lowest possible id on. Ids may be negative.
	from := int64(math.MinInt64)
	more := r.machine.Summary().Leases > 0
	for more {
		page, err := r.machine.LeasesFrom(from, leaseBatch)
		if err != nil {
			return nil, nil, err
		}

		for _, ours := range page {
			from = ours.ID + 1
			for len(ids) > 0 && ids[0] < ours.ID { // only the source has these
				uncertain = append(uncertain, linkwire.Lease{ID: ids[0]})
				ids = ids[1:]
			}
			if len(ids) == 0 || ids[0] != ours.ID {
				gone = append(gone, ours.ID)
				continue
			}
			ids = ids[1:]
			// Both sides have this lease. Its TTL is uncertain if it has a new key, or may be a
			// placeholder's.
			_, known := slices.BinarySearch(r.leases.notPlaceholders, ours.ID)
			isPlaceholder := ours.TTL == linkwire.PlaceholderTTL && !known
			if used[ours.ID] || isPlaceholder {
				uncertain = append(uncertain, linkwire.Lease{ID: ours.ID, TTL: ours.TTL})
			} else if known {
				notPlaceholders = append(notPlaceholders, ours.ID)
			}
		}
		more = moreLeasesMayFollow(len(page), from)
	}

	for _, id := range ids {
		uncertain = append(uncertain, linkwire.Lease{ID: id})
	}
	r.leases.setNotPlaceholders(notPlaceholders)
	return uncertain, gone, nil
}

// moreLeasesMayFollow reports whether another page of leases may follow one of pageLength leases.
// next is the page's last id plus 1. It has overflowed if that id is the highest possible one.
func moreLeasesMayFollow(pageLength int, next int64) bool {
	overflowed := next == math.MinInt64
	return pageLength == leaseBatch && !overflowed
}

// copyTTLs asks the source for the TTLs of some leases, and grants each lease again whose TTL in
// the copy differs.
func (r *runner) copyTTLs(ctx context.Context, member *source.Client, ours []linkwire.Lease) error {
	ids := make([]int64, len(ours))
	for i, l := range ours {
		ids[i] = l.ID
	}

	theirs, err := member.TimeToLive(ctx, ids...)
	if err != nil {
		return err
	}

	var grants []linkwire.Lease
	var confirmed []int64
	for i, l := range theirs {
		if l.Granted == linkwire.PlaceholderTTL {
			confirmed = append(confirmed, ids[i])
		}
		// Granted is the lease's full TTL at the source. It is not positive if the lease has ended
		// since the list was made.
		if l.Granted > 0 && l.Granted != ours[i].TTL {
			grants = append(grants, linkwire.Lease{ID: ids[i], TTL: l.Granted})
		}
	}

	if len(confirmed) > 0 {
		r.leases.setNotPlaceholders(slices.Concat(r.leases.notPlaceholders, confirmed))
	}
	if len(grants) == 0 {
		return nil
	}
	return r.replayCommands(ctx, linkwire.Leases(grants, nil)...)
}
