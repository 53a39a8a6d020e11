package backup

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"sync"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// search looks for the remnants of a purge: in the backup, and in the cluster if c has a Client.
//
// Nothing records a purge. A repeat finds no data of the tenant, and learns from the saved catalogs
// which groups that tenant has had.
type search struct {
	*purgeChoice
	c      connect.Connection
	reader *backup.Reader
	plan   purgePlan
	// past returns the keyspaces of all saved catalogs. That is costly, and few purges need it.
	past func() ([]backup.PastKeyspace, error)
	// present lists the keyspaces that still have data in the cluster or in the backup.
	present ops.Origins
	found   remnants
}

func newSearch(c connect.Connection, reader *backup.Reader, q *purgeChoice, plan purgePlan) *search {
	past := sync.OnceValues(func() ([]backup.PastKeyspace, error) { return reader.PastKeyspaces(c.BaseCtx) })
	return &search{purgeChoice: q, c: c, reader: reader, plan: plan, past: past}
}

// resume is for a purge that has found nothing to remove. It returns nil if the command is a
// repeat, and otherwise refusal.
func (s *search) resume(refusal error) error {
	if err := s.prepare(); err != nil {
		return err
	}
	if slices.ContainsFunc(s.present.Keyspaces, s.isStillToPurge) {
		return refusal
	}
	if len(s.plan.purged) > 0 {
		return nil
	}
	// Noncurrent versions can outlast every catalog that has the keyspace.
	if err := s.findVersions(); err != nil {
		return err
	}
	if slices.ContainsFunc(s.found.all, func(r remnant) bool { return r.isSeen }) {
		return nil
	}
	return refusal
}

// isStillToPurge reports whether the command may mean o, which it has not purged. The backup may
// have nothing of that keyspace yet, so an earlier one of the name must not be taken for it.
func (s *search) isStillToPurge(o ops.Origin) bool {
	if o.OwnName != s.name || s.isPurgedGroup(o.Group) {
		return false
	}
	if s.earlier {
		return o.Deleted
	}
	return !slices.ContainsFunc(s.plan.purged, func(k backup.Namesake) bool { return k.Group > o.Group })
}

// run returns the remnants. It must be called after the purge.
func (s *search) run() (*remnants, error) {
	s.found = remnants{}
	if err := s.prepare(); err != nil {
		return nil, err
	}
	s.findCopies()
	if err := s.findFollowers(); err != nil {
		return nil, err
	}
	return &s.found, s.findVersions()
}

// prepare sets s.present, and completes s.plan.purged for a repeat.
func (s *search) prepare() (err error) {
	s.present, err = s.readOrigins()
	if err != nil {
		return err
	}
	// A keyspace of unknown origin matters if it is younger than the tenant's first group, which
	// may have left the backup before this purge.
	isUntraced := func(o ops.Origin) bool { return o.UntracedAt != 0 }
	if len(s.plan.groups) == 0 || slices.ContainsFunc(s.present.Keyspaces, isUntraced) {
		if err := s.addPurgedEarlier(); err != nil {
			return err
		}
	}
	if s.isExact() && len(s.plan.purged) == 0 {
		s.plan.purged = []backup.Namesake{{Group: s.group, Tenant: s.tenant}}
	}
	return nil
}

func (s *search) readOrigins() (ops.Origins, error) {
	saved, err := s.reader.Origins(s.c.BaseCtx)
	if err != nil || s.c.Client == nil {
		return saved, err
	}
	live, err := ops.AllOrigins(s.c.BaseCtx, connect.PerRequest{Connection: s.c}, false)
	if errors.Is(err, client.ErrUsage) {
		saved.Recorded = false // A node that lacks the operation keeps the level below 10.
		return saved, nil
	}
	return withLive(saved, live), err
}

// withLive corrects the origins from the backup by those from the cluster, which are newer.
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

// addPurgedEarlier finds the chosen groups whose data has already been purged or has expired, and
// adds them to s.plan.purged.
func (s *search) addPurgedEarlier() error {
	past, err := s.past()
	if err != nil {
		return err
	}
	namesakes := slices.DeleteFunc(slices.Clone(past), func(k backup.PastKeyspace) bool { return k.OwnName != s.name })
	if len(namesakes) == 0 {
		return nil
	}
	last := backup.Namesake{Tenant: cmp.Or(s.plan.subject.Tenant, namesakes[len(namesakes)-1].Tenant)}
	for _, k := range namesakes {
		n := backup.Namesake{Group: k.Group, Tenant: k.Tenant, Lineage: k.Lineage}
		if s.selects(n, last) && s.isGone(k) && !s.isPurgedGroup(k.Group) {
			s.plan.purged = append(s.plan.purged, n)
		}
	}
	return nil
}

// isGone reports whether k is deleted, and the backup has no current data of it.
func (s *search) isGone(k backup.PastKeyspace) bool {
	hasData := slices.Contains(s.plan.spared, k.Group) ||
		slices.ContainsFunc(s.present.Keyspaces, func(o ops.Origin) bool { return o.Group == k.Group })
	return (k.Deleted || s.force) && !hasData
}

func (s *search) isPurgedGroup(id wire.GroupID) bool {
	return slices.ContainsFunc(s.plan.purged, func(k backup.Namesake) bool { return k.Group == id })
}

// isPurgedTenant takes a tenant id or a lineage, by which the other site knows a tenant.
func (s *search) isPurgedTenant(id uint64) bool {
	return id != 0 && slices.ContainsFunc(s.plan.purged, func(k backup.Namesake) bool {
		return k.Tenant == id || k.Lineage == id
	})
}

// isCopy reports whether k has got data of a purged tenant.
func (s *search) isCopy(k backup.PastKeyspace) bool {
	return slices.ContainsFunc(k.CopyOf, s.isPurgedTenant)
}

// lacksTenant reports whether no catalog that can be read says whose a purged group was.
func (s *search) lacksTenant() bool {
	return slices.ContainsFunc(s.plan.purged, func(k backup.Namesake) bool { return k.Tenant == 0 })
}

// isLater reports whether the group id may be a copy of a purged one. Group ids only rise, so a
// copy has a higher one than its source.
func (s *search) isLater(id wire.GroupID) bool {
	return len(s.plan.purged) == 0 || id > slices.Min(groupsOf(s.plan.purged))
}

// commandToRepeat returns the purge that looks for the same remnants again. It names the tenant if
// it can, because the name may be another's by then.
func (s *search) commandToRepeat() textutil.Command {
	subject, flags := s.plan.subject, slices.Clone(s.source)
	if purged := s.plan.purged; !s.isExact() && len(purged) > 0 {
		first := purged[0]
		isOther := func(k backup.Namesake) bool { return k.Tenant != first.Tenant || k.Tenant == 0 }
		if slices.ContainsFunc(purged[1:], isOther) {
			flags = append(flags, "--earlier")
		} else {
			subject.Tenant, subject.Group = first.Tenant, first.Group
		}
	}
	if s.force {
		flags = append(flags, "--force")
	}
	return subject.Purge(flags...)
}
