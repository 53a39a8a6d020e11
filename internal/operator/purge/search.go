package purge

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"flotilla/internal/admin/ops"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// search looks for remnants in the backup, and in the cluster if there is one.
type search struct {
	*Plan
	// purged are the keyspaces whose data is searched for: those of the plan, and those that an
	// earlier run of the same request has erased.
	purged []backup.Namesake
	// present lists the keyspaces whose data is still in the cluster or in the backup.
	present ops.Origins
	// past caches the keyspaces of all saved catalogs, once hasPast is set.
	past    []backup.PastKeyspace
	hasPast bool
	found   Remnants
}

// Search returns the places that still hold the purged data, or may. Call it after Execute.
func (p *Plan) Search(ctx context.Context) (*Remnants, error) {
	s := &p.search
	s.found = Remnants{}
	if err := s.prepare(ctx); err != nil {
		return nil, err
	}
	s.findCopies()
	if err := s.findFollowers(ctx); err != nil {
		return nil, err
	}
	return &s.found, s.findVersions(ctx)
}

// isRepeat reports whether a request that finds nothing to erase repeats an earlier purge.
func (s *search) isRepeat(ctx context.Context) (bool, error) {
	if err := s.prepare(ctx); err != nil {
		return false, err
	}
	if slices.ContainsFunc(s.present.Keyspaces, s.isStillToPurge) {
		return false, nil
	}
	if len(s.purged) > 0 {
		return true, nil
	}
	// Noncurrent versions can outlast every catalog that lists the keyspace.
	if err := s.findVersions(ctx); err != nil {
		return false, err
	}
	return slices.ContainsFunc(s.found.all, func(r remnant) bool { return r.isSeen }), nil
}

// isStillToPurge reports whether the request may mean o, which is not purged. If none of o is in
// the backup yet, the purge of an earlier keyspace of the name must not be reported as its own.
func (s *search) isStillToPurge(o ops.Origin) bool {
	if o.OwnName != s.request.Name || s.isPurgedGroup(o.Group) {
		return false
	}
	if s.request.Earlier {
		return o.Deleted
	}
	return !slices.ContainsFunc(s.purged, func(k backup.Namesake) bool { return k.Group > o.Group })
}

// prepare sets s.present, and adds to s.purged what earlier runs have erased.
func (s *search) prepare(ctx context.Context) (err error) {
	s.present, err = s.readOrigins(ctx)
	if err != nil {
		return err
	}
	// A keyspace of unknown origin may be a copy if it is younger than the tenant's first group.
	// That group may have left the backup before this purge, so it must be looked up.
	isUntraced := func(o ops.Origin) bool { return o.UntracedAt != 0 }
	if len(s.Groups) == 0 || slices.ContainsFunc(s.present.Keyspaces, isUntraced) {
		if err := s.addPurgedEarlier(ctx); err != nil {
			return err
		}
	}
	if s.request.isExact() && len(s.purged) == 0 {
		s.purged = []backup.Namesake{{Group: s.request.Group, Tenant: s.request.Tenant}}
	}
	return nil
}

// readOrigins lists the keyspaces in the backup and in the cluster, with the origin of their data.
func (s *search) readOrigins(ctx context.Context) (ops.Origins, error) {
	saved, err := s.reader.Origins(ctx)
	if err != nil || s.cluster.Client == nil {
		return saved, err
	}
	live, err := ops.AllOrigins(ctx, s.cluster, false)
	return withLive(saved, live), err
}

// withLive merges the origins from the cluster into the older ones from the backup. A keyspace
// that only the backup lists has been deleted.
func withLive(saved, live ops.Origins) ops.Origins {
	byGroup := map[wire.GroupID]ops.Origin{}
	for _, o := range saved.Keyspaces {
		o.Deleted = true
		byGroup[o.Group] = o
	}
	for _, o := range live.Keyspaces {
		// Only the backup may know that a keyspace is from below upgrade level 10.
		o.UntracedAt = max(o.UntracedAt, byGroup[o.Group].UntracedAt)
		byGroup[o.Group] = o
	}
	live.Keyspaces = nil
	for _, id := range slices.Sorted(maps.Keys(byGroup)) {
		live.Keyspaces = append(live.Keyspaces, byGroup[id])
	}
	return live
}

// addPurgedEarlier adds to s.purged the selected groups whose data was purged earlier, or has
// expired.
func (s *search) addPurgedEarlier(ctx context.Context) error {
	past, err := s.pastKeyspaces(ctx)
	if err != nil {
		return err
	}
	namesakes := slices.DeleteFunc(slices.Clone(past), func(k backup.PastKeyspace) bool { return k.OwnName != s.request.Name })
	if len(namesakes) == 0 {
		return nil
	}
	lastTenant := cmp.Or(s.Subject.Tenant, namesakes[len(namesakes)-1].Tenant)
	for _, k := range namesakes {
		n := backup.Namesake{Group: k.Group, Tenant: k.Tenant, Lineage: k.Lineage}
		if s.request.selects(n, lastTenant) && s.isGone(k) && !s.isPurgedGroup(k.Group) {
			s.purged = append(s.purged, n)
		}
	}
	return nil
}

// pastKeyspaces returns the keyspaces of all saved catalogs. Reading them is expensive, and few
// purges need them.
func (s *search) pastKeyspaces(ctx context.Context) (_ []backup.PastKeyspace, err error) {
	if !s.hasPast {
		s.past, err = s.reader.PastKeyspaces(ctx)
		s.hasPast = err == nil
	}
	return s.past, err
}

// isGone reports whether k is deleted, and no current object of the backup holds its data.
func (s *search) isGone(k backup.PastKeyspace) bool {
	hasData := slices.Contains(s.spared, k.Group) ||
		slices.ContainsFunc(s.present.Keyspaces, func(o ops.Origin) bool { return o.Group == k.Group })
	return (k.Deleted || s.request.Force) && !hasData
}

func (s *search) isPurgedGroup(id wire.GroupID) bool {
	return slices.ContainsFunc(s.purged, func(k backup.Namesake) bool { return k.Group == id })
}

// isPurgedTenant reports whether id belongs to a purged keyspace. It may be a tenant id, or a
// lineage, by which the other site knows the tenant.
func (s *search) isPurgedTenant(id uint64) bool {
	return id != 0 && slices.ContainsFunc(s.purged, func(k backup.Namesake) bool {
		return k.Tenant == id || k.Lineage == id
	})
}

// isCopy reports whether k was filled with data of a purged tenant.
func (s *search) isCopy(k backup.PastKeyspace) bool {
	return slices.ContainsFunc(k.CopyOf, s.isPurgedTenant)
}

// isTenantUnknown reports whether some purged group is in no readable catalog.
func (s *search) isTenantUnknown() bool {
	return slices.ContainsFunc(s.purged, func(k backup.Namesake) bool { return k.Tenant == 0 })
}

// onlyTenant returns the first purged keyspace, if all purged ones are known to be its tenant's.
func (s *search) onlyTenant() (_ backup.Namesake, found bool) {
	if len(s.purged) == 0 {
		return backup.Namesake{}, false
	}
	first := s.purged[0]
	isOther := func(k backup.Namesake) bool { return k.Tenant != first.Tenant || k.Tenant == 0 }
	return first, !slices.ContainsFunc(s.purged[1:], isOther)
}

// isLater reports whether the group id is young enough to be a copy of a purged one. Group ids
// only rise, so the id of a copy is higher than its source's.
func (s *search) isLater(id wire.GroupID) bool {
	return len(s.purged) == 0 || id > slices.Min(groupsOf(s.purged))
}

// CommandToRepeat returns the command that searches for the same remnants again. It names the
// tenant if possible, because the name may belong to another tenant by then. Call it after Search.
func (p *Plan) CommandToRepeat() textutil.Command {
	s := &p.search
	subject, flags := s.Subject, slices.Clone(s.request.SourceFlags)
	if !s.request.isExact() {
		// --earlier covers all tenants of the name, so it is advised only to one who has given it.
		if k, found := s.onlyTenant(); found {
			subject.Tenant, subject.Group = k.Tenant, k.Group
		} else if s.request.Earlier {
			flags = append(flags, "--earlier")
		}
	}
	if s.request.Force {
		flags = append(flags, "--force")
	}
	return subject.Purge(flags...)
}
