package purge

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// A purge never erases a tenant's copies, not even deleted ones. A copy may have become a separate
// tenant, as one made from a template does, and then holds data that exists nowhere else.

// needsCatalog is the advice if only an unreadable catalog could show that there is no copy.
const needsCatalog = "if the backup is encrypted, add --identity FILE; otherwise that catalog is lost"

// findCopies adds the keyspaces that hold data of a purged tenant, or may hold some.
func (s *search) findCopies() {
	var unread, untraced []string
	for _, o := range s.present.Keyspaces {
		isUntraced := !s.present.Recorded || (o.UntracedAt != 0 && s.isLater(o.UntracedAt))
		switch {
		case s.isPurgedGroup(o.Group):
			// It is purged, although the cluster may still list it as being deleted.
		case s.isPurgedTenant(o.Tenant) || s.isPurgedTenant(o.Lineage):
			if !s.sparesRestOf(o.Lineage) {
				s.addCopy(o)
			}
		case slices.ContainsFunc(o.CopyOf, s.isPurgedTenant) || s.wasResumed(o):
			s.addCopy(o)
		case !s.isLater(o.Group):
			// It is older than the tenant, so it is not a copy.
		case isUntraced && o.Deleted:
			s.found.addUnchecked(fmt.Sprintf(
				"the backup has the deleted keyspace %s, group %d, whose origin was not recorded: "+
					"if it is a copy of %s, run `%s`",
				o.OwnName, o.Group, s.request.Name, s.commandForCopy(o)), o.Name)
		case isUntraced:
			untraced = append(untraced, o.Name)
		case s.cannotBeJudged(o):
			unread = append(unread, o.Name)
		}
	}

	if len(untraced) > 0 {
		s.found.addUnchecked(fmt.Sprintf(
			"these later keyspaces were imported, or made before origins were recorded: %s; "+
				"delete and purge any that is a copy of %s",
			strings.Join(untraced, ", "), s.request.Name), untraced...)
	}
	if len(unread) > 0 {
		s.found.addUnchecked(fmt.Sprintf("no catalog that can be read says whether the data was copied to %s: %s",
			listPlaces(unread), needsCatalog), unread...)
	}
}

// sparesRestOf reports whether the request leaves the other keyspaces of a lineage alone on
// purpose, so that they are not remnants. Group does so, and Earlier does for the tenant that has
// the name now.
func (s *search) sparesRestOf(lineage uint64) bool {
	hasName := func(o ops.Origin) bool { return o.Name == s.request.Name && o.Lineage == lineage && !o.Deleted }
	return s.request.Group != 0 || (s.request.Tenant == 0 && slices.ContainsFunc(s.present.Keyspaces, hasName))
}

// cannotBeJudged reports whether only an unreadable catalog could tell if o is a copy.
func (s *search) cannotBeJudged(o ops.Origin) bool {
	if len(o.CopyOf) > 0 {
		return s.isTenantUnknown()
	}
	return o.Tenant == 0 && o.OwnName != s.request.Name
}

// wasResumed reports whether o's name shows that it was resumed from a keyspace of a purged tenant.
// Below upgrade level 10, the name was the only record of that.
func (s *search) wasResumed(o ops.Origin) bool {
	isSource := func(id wire.GroupID) bool { return strings.HasSuffix(o.OwnName, stage.ReplacedSuffix(id)) }
	return len(o.CopyOf) == 0 && stage.MayBeResumedFrom(o.OwnName, s.request.Name) && !slices.ContainsFunc(s.spared, isSource)
}

func (s *search) addCopy(o ops.Origin) {
	if s.request.Force || o.Deleted {
		s.found.addSeen(describeDeletedCopy(o, s.request.Name, s.commandForCopy(o)), o.Name)
	} else {
		s.found.addSeen(DescribeCopy(o, s.request.Name), o.Name)
	}
}

// commandForCopy returns the command that purges the keyspace o.
func (s *search) commandForCopy(o ops.Origin) textutil.Command {
	purge := Subject{OwnName: o.OwnName, Group: o.Group}.Purge(s.request.SourceFlags...)
	if s.request.Force {
		return append(purge, "--force")
	}
	return purge
}

// findFollowers adds the other clusters that have copied a purged tenant, or a copy of it.
func (s *search) findFollowers(ctx context.Context) error {
	for _, f := range s.present.Followers {
		advice, err := s.adviseOnFollower(ctx, f)
		if err != nil {
			return err
		}
		switch place := nameFollower(f); {
		case advice != "":
			s.found.addUnchecked(advice, place)
		case s.isTenantUnknown():
			s.found.addUnchecked(fmt.Sprintf("no catalog that can be read says whether %s has copied %s: %s",
				place, s.request.Name, needsCatalog), place)
		}
	}

	cameByLink := func(k backup.Namesake) bool { return k.Lineage != 0 && k.Lineage != k.Tenant }
	if slices.ContainsFunc(s.purged, cameByLink) {
		s.found.remarks = append(s.found.remarks,
			"keyspace "+s.request.Name+" has followed a source, which keeps its own data: delete and purge it there too")
	}
	switch {
	case s.present.RecordsFollowers:
		// The list of followers is complete.
	case s.cluster.Client == nil:
		s.found.remarks = append(s.found.remarks,
			"if another cluster has followed this keyspace, it may still have the data: "+
				"no readable catalog records whether one has")
	default:
		s.found.remarks = append(s.found.remarks, UnrecordedFollowers)
	}
	return nil
}

// adviseOnFollower returns the advice about f if it may hold data of a purged tenant, or "".
func (s *search) adviseOnFollower(ctx context.Context, f catalog.Follower) (advice string, _ error) {
	if f.HasAny || slices.ContainsFunc(f.Tenants, s.isPurgedTenant) {
		return DescribeFollower(f, s.request.Name) + endOfFollower(f), nil
	}
	past, err := s.pastKeyspaces(ctx)
	// Only a tenant's last keyspace counts, because a follower continues across restores.
	isJudged := map[uint64]bool{}
	for _, k := range slices.Backward(past) {
		switch hasData := s.isCopy(k) || s.isPurgedTenant(k.Tenant); {
		case !hasData || isJudged[k.Lineage]:
		case f.MayHave(k.Lineage):
			return DescribeFollower(f, k.OwnName) + endOfFollower(f), nil
		case k.HasUnknownFollowers:
			return DescribeFollower(f, k.OwnName) +
				"; flotilla cannot check that, because the keyspace was deleted before the upgrade was finalized", nil
		}
		isJudged[k.Lineage] = true
	}
	return "", err
}

// endOfFollower says whether a later purge can learn that f has deleted its copy.
func endOfFollower(f catalog.Follower) string {
	if f.HistoryHash == 0 || f.HasAny {
		return "; flotilla cannot check that cluster"
	}
	return "; a declared standby whose upgrade is finalized, and that has never had a backup, " +
		"then reports that within seconds, and flotilla cannot check any other"
}

// UnrecordedFollowers is the note for a cluster below upgrade level 11.
const UnrecordedFollowers = "if another cluster has followed this keyspace, it may still have the data: " +
	"this one records its followers only once its upgrade is finalized"

// nameFollower names a cluster that has copied keyspaces.
func nameFollower(f catalog.Follower) string {
	if f.Address == "" {
		return "a standby or follower whose address was not recorded"
	}
	return "the standby or follower at " + f.Address
}

// DescribeFollower returns the advice about a cluster that may hold a copy of the keyspace name.
func DescribeFollower(f catalog.Follower, name string) string {
	return fmt.Sprintf("%s may still have a copy of %s: delete it there too, and purge it if that cluster has a backup",
		nameFollower(f), name)
}

// DescribeCopy returns the advice about an existing keyspace that holds data of the keyspace name.
// It gives no command for the deletion, because the copy may have become a separate tenant.
func DescribeCopy(o ops.Origin, name string) string {
	return fmt.Sprintf("keyspace %s still has data of %s: if that must go too, delete that keyspace and purge it", o.Name, name)
}

// describeDeletedCopy is like DescribeCopy, for a keyspace that exists only in the backup.
func describeDeletedCopy(o ops.Origin, name string, purge textutil.Command) string {
	return fmt.Sprintf("the backup has data of %s in the keyspace %s too, group %d: `%s` purges that", name, o.OwnName, o.Group, purge)
}
