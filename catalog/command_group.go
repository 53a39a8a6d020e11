package catalog

import (
	"slices"

	"flotilla/raft/wire"
)

// This file has the commands of group 0 that create, delete and place groups, record their members,
// and route shards to them. Each implements Change. Several return the topology's version, a
// counter that rises with each change of a node or a group.
//
// Ids of groups are never reused. A deleted group keeps its row in the table as a tombstone, until
// that is garbage-collected. An import reserves an id and a name for a group whose first replica is
// still being built from an exported state.

// CreateGroup creates a group with the given members. ID 0 stands for the lowest id that no group
// has ever had. An id that another group has or had is refused. Result.Value is the group's id.
type CreateGroup struct {
	ID               wire.GroupID
	Kind             string
	Voters, Learners []wire.NodeID
	Leader           wire.NodeID
	// Name makes the group a keyspace. Versions without keyspaces cannot read such a command.
	Name string `max:"name" record:",optional"`
	// At becomes Tenure.NextSince of the keyspace that had the name, from upgrade level 9 on. For a
	// named group it becomes Group.NamedAt.
	At int64 `record:",optional"`
	// Provenance is that of a new tenant. If Name is reserved against it, the outcome is
	// RefusedReserved.
	Provenance Provenance `record:",optional"`
	// PlainName makes the group a named group, and Replication is then its own number of voters, or
	// 0. Both need upgrade level 11.
	PlainName   string `max:"plain name" record:",optional"`
	Replication uint64 `max:"members" record:",optional"`
}

// DeleteGroup replaces a data group or an import by a tombstone. It is refused while shards are
// routed to the group. Result.Value is the topology's version.
type DeleteGroup struct {
	ID wire.GroupID
	// Successor, unless it is 0, gets the name and the number of replicas of a named group. It must
	// be of the same kind, and have neither a name nor shards. It needs upgrade level 11.
	Successor wire.GroupID `record:",optional"`
}

// PlaceGroup sets the wanted voters, learners and leader of a group. If IfVersion is not 0, the
// command is refused unless the topology still has that version, on which the placement was based.
// Result.Value is the topology's version.
type PlaceGroup struct {
	ID               wire.GroupID
	Voters, Learners []wire.NodeID
	Leader           wire.NodeID
	IfVersion        uint64
}

// ReportMembers records the membership that a group's leader has applied. The membership must not
// be joint, that is, in the middle of a change. Its Index is its position in the group's log. A
// report with an index that is not higher than the known one is Unchanged. Result.Value is the
// index known afterwards.
type ReportMembers struct {
	ID      wire.GroupID
	Members wire.Membership
}

// ReplicaEnded records that Node has durably deleted its replica of a group. A node that was
// removed from a group is listed in Group.Left until then, and cannot be added to the group again.
//
// Generation identifies the node's data directory. Index is the index of the membership that
// removed the node (Group.LeftAt), so a late command about an earlier removal is Unchanged.
// Result.Value is Index.
type ReplicaEnded struct {
	ID         wire.GroupID
	Node       wire.NodeID
	Generation wire.Generation
	Index      wire.Index
}

// Append implements Change.
func (c ReplicaEnded) Append(dst []byte) []byte { return appendChange(dst, kindReplicaEnded, &c) }

// Append implements Change.
func (c CreateGroup) Append(dst []byte) []byte {
	if c.Name != "" {
		return appendChange(dst, kindCreateKeyspace, &c)
	}
	return appendChange(dst, kindCreateGroup, &c)
}

// Append implements Change.
func (c DeleteGroup) Append(dst []byte) []byte { return appendChange(dst, kindDeleteGroup, &c) }

// Append implements Change.
func (c PlaceGroup) Append(dst []byte) []byte { return appendChange(dst, kindPlaceGroup, &c) }

// Append implements Change.
func (c ReportMembers) Append(dst []byte) []byte { return appendChange(dst, kindReportMembers, &c) }

func (c ReplicaEnded) apply(s *pendingView, _ wire.Term) Result {
	n, _ := s.Topology.Find(c.Node)
	i, found := s.searchGroup(c.ID)
	switch {
	case !found:
		return Result{RefusedUnknown, uint64(c.ID)}
	case n.Generation != c.Generation:
		return Result{RefusedGeneration, uint64(n.Generation)}
	case c.Index == 0 || s.Groups[i].LeftAt(c.Node) != c.Index:
		// The command is a repetition, or is about an earlier removal of the node.
		return Result{Unchanged, uint64(c.Index)}
	}
	s.putGroup(s.Groups[i].withReplicaDestroyed(c.Node))
	return Result{Done, uint64(c.Index)}
}

func (c CreateGroup) apply(s *pendingView, _ wire.Term) Result {
	if owner, taken := s.NameOwner(c.Name); taken {
		return Result{RefusedName, uint64(owner)}
	}
	if owner, taken := s.NamedGroup(c.PlainName); taken {
		return Result{RefusedName, uint64(owner)}
	}
	if s.refusesName(c.Name, c.Provenance) {
		return Result{RefusedReserved, 0}
	}
	id := c.ID
	// ID 0 asks for the next free id.
	if id == wire.MetadataGroup {
		id = s.NextGroupID()
	}

	g := Group{
		ID:       id,
		Kind:     c.Kind,
		Name:     c.Name,
		Voters:   c.Voters,
		Learners: c.Learners,
		Leader:   c.Leader,
	}.Founded()
	if r, ok := s.checkPlacement(&g); !ok {
		return r
	}
	if c.PlainName != "" {
		g.PlainName, g.NamedAt = c.PlainName, c.At
		g.Settings.Replication = c.Replication
	}
	if s.validPlainName(&g) != nil || g.Settings.Replication != c.Replication {
		return Result{RefusedInvalid, uint64(id)}
	}

	if i, found := s.searchGroup(id); found {
		old := &s.Groups[i]
		// The id is taken. A repetition of the command that created the group is harmless. It is
		// recognized by the same kind, name and first membership (Origin).
		sameName := old.Name == g.Name && old.PlainName == g.PlainName
		if !old.Deleted && old.Kind == g.Kind && sameName && old.Origin.Equal(&g.Origin) {
			return Result{Unchanged, uint64(id)}
		}
		return Result{RefusedInvalid, uint64(id)}
	}
	// An id without a row may still be taken: by an import, or by a deleted group whose tombstone
	// was garbage-collected ("swept").
	if _, reserved := s.FindImport(id); reserved || s.Swept(id) {
		return Result{RefusedInvalid, uint64(id)}
	}
	// A recovery of group 0 may have lost the record of groups that were created shortly before.
	// Those may have had any id below FirstFree, so these ids are skipped.
	if id < s.Recovery().FirstFree {
		return Result{RefusedSkipped, uint64(s.Recovery().FirstFree)}
	}
	if !s.ensureCapacity() {
		return Result{RefusedInvalid, maxGroups}
	}
	g.Tenant = s.newTenant(&g)
	s.giveName(&g, c.Provenance)
	s.putGroup(g)
	s.beginTenure(g.Name, g.ID, c.At, false)
	return Result{Done, uint64(id)}
}

func (c DeleteGroup) apply(s *pendingView, _ wire.Term) Result { return c.applyAt(s, 0) }

// applyAt deletes the group at the time at, which is in Unix milliseconds, or 0 if it is not known.
func (c DeleteGroup) applyAt(s *pendingView, at int64) Result {
	// Deleting an import cancels it. The argument false says that no group was created.
	if i, found := s.FindImport(c.ID); found {
		s.finishImport(i, false)
		return Result{Done, s.Topology.Version}
	}

	i, found := s.searchGroup(c.ID)
	switch {
	case !found && !s.Swept(c.ID):
		return Result{RefusedUnknown, uint64(c.ID)}
	case !found || s.Groups[i].Deleted:
		// The group is deleted already. If it has no row, its tombstone was garbage-collected.
		return Result{Unchanged, s.Topology.Version}
	case c.ID == wire.MetadataGroup || slices.Contains(s.Routing.Shards[:], c.ID):
		return Result{RefusedInvalid, uint64(c.ID)}
	case c.Successor != 0:
		return s.replaceNamed(s.Groups[i], c.Successor)
	}
	// Reserve the name for its tenant. Also drop the list of the keyspace's properties that a
	// restore has reported as missing. A keyspace that is set aside is skipped: it has a
	// temporary name, which was never a tenant's.
	if g := s.Groups[i]; !g.Stage().IsSetAside() {
		s.reserveName(&g, at)
		s.forgetMissing(g.Name)
	}
	s.putGroup(Group{ID: c.ID, Deleted: true})
	return Result{Done, s.Topology.Version}
}

func (c PlaceGroup) apply(s *pendingView, _ wire.Term) Result {
	if c.IfVersion != 0 && c.IfVersion != s.Topology.Version {
		return Result{RefusedVersion, s.Topology.Version}
	}
	i, found := s.searchGroup(c.ID)
	if !found || s.Groups[i].Deleted {
		return Result{RefusedUnknown, uint64(c.ID)}
	}

	g := s.Groups[i]
	same := slices.Equal(g.Voters, c.Voters) && slices.Equal(g.Learners, c.Learners) && g.Leader == c.Leader
	g.Voters = c.Voters
	g.Learners = c.Learners
	g.Leader = c.Leader
	if r, ok := s.checkPlacement(&g); !ok {
		return r
	}
	if same {
		return Result{Unchanged, s.Topology.Version}
	}
	s.putGroup(g)
	return Result{Done, s.Topology.Version}
}

func (c ReportMembers) apply(s *pendingView, _ wire.Term) Result {
	i, found := s.searchGroup(c.ID)
	switch {
	case !found:
		return Result{RefusedUnknown, uint64(c.ID)}
	case !isStableMembership(&c.Members):
		return Result{RefusedInvalid, uint64(c.Members.Index)}
	}

	g := s.Groups[i]
	if g.Deleted || c.Members.Index <= g.Members.Index {
		return Result{Unchanged, uint64(g.Members.Index)}
	}

	g = g.withMembers(c.Members)
	// A node that was removed from the cluster will never report ReplicaEnded, and is never added
	// again. So the group need not wait for it to delete its replica.
	for _, left := range g.Left {
		if n, _ := s.Topology.Find(left.Node); n.State == NodeRemoved {
			g = g.withReplicaDestroyed(left.Node)
		}
	}
	s.putGroup(g)
	return Result{Done, uint64(c.Members.Index)}
}

// checkPlacement reports whether g's wanted placement is valid. If not, it returns the refusal.
func (s *View) checkPlacement(g *Group) (Result, bool) {
	if validWanted(g) != nil {
		return Result{RefusedInvalid, uint64(g.ID)}, false
	}
	for _, id := range slices.Concat(g.Voters, g.Learners) {
		if n, found := s.Topology.Find(id); !found || n.State == NodeRemoved {
			return Result{RefusedUnknown, uint64(id)}, false
		}
	}
	return Result{}, true
}

// Claim assigns the shards [From, To) to Group. A shard is a share of the keys of package kv.
type Claim struct {
	From, To wire.Shard `max:"shards"`
	Group    wire.GroupID
}

// AssignShards moves shards to data groups other than keyspaces and named groups. If IfVersion is
// not 0, the command is refused unless the routing still has that version. Result.Value is the
// routing's version.
type AssignShards struct {
	Claims    []Claim `max:"claims"`
	IfVersion uint64
}

// Append implements Change.
func (c AssignShards) Append(dst []byte) []byte { return appendChange(dst, kindAssignShards, &c) }

func (c AssignShards) apply(s *pendingView, _ wire.Term) Result {
	if c.IfVersion != 0 && c.IfVersion != s.Routing.Version {
		return Result{RefusedVersion, s.Routing.Version}
	}
	next := s.Routing // Shards is an array, so this copies it
	for _, assignment := range c.Claims {
		i, found := s.searchGroup(assignment.Group)
		if !found || assignment.Group == wire.MetadataGroup || s.Groups[i].Deleted {
			return Result{RefusedUnknown, uint64(assignment.Group)}
		}
		if g, _ := s.FindGroup(assignment.Group); g.Name != "" || g.PlainName != "" {
			return Result{RefusedInvalid, uint64(assignment.Group)}
		}
		if assignment.From >= assignment.To || assignment.To > wire.Shards {
			return Result{RefusedInvalid, uint64(assignment.From)}
		}
		for shard := assignment.From; shard < assignment.To; shard++ {
			next.Shards[shard] = assignment.Group
		}
	}

	if next == s.Routing {
		return Result{Unchanged, s.Routing.Version}
	}
	next.Version++
	s.Routing = next
	return Result{Done, s.Routing.Version}
}
