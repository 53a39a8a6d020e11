package backup

import (
	"fmt"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/aside"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// A purge leaves the copies of a tenant alone, even the deleted ones. A copy may have become a
// tenant of its own, as one made from a template does, and then has data that nobody else has.

// needsCatalog is the advice if only a saved catalog could rule a place out.
const needsCatalog = "for an encrypted backup, add --identity FILE; any other has lost that catalog"

// findCopies adds the keyspaces that have data of a purged tenant, and those that may have some.
func (s *search) findCopies() {
	var unread, untraced []string
	for _, o := range s.present.Keyspaces {
		isUntraced := !s.present.Recorded || (o.UntracedAt != 0 && s.isLater(o.UntracedAt))
		switch {
		case s.isPurgedGroup(o.Group):
			// The cluster may still show its deletion.
		case s.isPurgedTenant(o.Tenant) || s.isPurgedTenant(o.Lineage):
			if !s.sparesRestOf(o.Lineage) {
				s.addCopy(o)
			}
		case slices.ContainsFunc(o.CopyOf, s.isPurgedTenant) || s.wasResumed(o):
			s.addCopy(o)
		case !s.isLater(o.Group):
			// It is older than the tenant.
		case isUntraced && o.Deleted:
			s.found.addUnchecked(fmt.Sprintf(
				"the backup has the deleted keyspace %s, group %d, whose origin was not recorded: "+
					"if it is a copy of %s, run `%s`",
				o.OwnName, o.Group, s.name, s.commandForCopy(o)), o.Name)
		case isUntraced:
			untraced = append(untraced, o.Name)
		case s.lacksEvidence(o):
			unread = append(unread, o.Name)
		}
	}

	if len(untraced) > 0 {
		s.found.addUnchecked(fmt.Sprintf(
			"these later keyspaces were imported, or made before origins were recorded: %s; "+
				"delete and purge any that is a copy of %s",
			strings.Join(untraced, ", "), s.name), untraced...)
	}
	if len(unread) > 0 {
		s.found.addUnchecked(fmt.Sprintf("no catalog that can be read says whether the data was copied to %s: %s",
			listPlaces(unread), needsCatalog), unread...)
	}
}

// sparesRestOf reports whether only a part of a tenant was to be purged. --group asks for that, and
// so does --earlier for the tenant that has the name.
func (s *search) sparesRestOf(lineage uint64) bool {
	hasName := func(o ops.Origin) bool { return o.Name == s.name && o.Lineage == lineage && !o.Deleted }
	return s.group != 0 || (s.tenant == 0 && slices.ContainsFunc(s.present.Keyspaces, hasName))
}

// lacksEvidence reports whether a catalog that cannot be read says if o is a copy.
func (s *search) lacksEvidence(o ops.Origin) bool {
	if len(o.CopyOf) > 0 {
		return s.lacksTenant()
	}
	return o.Tenant == 0 && o.OwnName != s.name
}

// wasResumed reports whether the name of o shows that it resumes a keyspace of a purged tenant.
// That is the only evidence for one that was resumed below upgrade level 10.
func (s *search) wasResumed(o ops.Origin) bool {
	isSource := func(id wire.GroupID) bool { return strings.HasSuffix(o.OwnName, stage.ReplacedSuffix(id)) }
	return len(o.CopyOf) == 0 && stage.MayBeResumedFrom(o.OwnName, s.name) && !slices.ContainsFunc(s.plan.spared, isSource)
}

func (s *search) addCopy(o ops.Origin) {
	if s.force || o.Deleted {
		s.found.addSeen(aside.DescribeDeletedCopy(o, s.name, s.commandForCopy(o)), o.Name)
	} else {
		s.found.addSeen(aside.DescribeCopy(o, s.name), o.Name)
	}
}

// commandForCopy returns the command that purges the keyspace o.
func (s *search) commandForCopy(o ops.Origin) textutil.Command {
	purge := aside.Subject{OwnName: o.OwnName, Group: o.Group}.Purge(s.source...)
	if s.force {
		return append(purge, "--force")
	}
	return purge
}

// findFollowers adds the other clusters that have copied a purged tenant, or a copy of it.
func (s *search) findFollowers() error {
	for _, f := range s.present.Followers {
		advice, err := s.adviseOnFollower(f)
		if err != nil {
			return err
		}
		switch place := aside.NameFollower(f); {
		case advice != "":
			s.found.addUnchecked(advice, place)
		case s.lacksTenant():
			s.found.addUnchecked(fmt.Sprintf("no catalog that can be read says whether %s has copied %s: %s",
				place, s.name, needsCatalog), place)
		}
	}

	cameByLink := func(k backup.Namesake) bool { return k.Lineage != 0 && k.Lineage != k.Tenant }
	if slices.ContainsFunc(s.plan.purged, cameByLink) {
		s.found.remarks = append(s.found.remarks,
			"keyspace "+s.name+" has followed a source, which keeps its own data: delete and purge it there too")
	}
	switch {
	case s.present.RecordsFollowers:
		// The list is complete.
	case s.c.Client == nil:
		s.found.remarks = append(s.found.remarks,
			"if another cluster has followed this keyspace, it may still have the data: no catalog that can be read tells")
	default:
		s.found.remarks = append(s.found.remarks, aside.UnrecordedFollowers)
	}
	return nil
}

// adviseOnFollower returns the sentence about f if that may have data of a purged tenant, or "".
func (s *search) adviseOnFollower(f catalog.Follower) (advice string, _ error) {
	if f.HasAny || slices.ContainsFunc(f.Tenants, s.isPurgedTenant) {
		return aside.DescribeFollower(f, s.name) + endOfFollower(f), nil
	}
	past, err := s.past()
	// Only a tenant's last keyspace counts, because a follower goes on across restores.
	isJudged := map[uint64]bool{}
	for _, k := range slices.Backward(past) {
		switch hasData := s.isCopy(k) || s.isPurgedTenant(k.Tenant); {
		case !hasData || isJudged[k.Lineage]:
		case f.MayHave(k.Lineage):
			return aside.DescribeFollower(f, k.OwnName) + endOfFollower(f), nil
		case k.HasUnknownFollowers:
			return aside.DescribeFollower(f, k.OwnName) +
				"; flotilla cannot check that, because the keyspace was deleted before the upgrade was finalized", nil
		}
		isJudged[k.Lineage] = true
	}
	return "", err
}

// endOfFollower says how a purge learns that f has deleted its copy.
func endOfFollower(f catalog.Follower) string {
	if f.HistoryHash == 0 || f.HasAny {
		return "; flotilla cannot check that cluster"
	}
	return "; a declared standby whose upgrade is finalized, and that has never had a backup, " +
		"then reports that within seconds, and flotilla cannot check any other"
}
