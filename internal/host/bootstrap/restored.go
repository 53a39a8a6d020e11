package bootstrap

import (
	"encoding/binary"
	"slices"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/admin/carry"
	"flotilla/internal/format/property"
	"flotilla/raft/wire"
)

// Refounding is the plan for bootstrapping a new cluster from an archive of a saved one. The new
// cluster keeps the saved cluster's settings, groups and routing, but has its own nodes, id
// and logs.
//
// Each new node computes the initial catalog separately, with Of. So the plan must be the same at
// each node. The cluster's id is derived from the plan, so that nodes with different plans refuse
// each other.
//
// Package property lists which fields of the catalog such a restore keeps, both of the cluster
// (property.Cluster) and of each group (property.Tenant). The calls of Carry in this file copy
// those fields from the saved catalog into the new one.
//
// The embedded Plan names the new cluster and its nodes. Plan.Groups and Plan.Replication are not
// used; they are taken from Old.
type Refounding struct {
	Plan
	// Old is the catalog of the saved cluster. Archive is the archive's checksum.
	Old     *catalog.View
	Archive [32]byte
	// OldID is the id of the saved cluster, which Old does not contain.
	OldID wire.ClusterID
	// Epoch is the initial epoch. It must exceed every epoch of the saved cluster.
	Epoch epoch.Epoch
	// BumpTime is the time in Unix microseconds from which the restore has derived the revisions,
	// the log indexes and the group ids.
	BumpTime int64
	// Standbys is the number of keyspaces that go on following another cluster after the restore.
	// Missing lists the properties of keyspaces that the restore does not bring back.
	Standbys int
	Missing  []catalog.Missing
}

// versionMargin is added to the saved versions of topology and routing. The old cluster may have
// gone on after the save, and clients ignore versions below one that they have seen. Ordinary
// changes do not raise a version this far, so a version above the margin also shows that a cluster
// was restored.
const versionMargin = 1_000_000

// IsNew reports whether v belongs to a cluster that was bootstrapped empty and has not served yet.
// A restored cluster is not new.
func IsNew(v *catalog.View) bool { return !v.AnyRegistered() && !IsRestored(v) }

// IsRestored reports whether v is of a cluster that was restored. It may also be true after a
// recovery of group 0.
func IsRestored(v *catalog.View) bool { return v.Routing.Version >= versionMargin }

// Of returns the initial catalog of node self. Only the Identity differs between nodes; its
// Generation is random.
//
// Deleted groups stay in the catalog as deleted, because clients may remember their ids.
func (r *Refounding) Of(self wire.NodeID) (catalog.Identity, catalog.View) {
	id := catalog.Identity{
		ClusterID:   r.ClusterID(),
		ClusterName: r.Name,
		NodeID:      self,
		Generation:  NewGeneration(),
	}
	v := catalog.View{
		Groups: r.Groups(), Epoch: r.Epoch,
		// Both versions rise, because clients remember those of the old cluster.
		Topology: catalog.Topology{Version: r.Old.Topology.Version + versionMargin, Nodes: r.initialNodes()},
		Routing:  catalog.Routing{Version: r.Old.Routing.Version + versionMargin},
	}
	// Copy from the old state the remaining fields that a restore of a whole cluster keeps.
	property.Cluster.Carry(property.WholeCluster, &v, r.Old, nil)
	return id, v
}

// ClusterID derives the new cluster's id. Nodes with different ids refuse each other, so it covers
// everything in which they must agree besides the Plan:
//   - the archive, because old nodes may still run with the same list and CA
//   - the epoch, because nodes restored with different epochs would take each other for stale
//   - BumpTime, because replicas restored with different revisions or indexes would differ
//   - whether there are Standbys, because version 0.4 restores those keyspaces differently
//
// The label is new in version 0.11, because earlier versions make other logs and another catalog
// from the same plan.
func (r *Refounding) ClusterID() wire.ClusterID {
	numbers := binary.BigEndian.AppendUint64(nil, uint64(r.Epoch))
	numbers = binary.BigEndian.AppendUint64(numbers, uint64(r.BumpTime))
	if r.Standbys > 0 {
		numbers = append(numbers, 1)
	}
	return r.hashClusterID([]byte("flotilla-refounding-3"), r.Archive[:], numbers)
}

// Groups returns the group table of the new cluster. It places the groups of Old round robin, so
// that the nodes' numbers of replicas differ by one at most. Otherwise the cluster would begin to
// rebalance its replicas right after the restore.
func (r *Refounding) Groups() []catalog.Group {
	plan := r.Plan
	out := []catalog.Group{r.restoredGroup0()}
	firstVoterAt := 0 // the position in the list of nodes at which the next group's voters begin
	for i := range r.Old.Groups {
		switch g := &r.Old.Groups[i]; {
		case g.ID == wire.MetadataGroup:
			// Group 0 was added above.
		case g.Deleted:
			out = append(out, catalog.Group{ID: g.ID, Deleted: true})
		default:
			// A live group gets new voters, and keeps its other properties. A keyspace (a group
			// with a name) also keeps its tenant id, which identifies it across restores. That id
			// may be derived from the old cluster's id, so it is stored explicitly if the
			// level allows.
			plan.Replication = min(int(r.Old.ReplicationOf(g)), len(plan.Nodes))
			restored := catalog.Group{Voters: plan.voters(firstVoterAt)}
			property.Tenant.Carry(property.WholeCluster, &restored, g, nil)
			if g.Name != "" && storesTenantsAndMissing(r.Old) {
				restored.Tenant = g.TenantID(r.OldID)
			}
			// Founded makes the new voters the group's initial membership.
			out = append(out, restored.Founded())
			firstVoterAt += plan.Replication
		}
	}
	return out
}

// restoredGroup0 returns group 0 of the new cluster. It is placed on the new nodes, and takes the
// cluster-wide properties of the old group 0.
func (r *Refounding) restoredGroup0() catalog.Group {
	g := r.initialGroup0()
	meta, _ := r.Old.FindGroup(wire.MetadataGroup)
	property.Cluster.Carry(property.WholeCluster, &g, &meta, nil)
	// Each Fork describes an earlier recovery from lost nodes. A recovery skips a range of group
	// ids, which the lost nodes may have used. Those ids stay skipped. The rest of a Fork is about
	// the old nodes and the old log, so it is dropped.
	for _, f := range meta.Recovery.Forks {
		g.Recovery.Forks = append(g.Recovery.Forks, catalog.Fork{
			FirstSkipped: f.FirstSkipped,
			FirstFree:    f.FirstFree,
		})
	}
	if storesTenantsAndMissing(r.Old) {
		// Record what the restore does not bring back, so that status can report it.
		missing := slices.Concat(carry.ClusterMissing(property.WholeCluster, r.Old), r.Missing)
		g.Missing = catalog.WithMissing(meta.Missing, missing...)
	}

	// ReplaceAfter is how long a node may be down before its replicas are replaced, and 0 if they
	// never are. That may be only the old cluster's default, if version 0.2 or older has
	// bootstrapped it. A new cluster has another default, so store "never" explicitly in its
	// settings. The setting needs upgrade level 3 (Upgraded).
	if r.Old.Upgraded && r.Old.ReplaceAfter() == 0 {
		g.Settings.ReplaceAfter = catalog.Never
	}
	return g
}

// Base is the point at which a restored group's log begins. Its first entry will follow the entry
// at Index, whose term is Term.
type Base struct {
	Group wire.GroupID
	Index wire.Index
	Term  wire.Term
}

// basesPerCommit is how many logs are created in one commit, which is held in memory.
const basesPerCommit = 1024

// CreateBases creates one log per base in an empty store. Each begins after its base, with the
// group's initial membership (Origin).
func CreateBases(store Logs, groups []catalog.Group, bases []Base) error {
	origins := map[wire.GroupID]wire.Membership{}
	for i := range groups {
		origins[groups[i].ID] = groups[i].Origin
	}
	for some := range slices.Chunk(bases, basesPerCommit) {
		var batch []wire.LogUpdate
		for _, b := range some {
			batch = append(batch, beginsAfter(b, origins[b.Group])...)
		}
		if err := store.Commit(batch); err != nil {
			return err
		}
	}
	return nil
}

// beginsAfter returns the two updates that make a log which begins after b. The first creates an
// empty log. The second moves its start to b, marks that as committed, and sets the members.
func beginsAfter(b Base, members wire.Membership) []wire.LogUpdate {
	return []wire.LogUpdate{
		{Group: b.Group, Create: true, SetMembership: true},
		{
			Group:         b.Group,
			SetHardState:  true,
			HardState:     wire.HardState{Term: b.Term, Commit: b.Index},
			ResetTo:       b.Index,
			ResetTerm:     b.Term,
			SetMembership: true,
			Membership:    members,
		},
	}
}
