package flotilla

import (
	"context"
	"iter"

	"flotilla/epoch"
	"flotilla/internal/host"
	"flotilla/internal/host/replica/hashcheck"
	"flotilla/internal/host/replica/scrub"
	"flotilla/internal/util/latency"
	"flotilla/quictransport"
	"flotilla/raft/logstore"
	"flotilla/raft/multiraft"
	"flotilla/snapshotstream/courier"
)

// Status returns the state of the cluster as far as this node knows it. It asks no peer, and does
// not block.
func (h *Host) Status() Status { return Status(h.impl().Status()) }

// Status describes a cluster as this node sees it.
type Status struct {
	Cluster   string
	ClusterID string
	Node      NodeID
	// The epoch counts the leaderships of group 0. Epoch is the epoch that this node has applied,
	// and Observed the highest that it has heard of. The two differ while this node catches up.
	Epoch    Epoch
	Observed Epoch
	// Serving says that this node takes requests.
	Serving bool
	Nodes   []NodeStatus
	// Groups are all groups of the cluster. Those without a replica here have no role, term or
	// indexes. Nor have those that have removed this node.
	Groups []GroupStatus
	// Transfers are the snapshots on their way from this node and to it.
	Transfers []Transfer
}

// NodeStatus is one node of the cluster as this node sees it.
type NodeStatus = struct {
	ID NodeID
	// Address is where peers and native clients reach the node, and HTTP is its address for HTTP.
	Address string
	HTTP    string
	// Version is the program version that the node reported at its last start; may be empty.
	Version string
	// State is "up" or "down" for an active member, depending on this node's connection to it.
	// Otherwise it is "listed" (before the first start), "draining", "leaving" or "removed".
	State string
	// Zone is the node's Config.Zone. It is empty until the node has registered it in the catalog.
	Zone string
}

// Transfer is a snapshot on its way to or from a peer.
type Transfer = courier.Transfer

// Transfers returns the snapshots that this node is sending or receiving at present.
func (h *Host) Transfers() []Transfer { return h.impl().Transfers() }

// Replica returns the status of this node's replica of a group, and reports whether there is one.
// It does not wake a group that sleeps because it is idle.
func (h *Host) Replica(id GroupID) (GroupStatus, bool) { return h.impl().Replica(id) }

// Replicas returns the status of each replica on this node.
func (h *Host) Replicas() []GroupStatus { return h.impl().Replicas() }

// AwakeReplicas is like Replicas, but leaves out the replicas that sleep because their group is
// idle. It includes every replica that is out of service, stuck or leaderless.
func (h *Host) AwakeReplicas() []GroupStatus { return h.impl().AwakeReplicas() }

// Totals returns counts of this node's replicas. It reads counters, and so is cheap even with many
// replicas.
func (h *Host) Totals() multiraft.Totals { return h.impl().Totals() }

// Health returns the node's present condition. A node that has become ready can become unhealthy
// again. Health waits for neither disk nor peers.
func (h *Host) Health() Health { return Health(h.impl().Health()) }

// Health describes what is wrong with a node at present. The zero value means that nothing
// is wrong.
//
// Several fields mention a data directory that "went back in time" or was "reverted". That happens
// when an older copy of it is put back, for example from a snapshot of the disk. The node may then
// have forgotten votes and writes, so it takes no part in the cluster.
type Health struct {
	// Alive is nil while the node is alive. It holds an error if the node has failed, or if its
	// Raft loop or its log writer does not respond.
	Alive error
	// Disk holds an error while the disk hangs or is full. It is ErrReverted if the data directory
	// went back in time.
	Disk error
	// SlowDisk is set while the writes to the log are persistently slow. The node still serves, but
	// lets other nodes lead.
	SlowDisk bool
	// Filling is set while the disk has little free space relative to the size of the replicas on
	// it. Replicas are then moved away, if other nodes have more space.
	Filling bool
	// Rebuilding are the groups whose replica on this node is being rebuilt. Each has one voter too
	// few until that replica has caught up. Do not stop another node while there are any.
	Rebuilding []GroupID
	// Behind are the groups in which this node is a voter that lags (GroupStatus.Behind). A group
	// is listed if it has lagged since the node's start, or for ten election timeouts. Do not stop
	// another node while there are any.
	Behind []GroupID
	// Borrowing lists the groups whose replica on this node has lost its state and is fetching a
	// copy from a peer. A keyspace is also listed while the peer prepares the copy, while the
	// replica is rebuilt from it, and during the backoff after a transfer that broke halfway.
	Borrowing []GroupID
	// PeersBehind lists the groups whose replica on this node has lost its state, and has found
	// only peers whose state is too old to repair it.
	PeersBehind []GroupID
	// Leaderless are the groups whose replica on this node has known no leader for ten election
	// timeouts. While the node is Frozen, it also has those that are held (Group.Held).
	Leaderless []GroupID
	// Isolated is set while the node reaches the leader of no group at all, except of held ones.
	Isolated bool
	// Frozen is set while the node has known no leader of group 0 for five election timeouts. Other
	// groups keep working, but no administrative change can be made through this node, and no
	// replica is replaced.
	Frozen bool
	// Awaited are the nodes of the initial cluster that this node, at its first start, has not
	// reached yet.
	Awaited []NodeID
	// BelowFloor is set while the node serves no client, because an older version has left the
	// cluster at too low an upgrade level. The cluster raises that by itself, and this says what
	// it waits for.
	BelowFloor *FloorObstacle
	// Foreign are the members at whose address a node of another cluster answers.
	Foreign []NodeID
	// Reverted are the peers that run but take no part, because their data directory went back
	// in time.
	Reverted []NodeID
	// Refused are the peers that this node refuses, because it knows them by a data directory that
	// has replaced theirs. Refusing are the peers that refuse this node for that reason.
	Refused, Refusing []NodeID
	// Waiting are the nodes that run without the data directory that the cluster knows, and that
	// this node has not admitted, because a group may need that directory for its majority. Restart
	// them on it, or see Host.Recover. A node that waits lists itself.
	Waiting []NodeID
	// Flapping are the peers that keep restarting or losing their connection. This node hands them
	// no leadership until they stay up.
	Flapping []NodeID
	// ReachedByOthers are the nodes that this node is not connected to, although a peer is. They
	// are not replaced as dead. It is empty while the setting replace-after is off.
	ReachedByOthers []NodeID
	// The next three fields come from comparing hashes of the replicas' states (see Comparable).
	//
	// Diverged are the groups whose replica on this node has differed from a majority, and is being
	// rebuilt or has been. A group is listed until its old files are removed from the directory
	// "diverged" in Config.Dir.
	Diverged []GroupID
	// Spared lists the groups whose replica on this node differs from a majority and still serves,
	// because it cannot safely be discarded. The node's log says why, and
	// docs/reference/recovery.md says what to do.
	Spared []GroupID
	// Disputed are the groups with a replica on this node whose replicas differ, and in which no
	// majority agrees on one state.
	Disputed []GroupID
}

// FloorObstacle says what keeps a cluster from raising its upgrade level, and what the operator
// can do about it.
type FloorObstacle = struct{ Why, Next string }

// Reverted returns ErrReverted if the data directory went back in time, as when an older copy of it
// was put back, and nil otherwise. Unlike Health it visits no group, so it is cheap enough to call
// for each request.
func (h *Host) Reverted() error { return h.impl().Reverted() }

// Stats returns the counters.
func (h *Host) Stats() Stats { return Stats(h.impl().Stats()) }

// Stats are a node's counters since its start.
type Stats struct {
	Epoch epoch.Stamp
	// Proposals counts the proposals made at this node, by their outcome.
	Proposals struct{ Applied, NotApplied, Unknown uint64 }
	Engine    multiraft.Stats
	Transport quictransport.Stats
	Log       logstore.Stats
	// Scrub describes the background reads that look for damage on the disk.
	Scrub scrub.Stats
	// Checks describes the comparisons of hashes between replicas.
	Checks    hashcheck.Stats
	Snapshots courier.Stats
	// CommitTimes is a histogram of how long the applied proposals took.
	CommitTimes latency.Counts
}

// DiskUsage returns the size of the data directory's parts. Measuring them takes a walk through all
// files, so a result is reused for a while, and the longer it took, the longer it is reused. A new
// measurement runs in the background. If it does not finish quickly, DiskUsage returns the previous
// result. A closed node starts no measurement. If there is no result yet, all sizes are 0 and Free
// is -1.
func (h *Host) DiskUsage() DiskUsage { return DiskUsage(h.impl().DiskUsage()) }

// DiskUsage is the disk space that a node uses and has left, in bytes. The files that a Durable
// machine keeps in a place of its own are not counted.
type DiskUsage struct {
	// Log, Snapshots and Catalog are the sizes of the Raft log, of the stored and partly received
	// snapshots, and of the catalog's file.
	Log, Snapshots, Catalog int64
	// Free is the free space on the disk of the data directory, or -1 if it is not known.
	Free int64
	// Keyspaces is the size of the keyspaces' files.
	Keyspaces int64
	// Unfinished is the part of Snapshots and Keyspaces in files that are being written to
	// replace others.
	Unfinished int64
	// Evidence is the size of the states that are kept for inspection, because a check has found
	// that a replica differed from its peers.
	Evidence int64
	// Aside is the size of the folders that the node has set aside (see Host.ListAside).
	Aside int64
	// Machines is the size of the directories of the machines of Config.DiskKinds.
	Machines int64
}

// Total returns the disk space that the node uses.
func (u DiskUsage) Total() int64 { return host.DiskUsage(u).Total() }

// Events yields this node's events from this call on, until ctx ends or the node closes. A slow
// consumer loses the oldest events. The second value counts the events lost right before the one
// yielded. The slices in an event are shared, and must not be modified.
func (h *Host) Events(ctx context.Context) iter.Seq2[Event, int] { return h.impl().Events(ctx) }

// Event is something that happened on this node and ends up in its log: one of the types of the
// packages raft/multiraft and snapshotstream/courier.
type Event = any
