package aside

import (
	"errors"
	"fmt"
	"slices"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/textutil"
)

// UnrecordedCopies is said of a cluster below upgrade level 10.
const UnrecordedCopies = "a keyspace that was copied or restored from this one may still have the data: " +
	"the cluster records copies only once its upgrade is finalized"

// DescribeCopy returns the sentence about a keyspace that exists, and has data of the keyspace
// name. It spells out no deletion, because a copy may have become a tenant of its own.
func DescribeCopy(o ops.Origin, name string) string {
	return fmt.Sprintf("keyspace %s still has data of %s: if that must go too, delete that keyspace and purge it", o.Name, name)
}

// DescribeDeletedCopy is DescribeCopy for a keyspace that only the backup has.
func DescribeDeletedCopy(o ops.Origin, name string, purge textutil.Command) string {
	return fmt.Sprintf("the backup has data of %s in the keyspace %s too, group %d: `%s` purges that", name, o.OwnName, o.Group, purge)
}

// askForCopies returns the keyspaces that have data of another tenant, and notes if it cannot know
// all of them.
func (p *Places) askForCopies(c connect.Connection) []ops.Origin {
	copies, err := ops.AllOrigins(c.BaseCtx, connect.PerRequest{Connection: c}, true)
	if err != nil && !errors.Is(err, client.ErrUsage) {
		p.addGap("the cluster has not said whether a copy still has the data: %s", reasonOf(err))
	} else if !copies.Recorded {
		p.addGap(UnrecordedCopies)
	}
	return slices.DeleteFunc(copies.Keyspaces, func(o ops.Origin) bool { return o.Deleted })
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
