package aside

import (
	"errors"
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/textutil"
)

// UnrecordedCopies is said of a cluster below upgrade level 10.
const UnrecordedCopies = "a keyspace that was copied or restored from this one may still have the data: " +
	"the cluster records copies only once its upgrade is finalized"

// UnrecordedFollowers is said of a cluster below upgrade level 11.
const UnrecordedFollowers = "if another cluster has followed this keyspace, it may still have the data: " +
	"this one records its followers only once its upgrade is finalized"

// NameFollower returns the words for a cluster that has copied keyspaces.
func NameFollower(f catalog.Follower) string {
	if f.Address == "" {
		return "a standby or follower whose address was not recorded"
	}
	return "the standby or follower at " + f.Address
}

// DescribeFollower returns the sentence about a cluster that may have a copy of the keyspace name.
func DescribeFollower(f catalog.Follower, name string) string {
	return fmt.Sprintf("%s may still have a copy of %s: delete it there too, and purge it if that cluster has a backup",
		NameFollower(f), name)
}

// DescribeCopy returns the sentence about a keyspace that exists, and has data of the keyspace
// name. It spells out no deletion, because a copy may have become a tenant of its own.
func DescribeCopy(o ops.Origin, name string) string {
	return fmt.Sprintf("keyspace %s still has data of %s: if that must go too, delete that keyspace and purge it", o.Name, name)
}

// DescribeDeletedCopy is DescribeCopy for a keyspace that only the backup has.
func DescribeDeletedCopy(o ops.Origin, name string, purge textutil.Command) string {
	return fmt.Sprintf("the backup has data of %s in the keyspace %s too, group %d: `%s` purges that", name, o.OwnName, o.Group, purge)
}

// askForCopies returns the keyspaces that have data of another tenant, and the followers. It notes
// if it cannot know all of them.
func (p *Places) askForCopies(c connect.Connection) ops.Origins {
	copies, err := ops.AllOrigins(c.BaseCtx, connect.PerRequest{Connection: c}, true)
	if err != nil && !errors.Is(err, client.ErrUsage) {
		p.addGap("the cluster has not said whether a copy still has the data: %s", reasonOf(err))
	} else if !copies.Recorded {
		p.addGap(UnrecordedCopies)
	} else if !copies.RecordsFollowers {
		p.addGap(UnrecordedFollowers)
	}
	copies.Keyspaces = slices.DeleteFunc(copies.Keyspaces, func(o ops.Origin) bool { return o.Deleted })
	return copies
}

// addCopies adds a sentence for each copy of a subject, except for the copies that are being
// deleted with it.
func (p *Places) addCopies(copies []ops.Origin, subjects []Subject) {
	names, isSubject := map[uint64][]string{}, map[string]bool{}
	for _, s := range subjects {
		isSubject[s.Name] = true
		// A copy that was made at the other site has only the lineage.
		for _, id := range []uint64{s.Owner, s.Lineage} {
			names[id] = append(names[id], s.Name)
		}
	}
	for _, o := range copies {
		for _, source := range o.CopyOf {
			for _, name := range names[source] {
				if !isSubject[o.Name] {
					p.add(name, "%s", DescribeCopy(o, name))
				}
			}
		}
	}
}

// addFollowers adds a sentence for each cluster that has copied a subject.
func (p *Places) addFollowers(followers []catalog.Follower, subjects []Subject) {
	for _, f := range followers {
		for _, s := range subjects {
			// If the cluster has not said whose the keyspace is, any follower may have it.
			if s.Owner == 0 || f.MayHave(s.Owner) || f.MayHave(s.Lineage) {
				p.add(s.Name, "%s", DescribeFollower(f, s.Name))
			}
		}
	}
}
