package recovery

import (
	"context"
	"slices"
	"sync"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
)

// A recovery restores a keyspace that only the backup has under a name that is free. Before its
// order arrives, another run may have restored the keyspace, and a user may have deleted it. The
// name is then free again, and must stay so. The deleted group was one of these:
//   - It was being built for the name at the time of the plan. The plan counts such groups
//     (LostState.Pending), and the order is late if one has gone.
//   - It is newer than the plan (LostState.FirstNew). The order is late if such a group was
//     deleted, unless this node knows that it was meant for another name.

// GuardFreeName is GuardRestore for a name that has no keyspace.
func GuardFreeName(at CatalogNode, name string, deleted *DeletedNames, planned ops.LostState) (RestoreGuard, error) {
	v := at.View()
	if !planned.Named {
		firstNew := v.NextGroupID()
		planned = ops.LostState{Named: true, FirstNew: firstNew, Pending: countPending(v, name, firstNew)}
	}
	// The restore's own import may fill the gap below these ids, and they would then look new.
	chosen := chosenIDs(v)
	check := func(context.Context) error {
		if planned.Group != 0 || mayHaveBeenDeleted(at.View(), name, deleted, planned, chosen) {
			return lateRestoreError(planned.Group)
		}
		return nil
	}
	return RestoreGuard{check}, check(context.Background())
}

// chosenIDs returns the ids of the groups and tombstones above the next id. These groups were
// created with an id of their own choice, which no restored keyspace is.
func chosenIDs(v *catalog.View) map[wire.GroupID]bool {
	next := v.NextGroupID()
	chosen := map[wire.GroupID]bool{}
	for i := range v.Groups {
		if id := v.Groups[i].ID; id > next {
			chosen[id] = true
		}
	}
	return chosen
}

// mayHaveBeenDeleted reports whether a keyspace called name may have been deleted since the plan.
// chosen is the result of chosenIDs for an earlier view.
func mayHaveBeenDeleted(
	v *catalog.View,
	name string,
	deleted *DeletedNames,
	planned ops.LostState,
	chosen map[wire.GroupID]bool,
) bool {
	if countPending(v, name, planned.FirstNew) < planned.Pending {
		return true
	}
	for id := range v.SweptFrom(planned.FirstNew) {
		if !chosen[id] && deleted.mayHaveHad(id, name) {
			return true
		}
	}
	// A tombstone above the next id has a chosen id too.
	next := v.NextGroupID()
	return slices.ContainsFunc(v.Groups, func(g catalog.Group) bool {
		isNew := planned.FirstNew <= g.ID && g.ID < next && !chosen[g.ID]
		if g.Stage().HasLostName() {
			return isNew && g.FormerName == name
		}
		return g.Deleted && isNew && deleted.mayHaveHad(g.ID, name)
	})
}

// countPending counts the groups and imports below the id firstNew that have the name, or may get
// it.
func countPending(v *catalog.View, name string, firstNew wire.GroupID) (n uint32) {
	for g := range v.Live() {
		if g.ID < firstNew && isMeantFor(g.Name, name) {
			n++
		}
	}
	for _, i := range v.Imports {
		if i.ID < firstNew && isMeantFor(i.Name, name) {
			n++
		}
	}
	return n
}

// isMeantFor reports whether a group that is called held has the name, or may be a successor that
// is to get it.
func isMeantFor(held, name string) bool { return held == name || stage.MayBeSuccessorOf(held, name) }

// maxDeletedNames bounds DeletedNames, to about half a megabyte.
const maxDeletedNames = 4096

// DeletedNames has the last names of the groups whose deletion this node has seen, because a
// tombstone has no name. It may lack any group, as after a restart. That only makes GuardFreeName
// refuse more. The zero value is empty, and it is safe for concurrent use.
type DeletedNames struct {
	mu    sync.Mutex
	names map[wire.GroupID]string
	// order has the keys of names, oldest first.
	order []wire.GroupID
}

// Record notes the name that a deleted group or a cancelled import had in the earlier view was.
func (d *DeletedNames) Record(id wire.GroupID, was *catalog.View) {
	g, isGroup := was.FindGroup(id)
	i, isImport := was.FindImport(id)
	name := g.OwnName()
	if isImport {
		name = i.Name
	} else if !isGroup || g.Deleted {
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if d.names == nil {
		d.names = map[wire.GroupID]string{}
	}
	d.names[id] = name
	d.order = append(d.order, id)
	if len(d.order) > maxDeletedNames {
		delete(d.names, d.order[0])
		d.order = d.order[1:]
	}
}

// mayHaveHad reports whether the deleted group id may have had the name. A successor may have got
// it after this node last saw the group.
func (d *DeletedNames) mayHaveHad(id wire.GroupID, name string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	last, isKnown := d.names[id]
	return !isKnown || isMeantFor(last, name)
}
