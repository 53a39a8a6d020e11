package catalog

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"flotilla/raft/wire"
)

// Birth is the data with which a node is bootstrapped: its identity and the cluster's initial
// catalog. All nodes of a new cluster must get the same Settings, Topology, Groups and Routing,
// because group 0's log is applied on top of them.
//
// Topology lists the nodes, Groups the Raft groups, and Routing the group of each shard of keys. A
// View is the whole catalog at one time. This file turns a Birth into the first View, and has the
// checks that every View must pass.
type Birth struct {
	Identity Identity
	Settings Settings
	// Topology and Routing each have a Version, which must be at least 1, and is taken over
	// unchanged.
	Topology Topology
	Groups   []Group
	Routing  Routing
}

// Validate returns an error that lists everything that is wrong with b, or nil.
func (b *Birth) Validate() error {
	s := b.view()
	return s.validate()
}

// validate checks the node's own identity and the shared state in s. It returns all errors, joined.
func (s *View) validate() error {
	var errs []error
	addErr := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	id := s.Identity
	if id.ClusterID == (wire.ClusterID{}) || id.Generation == 0 {
		addErr("cluster id and generation must not be zero")
	}
	if !validText(id.ClusterName) {
		addErr("cluster name must have 1 to %d bytes", maxText)
	}
	if id.NodeID == wire.NoNode || id.NodeID > wire.MaxNodeID {
		addErr("node id must be 1 to %d", wire.MaxNodeID)
	}
	if _, found := s.Topology.Find(id.NodeID); !found {
		addErr("node %d is not in the initial topology", id.NodeID)
	}
	return errors.Join(append(errs, s.validateShared())...)
}

// validateShared validates group 0's state, which is the part of s that all nodes share.
func (s *View) validateShared() error {
	return errors.Join(
		validSettings(s.Settings),
		validTopology(&s.Topology),
		validGroups(s.Groups),
		validRouting(s),
		validTokens(s.Tokens),
		validImports(s),
		validNames(s),
		validPlainNames(s),
		validAccess(s),
		validZonesAndSettings(s),
		validSwaps(s),
		validTenures(s),
		validProvenance(s),
		validFollowers(s),
		validBackup(s),
		validMissing(s),
		validTenants(s),
		validStandby(s),
		validMachine(s),
		validFounding(s),
	)
}

// view returns the catalog as it is right after bootstrap. It shares no memory with b.
func (b *Birth) view() View {
	s := View{
		Born:     true,
		Identity: b.Identity,
		Settings: b.Settings,
		Groups:   slices.Clone(b.Groups),
		Routing:  b.Routing,
		Topology: Topology{Version: b.Topology.Version, Nodes: slices.Clone(b.Topology.Nodes)},
	}
	for i, g := range s.Groups {
		s.Groups[i].Voters = slices.Clone(g.Voters)
		s.Groups[i].Learners = slices.Clone(g.Learners)
		// Origin is the membership that a group's log begins with. If none was given, Founded makes
		// it from the group's wanted voters and learners.
		if !g.Deleted && len(g.Origin.Voters) == 0 {
			s.Groups[i] = s.Groups[i].Founded()
		}
	}
	s.buildIndexes()
	s.UsesKeyspaces = len(s.Names) > 0
	return s
}

// Every state that the catalog writes or reads must pass the validators below.

func validText(s string) bool { return s != "" && len(s) <= maxText }

// ValidVersion reports whether v is up to 64 visible ASCII characters. Versions come from other
// nodes and are printed to terminals.
func ValidVersion(v string) bool { return len(v) <= maxVersion && Visible(v) }

// Visible reports whether s consists only of visible ASCII characters.
func Visible(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r > '~' })
}

func validSettings(s Settings) error {
	if s.Groups == 0 || s.Groups >= maxGroups || s.Replication == 0 || s.Replication > wire.MaxMembers {
		return fmt.Errorf("groups must be 1 to %d and replication 1 to %d", maxGroups-1, wire.MaxMembers)
	}
	return nil
}

func validTopology(t *Topology) error {
	if t.Version == 0 || t.Version > wire.MaxNumber || len(t.Nodes) > maxNodes {
		return fmt.Errorf("topology version %d with %d nodes", t.Version, len(t.Nodes))
	}
	last := wire.NoNode
	for _, n := range t.Nodes {
		if n.ID <= last || n.ID > wire.MaxNodeID {
			return fmt.Errorf("topology: node %d after node %d", n.ID, last)
		}
		textsValid := validText(n.Addr) && len(n.HTTP) <= maxText && ValidVersion(n.Version)
		// A node's generation identifies its data directory. It is 0 in the state NodeListed, in
		// which the node has not registered yet, and set in all other states. Only a removed node
		// may have either.
		generationValid := (n.Generation == 0) == (n.State == NodeListed) || n.State == NodeRemoved
		if !n.State.Valid() || !textsValid || !generationValid {
			return fmt.Errorf("topology: node %d at %q is %s with generation %d", n.ID, n.Addr, n.State, n.Generation)
		}
		last = n.ID
	}
	return nil
}

func validGroups(groups []Group) error {
	if len(groups) > maxGroups {
		return fmt.Errorf("%d groups, %d at most", len(groups), maxGroups)
	}
	if len(groups) == 0 || groups[0].ID != wire.MetadataGroup {
		return errors.New("group 0 is missing")
	}
	for i := range groups {
		if i > 0 && groups[i].ID <= groups[i-1].ID {
			return fmt.Errorf("group %d after group %d", groups[i].ID, groups[i-1].ID)
		}
		if err := validGroup(&groups[i]); err != nil {
			return err
		}
	}
	return nil
}

// validGroup checks one row of the group table. A row describes a group's members in three ways:
//   - Voters, Learners and Leader are those that are wanted.
//   - Members is the membership that the group has last reported. Its Index is the log index at
//     which it was made.
//   - Origin is the membership that the group's log begins with. Its Index is 0.
//
// The lists Since, Left and Lost must be sorted by node and agree with Members.
func validGroup(g *Group) error {
	if g.Deleted {
		if g.ID == wire.MetadataGroup || g.ID > wire.MaxNumber || !g.isEmpty() {
			return fmt.Errorf("deleted group %d has a reserved id or still has fields set", g.ID)
		}
		return nil
	}
	if err := validWanted(g); err != nil {
		return err
	}
	if !isStableMembership(&g.Origin) || g.Origin.Index != 0 || !isStableMembership(&g.Members) {
		return fmt.Errorf("group %d: origin or members are invalid", g.ID)
	}
	if err := validSince(g); err != nil {
		return err
	}
	if err := validLeft(g); err != nil {
		return err
	}
	// Every member is either an initial member or is listed in Since.
	for _, n := range g.Members.Members() {
		if g.SinceOf(n) == 0 && !g.Origin.Contains(n) {
			return fmt.Errorf("group %d: the time at which node %d became a member is missing", g.ID, n)
		}
	}

	// Lost has the members whose replica is lost.
	for i, n := range g.Lost {
		if (i > 0 && n <= g.Lost[i-1]) || !g.Members.Contains(n) {
			return fmt.Errorf("group %d: node %d is marked as lost, but is not a member", g.ID, n)
		}
	}
	return nil
}

// validSince checks g.Since. That list has the members that were added after Origin, each with the
// log index at which it joined.
func validSince(g *Group) error {
	last := wire.NoNode
	for _, s := range g.Since {
		indexValid := s.Index != 0 && s.Index <= g.Members.Index
		if s.Node <= last || !g.Members.Contains(s.Node) || !indexValid {
			return fmt.Errorf("group %d: node %d since %d", g.ID, s.Node, s.Index)
		}
		last = s.Node
	}
	return nil
}

// validLeft checks g.Left. That list has the nodes that must delete their old replica, each with
// the Index that Members had when the node left, or 1 if that was still 0.
func validLeft(g *Group) error {
	last := wire.NoNode
	for _, s := range g.Left {
		indexValid := s.Index != 0 && s.Index <= max(g.Members.Index, 1)
		// Neither a replica of group 0 nor the working replica of a member is ever deleted.
		mustKeepReplica := g.ID == wire.MetadataGroup || g.Hosted(s.Node)
		if s.Node <= last || !indexValid || mustKeepReplica {
			return fmt.Errorf("group %d: node %d left at %d", g.ID, s.Node, s.Index)
		}
		last = s.Node
	}
	return nil
}

// isEmpty reports whether all fields of g but ID and Deleted are empty.
func (g *Group) isEmpty() bool {
	isEmptyMembership := func(m *wire.Membership) bool {
		return m.Index == 0 && len(m.Members())+len(m.Demoted) == 0
	}
	return g.Kind == "" &&
		g.Name == "" &&
		g.PlainName == "" &&
		g.Leader == wire.NoNode &&
		len(g.Voters)+len(g.Learners)+len(g.Since)+len(g.Lost)+len(g.Left) == 0 &&
		isEmptyMembership(&g.Origin) &&
		isEmptyMembership(&g.Members)
}

// isStableMembership reports whether m is well formed, has voters, and is not joint, that is, not
// in the middle of a change of voters. The catalog stores no other memberships.
func isStableMembership(m *wire.Membership) bool {
	return m.WellFormed() && !m.Joint() && len(m.Voters) > 0
}

// validWanted checks the fields of g that are chosen when it is created or placed: its id, kind and
// name, and its wanted voters, learners and leader.
func validWanted(g *Group) error {
	// ValidVersion is used here only as a test for a short text of visible ASCII characters.
	if g.ID > wire.MaxNumber ||
		len(g.Voters) == 0 ||
		len(g.Voters)+len(g.Learners) > wire.MaxMembers ||
		len(g.Kind) > maxKind ||
		!ValidVersion(g.Kind) {
		return fmt.Errorf("group %d of kind %q with %d voters and %d learners",
			g.ID, g.Kind, len(g.Voters), len(g.Learners))
	}
	if g.Leader != wire.NoNode && !slices.Contains(g.Voters, g.Leader) {
		return fmt.Errorf("group %d: node %d is the preferred leader, but is not a voter", g.ID, g.Leader)
	}

	for _, list := range [][]wire.NodeID{g.Voters, g.Learners} {
		last := wire.NoNode
		for _, id := range list {
			if id <= last || id > wire.MaxNodeID {
				return fmt.Errorf("group %d: member %d after %d", g.ID, id, last)
			}
			last = id
		}
	}

	for _, id := range g.Learners {
		if slices.Contains(g.Voters, id) {
			return fmt.Errorf("group %d: node %d is voter and learner", g.ID, id)
		}
	}
	return validName(g.Name, g.Kind)
}

// validRouting checks that every shard goes to a data group: a group of the table that is not group
// 0, is not deleted, and is no keyspace. Only keyspaces have a Name.
func validRouting(s *View) error {
	if s.Routing.Version == 0 || s.Routing.Version > wire.MaxNumber {
		return fmt.Errorf("routing version %d", s.Routing.Version)
	}
	for shard, g := range s.Routing.Shards {
		i, found := s.searchGroup(g)
		if !found || g == wire.MetadataGroup || s.Groups[i].Deleted || s.Groups[i].Name != "" {
			return fmt.Errorf("routing: shard %d goes to group %d, which is not a data group", shard, g)
		}
	}
	return nil
}
