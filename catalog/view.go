package catalog

import (
	"cmp"
	"hash/crc32"
	"slices"
	"sort"

	"flotilla/epoch"
	"flotilla/raft/wire"
)

// Identity identifies the node, its cluster and its data directory. It is written once.
type Identity struct {
	ClusterID   wire.ClusterID
	ClusterName string `max:"text"`
	NodeID      wire.NodeID
	// Generation is a random number that identifies the data directory. It is never 0.
	Generation wire.Generation
}

// Settings are chosen when the cluster is bootstrapped and the same on all nodes.
type Settings struct {
	// Groups is the number of data groups, which are the groups other than group 0. Replication is
	// the default number of voters of each. A group's own settings (GroupSettings.Replication) may
	// override it; View.Replication gives the number in effect.
	Groups, Replication uint64
}

// NodeState is a node's state in the topology. Its numbers are stored, and so must never change.
type NodeState uint8

// The states of a node. 0 is no state.
const (
	// NodeListed means that the topology has the node, but the node has not registered its data
	// directory (Generation) yet.
	NodeListed NodeState = 1
	// NodeActive means that the node has registered.
	NodeActive NodeState = 2
	// NodeDraining means that the node still serves, while its leaderships and replicas move to
	// other nodes. It stays in this state until a SetNodeState changes it.
	NodeDraining NodeState = 3
	// NodeRemoved means that the node is no longer a member. Its entry stays, so that the id is
	// never used again.
	NodeRemoved NodeState = 4
	// NodeLeaving is like NodeDraining, but the node is removed once it has no replica left.
	NodeLeaving NodeState = 5
)

// Valid reports whether s is a known state.
func (s NodeState) Valid() bool { return s >= NodeListed && s <= NodeLeaving }

// String returns the state's name, as status shows it.
func (s NodeState) String() string {
	if !s.Valid() {
		return "unknown"
	}
	return [...]string{
		NodeListed:   "listed",
		NodeActive:   "active",
		NodeDraining: "draining",
		NodeRemoved:  "removed",
		NodeLeaving:  "leaving",
	}[s]
}

// Node is one node of the topology.
type Node struct {
	ID wire.NodeID
	// Addr is the host:port that peers and native clients dial. HTTP is the host:port of the node's
	// HTTP API, and may be empty.
	Addr, HTTP string `max:"text"`
	// Generation identifies the data directory with which the node is registered. It is 0 until the
	// node has registered one.
	Generation wire.Generation
	State      NodeState
	// Version is the program version that the node last registered; may be empty.
	Version string `max:"version"`
	// Upgraded says that the node's program is later than version 0.2.
	Upgraded bool `record:"-"`
	// BornUpgraded says that the cluster was bootstrapped by a program later than version 0.2. It
	// is a fact about the whole cluster, which holds if any one node has the field set.
	BornUpgraded bool `record:"-"`
	// TopLevel is the highest upgrade level (see View) that the node's program knows, if that is
	// above 3. Use the method Level, which works for every program.
	TopLevel Level `record:"-"`
	// Zone is a name that nodes share if they may fail together. It may be empty.
	Zone string `max:"name" record:",optional"`
	// GivenUp is unused. At level 9 it lists the directories that ReplaceNodeLate has replaced.
	GivenUp string `max:"text" record:",optional"`
}

// Topology is the list of the cluster's nodes, sorted by id. Version rises by one with each change.
type Topology struct {
	Version uint64 `max:"number"`
	Nodes   []Node `max:"nodes"`
}

// Find returns the node with id.
func (t *Topology) Find(id wire.NodeID) (Node, bool) {
	i, found := t.search(id)
	if !found {
		return Node{}, false
	}
	return t.Nodes[i], true
}

func (t *Topology) search(id wire.NodeID) (int, bool) {
	return slices.BinarySearchFunc(t.Nodes, id, func(n Node, id wire.NodeID) int {
		return cmp.Compare(n.ID, id)
	})
}

// Routing maps each shard, a part of the keys of the key-value store, to the group that holds it.
// Version rises by one with each change.
type Routing struct {
	Version uint64 `max:"number"`
	Shards  [wire.Shards]wire.GroupID
}

// Of returns the group that holds key.
func (r *Routing) Of(key []byte) wire.GroupID { return r.Shards[wire.ShardOf(key)] }

// View is everything the catalog holds at one moment. It is immutable, and so are the slices that
// it refers to. So it may be shared and kept.
//
// The fields up to Incarnation belong to this node alone. The rest is the replicated state of
// group 0.
//
// Several fields concern the cluster's upgrade level. That number says which features the cluster
// may use. Level 3 belongs to version 0.3, level 4 to version 0.4, and so on. The level rises only
// once the programs of all nodes know the new level, and it never falls.
type View struct {
	// Format is the version of the format of the catalog's file. Born says whether the node is
	// bootstrapped. Until it is, all later fields are zero.
	Format   uint64
	Born     bool
	Identity Identity
	// Incarnation counts the node's starts; 0 before the first NextIncarnation.
	Incarnation wire.Incarnation

	// The fields below are the state of group 0. They are equal on all nodes that have the same
	// Applied.

	Settings Settings
	Topology Topology
	// Groups is sorted by id, and includes group 0. A deleted group stays in it as a tombstone, an
	// entry with Deleted set, until that is garbage-collected (Swept).
	Groups  []Group
	Routing Routing
	// Tokens are the tokens with which new nodes may still join, each stored as its hash.
	Tokens []Token
	// Imports lists the groups that are being created from an exported state, sorted by id.
	Imports []Import
	// UsesKeyspaces is set when the first keyspace is created, and stays set. From then on,
	// versions without keyspaces cannot read the state.
	UsesKeyspaces bool
	// Upgraded is set from upgrade level 3 on, and stays set. From then on no node of version 0.2
	// or older takes part in the cluster.
	Upgraded bool
	// Finalized is the upgrade level if that is above 3, and otherwise 0. Use the method Level,
	// which works for every cluster.
	Finalized Level
	// Spent is the lowest group id that the cluster may still pick. A lower id that is in neither
	// Groups nor Imports was skipped by a recovery or a restore, or its group was deleted and its
	// tombstone garbage-collected. The method Swept tests for the latter.
	Spent wire.GroupID
	// Names is an index of the keyspaces, sorted by name. It is derived from Groups.
	Names []Keyspace
	// PlainNames is the index of the named groups. It is derived from Groups too.
	PlainNames NameIndex
	// Epoch is the applied epoch. EpochTerm is the last term of group 0 that has raised it.
	Epoch     epoch.Epoch
	EpochTerm wire.Term
	// Applied is the last index of group 0's log that this view includes.
	Applied wire.Index
}

// Snapshot is another name of View, kept for programs that use it.
type Snapshot = View

// Eligible reports whether n may be given replicas. An active node may. A node in the state
// NodeListed may only if it is a member of group 0, as the nodes that bootstrap a cluster are. So a
// node that an operator has added is not eligible until it joins.
func (s *View) Eligible(n Node) bool {
	if n.State != NodeListed {
		return n.State == NodeActive
	}
	meta, _ := s.FindGroup(wire.MetadataGroup)
	return meta.Members.Contains(n.ID)
}

// FindGroup returns the group with id, or its tombstone.
func (s *View) FindGroup(id wire.GroupID) (Group, bool) {
	g, found := s.PeekGroup(id)
	return *g, found
}

// PeekGroup is like FindGroup, but returns a pointer, which is never nil. The caller must not
// modify the group. It is for the path of a request, where copies of a Group would take 2 KiB of
// stack.
func (s *View) PeekGroup(id wire.GroupID) (*Group, bool) {
	if i, found := s.searchGroup(id); found {
		return &s.Groups[i], true
	}
	if s.Swept(id) {
		return &Group{ID: id, Deleted: true}, true
	}
	return &Group{}, false
}

func (s *View) searchGroup(id wire.GroupID) (int, bool) {
	// Until the first tombstone is garbage-collected, the ids usually have no gaps. So try the id
	// as an index.
	if id < wire.GroupID(len(s.Groups)) && s.Groups[id].ID == id {
		return int(id), true
	}
	// sort.Find works with indexes, which avoids copying the large Group for each comparison.
	return sort.Find(len(s.Groups), func(i int) int { return cmp.Compare(id, s.Groups[i].ID) })
}

// HasLeft reports whether the live data group id has removed the node whose catalog is s. own is
// the membership at that node's replica, which may know of a later change than the
func (s *View) HasLeft(id wire.GroupID, own *wire.Membership) bool {
	g, found := s.PeekGroup(id)
	if !found || g.Deleted || id == wire.MetadataGroup {
		return false
	}
	self := s.Identity.NodeID
	isAddedAgain := own.Index > g.Members.Index && own.Contains(self)
	return !g.Members.Contains(self) && !isAddedAgain
}

// WaitEnds reports whether fragile groups (View.IsFragile) hold up the node id only for
// replace-after, if it waits to be admitted without its data directory. The steward acts on that,
// and the status announces it.
func (s *View) WaitEnds(id wire.NodeID) bool {
	needed, _ := LevelOf(ReplaceNodeLate{})
	return s.Level() >= needed && s.ReplaceAfter() > 0 && !slices.Contains(s.ClusterSettings().Maintenance, id)
}

// Digest is a checksum of group 0's state, without the applied index. Nodes that have applied the
// same commands have the same digest, so a difference shows a bug.
func (s *View) Digest() uint32 {
	var b []byte
	for _, key := range []string{keySettings, keyTopology, keyGroups, keyRouting, keyTokens, keyImports} {
		b = s.appendRecord(b, key)
	}
	b = wire.AppendUint(wire.AppendUint(b, uint64(s.Epoch)), uint64(s.EpochTerm))
	if s.storesSpent() {
		b = s.appendRecord(b, keyKeyspaces)
	}
	if s.Upgraded {
		b = wire.AppendUint(b, s.Level().Format(formatName))
	}
	return crc32.Checksum(b, castagnoli)
}
