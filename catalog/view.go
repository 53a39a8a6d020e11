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
	// Generation is the data directory's own identity, not 0.
	Generation wire.Generation
}

// Settings are chosen when the cluster is bootstrapped and the same on all nodes.
type Settings struct {
	// Groups is the number of data groups. Replication is the number of voters of each, unless
	// Wishes.Replication overrides it (View.Replication).
	Groups, Replication uint64
}

// NodeState is a node's state in the topology. Its numbers are stored, and so must never change.
type NodeState uint8

// The states of a node. 0 is no state.
const (
	// NodeListed is named by the topology and has not registered its generation yet.
	NodeListed NodeState = 1
	// NodeActive has registered.
	NodeActive NodeState = 2
	// NodeDraining serves, and is to lose its leaderships and replicas. Only SetNodeState ends it.
	NodeDraining NodeState = 3
	// NodeRemoved is a tombstone: the id never comes back.
	NodeRemoved NodeState = 4
	// NodeLeaving serves, loses its leaderships and replicas, and is removed when none is left.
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
	// BornUpgraded says that the cluster was bootstrapped by a program later than version 0.2. That
	// counts as true of the cluster if it is set for any one node.
	BornUpgraded bool `record:"-"`
	// TopLevel is the highest upgrade level that the node's program knows, if that is above 3. Use
	// the method Level, which works for every program.
	TopLevel Level `record:"-"`
	// Zone is a name that nodes share if they may fail together. It may be empty.
	Zone string `max:"name" record:",optional"`
}

// Topology is the list of nodes, sorted by id. Version rises by one with each change.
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

// Routing maps each shard to a group. Version rises by one with each change.
type Routing struct {
	Version uint64 `max:"number"`
	Shards  [wire.Shards]wire.GroupID
}

// Of returns the group that holds key.
func (r *Routing) Of(key []byte) wire.GroupID { return r.Shards[wire.ShardOf(key)] }

// View is everything the catalog holds at one moment. It is immutable: nobody writes to it or to
// what it reaches, so it may be shared and kept.
//
// The first fields belong to this node alone. The rest is the replicated state of group 0.
//
// Several fields concern the cluster's upgrade level. That number says which features the cluster
// may use. It rises only once the programs of all nodes know the new level, and it never falls.
type View struct {
	// Format is the version of the file's format. Born says whether the node is bootstrapped; until
	// then all later fields are zero.
	Format   uint64
	Born     bool
	Identity Identity
	// Incarnation counts the node's starts; 0 before the first NextIncarnation.
	Incarnation wire.Incarnation

	// What follows is group 0's state, the same on all nodes at the same Applied.

	Settings Settings
	Topology Topology
	// Groups is sorted by id, and includes group 0. A deleted group stays in it as a tombstone, an
	// entry with Deleted set, until that is garbage-collected (Swept).
	Groups  []Group
	Routing Routing
	// Tokens are the tokens with which new nodes may still join, each stored as its hash.
	Tokens []Token
	// Imports are the imports under way, sorted by id.
	Imports []Import
	// UsesKeyspaces is set by the first keyspace, and stays set. Versions without keyspaces cannot
	// read the state from then on.
	UsesKeyspaces bool
	// Upgraded is set from upgrade level 3 on, and stays set. From then on no node of version 0.2
	// or older takes part in the cluster.
	Upgraded bool
	// Finalized is the upgrade level if that is above 3, and otherwise 0. Use the method Level,
	// which works for every cluster.
	Finalized Level
	// Spent is a watermark: all lower group ids have been used. If such an id is in neither Groups
	// nor Imports, its group was deleted, and its tombstone was garbage-collected.
	Spent wire.GroupID
	// Names is derived from Groups, and sorted by name.
	Names []Keyspace
	// Epoch is the applied epoch, which counts the leaderships of group 0. EpochTerm is the last
	// term of group 0 that has raised it.
	Epoch     epoch.Epoch
	EpochTerm wire.Term
	// Applied is the last index of group 0's log that this view includes.
	Applied wire.Index
}

// Snapshot is another name of View, kept for programs that use it.
type Snapshot = View

// Eligible reports whether n may be given replicas: it is active, or an initial member that is
// still only listed. A node that an operator has added is not eligible until it joins.
func (s *View) Eligible(n Node) bool {
	if n.State != NodeListed {
		return n.State == NodeActive
	}
	meta, _ := s.FindGroup(wire.MetadataGroup)
	return meta.Members.Contains(n.ID)
}

// FindGroup returns the group with id, or its tombstone.
func (s *View) FindGroup(id wire.GroupID) (Group, bool) {
	i, found := s.searchGroup(id)
	if !found && s.Swept(id) {
		return Group{ID: id, Deleted: true}, true
	}
	if !found {
		return Group{}, false
	}
	return s.Groups[i], true
}

func (s *View) searchGroup(id wire.GroupID) (int, bool) {
	// Until the first tombstone is garbage-collected, the ids usually have no gaps. So try the id
	// as an index.
	if id < wire.GroupID(len(s.Groups)) && s.Groups[id].ID == id {
		return int(id), true
	}
	// Search by index, because a Group is large to copy.
	return sort.Find(len(s.Groups), func(i int) int { return cmp.Compare(id, s.Groups[i].ID) })
}

// Digest is a checksum of group 0's state, without the applied index. Nodes that have applied the
// same commands have the same digest, so a difference shows a bug.
func (s *View) Digest() uint32 {
	var b []byte
	for _, key := range []string{keySettings, keyTopology, keyGroups, keyRouting, keyTokens, keyImports} {
		b = s.appendRecord(b, key)
	}
	b = wire.AppendUint(wire.AppendUint(b, uint64(s.Epoch)), uint64(s.EpochTerm))
	if s.UsesKeyspaces {
		b = s.appendRecord(b, keyKeyspaces)
	}
	if s.Upgraded {
		b = wire.AppendUint(b, s.Level().Format(formatName))
	}
	return crc32.Checksum(b, castagnoli)
}
