package aside

import (
	"slices"

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/purge"
)

// UnrecordedCopies is said of a cluster below upgrade level 10.
const UnrecordedCopies = "a keyspace that was copied or restored from this one may still have the data: " +
	"the cluster records copies only once its upgrade is finalized"

// askForCopies returns the keyspaces that have data of another tenant, and the followers. It notes
// if it cannot know all of them.
func (p *Places) askForCopies(c connect.Connection) ops.Origins {
	copies, err := ops.AllOrigins(c.BaseCtx, connect.PerRequest{Connection: c}, true)
	if err != nil {
		p.addGap("the cluster has not said whether a copy still has the data: %s", reasonOf(err))
	} else if !copies.Recorded {
		p.addGap(UnrecordedCopies)
	} else if !copies.RecordsFollowers {
		p.addGap(purge.UnrecordedFollowers)
	}
	copies.Keyspaces = slices.DeleteFunc(copies.Keyspaces, func(o ops.Origin) bool { return o.Deleted })
	return copies
}

// addCopies adds a sentence for each copy of a subject, except for the copies that are being
// deleted with it.
func (p *Places) addCopies(copies []ops.Origin, subjects []purge.Subject) {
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
					p.add(name, "%s", purge.DescribeCopy(o, name))
				}
			}
		}
	}
}

// addFollowers adds a sentence for each cluster that has copied a subject.
func (p *Places) addFollowers(followers []catalog.Follower, subjects []purge.Subject) {
	for _, f := range followers {
		for _, s := range subjects {
			// If the cluster has not said whose the keyspace is, any follower may have it.
			if s.Owner == 0 || f.MayHave(s.Owner) || f.MayHave(s.Lineage) {
				p.add(s.Name, "%s", purge.DescribeFollower(f, s.Name))
			}
		}
	}
}
