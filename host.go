package flotilla

import (
	"context"
	"iter"

	"flotilla/catalog"
	"flotilla/internal/host"
	"flotilla/internal/host/config"
	"flotilla/quictransport/pki"
	"flotilla/raft/multiraft"
)

// Host is one running node. All methods are safe for concurrent use.
type Host host.Host

func (h *Host) impl() *host.Host { return (*host.Host)(h) }

// Open starts a node and returns while it is still finding its cluster: call WaitReady. Cancelling
// ctx aborts Open, but does not stop a running node. If Open fails, it undoes its work and closes
// cfg.Conn.
func Open(ctx context.Context, cfg Config) (*Host, error) {
	h, err := host.Open(ctx, config.Config(cfg))
	return (*Host)(h), err
}

// WaitReady blocks until Ready is closed. It returns an error if the node fails or is closed first,
// or if ctx ends. A node that has failed since it was ready returns that failure too.
func (h *Host) WaitReady(ctx context.Context) error { return h.impl().WaitReady(ctx) }

// Ready returns a channel that is closed when this node serves and the replicas that it has lost
// vote again. Health names the groups that the node waits for. Lost replicas cannot come back while
// group 0 has no leader, so the node does not wait for them then.
func (h *Host) Ready() <-chan struct{} { return h.impl().Ready() }

// Serving reports whether the node takes requests: it has caught up with group 0, the cluster knows
// this data directory, and the node is neither closing nor failed. If group 0 has no leader but
// another group has, it is enough to have caught up with the peers in reach. A node that rebuilds
// replicas serves before it is ready.
func (h *Host) Serving() bool { return h.impl().Serving() }

// Provisional reports whether the node answers requests although it has not caught up with a leader
// of group 0 since its start. Its catalog may then lack changes of any age.
//
// A node that reaches no leader at all is provisional too. It is not Serving, but it answers the
// requests that need no leader, such as stale reads and a recovery. Provisional is cheap enough to
// call for each request.
func (h *Host) Provisional() bool { return h.impl().Provisional() }

// Failed returns a channel that is closed when the node cannot go on. Either its log or its catalog
// has halted after a failed commit, or the cluster refuses its data directory. Err then says which.
func (h *Host) Failed() <-chan struct{} { return h.impl().Failed() }

// Err returns why the node has failed, or nil if it has not.
func (h *Host) Err() error { return h.impl().Err() }

// Close stops the node gracefully. It refuses new work, then hands over leaderships and finishes
// pending requests until ctx ends. Then it notifies the peers, waits for its goroutines and closes
// its files. The directory can be opened again immediately. Later calls return the first
// call's error.
//
// Close can wait for a machine or a disk that hangs, as in a constructor or a write to the log,
// even after ctx has ended. End the process then.
func (h *Host) Close(ctx context.Context) error { return h.impl().Close(ctx) }

// Kill stops the node abruptly, as kill -9 would, and closes its files. It is meant for tests.
func (h *Host) Kill() error { return h.impl().Kill() }

// NodeID returns this node's id.
func (h *Host) NodeID() NodeID { return h.impl().NodeID() }

// Addr returns the UDP address on which the node listens. If Config.Listen had the port 0, it has
// the port that was chosen.
func (h *Host) Addr() string { return h.impl().Addr() }

// TLS returns the node's certificates. Call Reload on them when the files have changed.
func (h *Host) TLS() *pki.Source { return h.impl().TLS() }

// Group returns a handle on group id. It does not check that the group exists.
func (h *Host) Group(id GroupID) *Group { return (*Group)(h.impl().Group(id)) }

// GroupFor returns the group that key is routed to.
func (h *Host) GroupFor(key []byte) *Group { return (*Group)(h.impl().GroupFor(key)) }

// Groups returns the ids of all groups of the cluster that were not deleted, group 0 first.
func (h *Host) Groups() []GroupID { return h.impl().Groups() }

// WhileLeader runs a job for each group of a kind that this node leads, including the groups that
// are created later. The kind "" is that of Config.NewMachine. Group 0 gets no job, nor does a
// group whose import has not ended.
//
// It calls work in a new goroutine each time that this node becomes a group's leader, and cancels
// work's context once the node learns that it has lost the leadership or that the group is deleted.
// work is called once for each term, so it usually loops until its context ends. On one node, the
// calls for one group do not overlap.
//
// WhileLeader returns when ctx ends, or the node stops or fails, and only after all calls of work
// have returned. It wakes no group, and has no goroutine for a group that another node leads.
//
// Like Group.WhileLeader, this is not a lock: two nodes can briefly run the job of one group.
func (h *Host) WhileLeader(ctx context.Context, kind string, work func(context.Context, *Group)) {
	h.impl().WhileLeader(ctx, kind, func(ctx context.Context, g *host.Group) { work(ctx, (*Group)(g)) })
}

// Keyspace returns the group of the named keyspace. If this node's catalog has the name, no other
// node is asked. Otherwise the catalog is first brought up to date, and ErrNoKeyspace is returned
// if the name is still unknown. A keyspace gets a new group when it is restored, or deleted and
// created again.
func (h *Host) Keyspace(ctx context.Context, name string) (*Group, error) {
	g, err := h.impl().Keyspace(ctx, name)
	return (*Group)(g), err
}

// Admin returns the handle for administering the cluster through this node. Its calls are in no
// audit log, which covers what comes through ports.
func (h *Host) Admin() *Admin { return (*Admin)(h) }

// Administrable returns nil if this node may act for the whole cluster. It returns an
// *epoch.BehindError if the node has heard of a later epoch than it has applied, because its
// catalog is then outdated.
func (h *Host) Administrable() error { return h.impl().Administrable() }

// Epoch returns the epoch that this node has applied.
func (h *Host) Epoch() Epoch { return h.impl().Epoch() }

// MachineVersion returns the version of the program's state machines that every node knows, and
// whose commands may therefore be proposed. Admin.FinalizeUpgrade raises it.
//
// Nodes see it rise at different moments, so a machine must never ask for it. To change what a
// command does, switch at the first command of the new version, and keep that in the state.
func (h *Host) MachineVersion() uint32 { return h.impl().MachineVersion() }

// View returns the catalog as this node has applied it: the nodes, the planned and the actual
// members of each group, and the routing. The result must not be modified, and never changes.
func (h *Host) View() *catalog.View { return h.impl().View() }

// Routing returns the table that assigns each shard of keys to a group. The result must not be
// modified, and never changes.
func (h *Host) Routing() *catalog.Routing { return h.impl().Routing() }

// Topology yields the current view of the catalog, and a newer one after each change of nodes,
// groups or routing, until ctx ends or the node closes. Each view has a higher log index in its
// field Applied than the one before, but views may be skipped. Views are immutable.
func (h *Host) Topology(ctx context.Context) iter.Seq[*catalog.View] {
	return h.impl().Topology(ctx)
}

// Reached returns this node and the peers that it is connected to, sorted.
func (h *Host) Reached() []NodeID { return h.impl().Reached() }

// EtcdAddr returns the Config.EtcdAddr that node last sent to this one, or "". If this node's own
// Config.EtcdAddr is set, it remembers the addresses of the other nodes across a restart.
func (h *Host) EtcdAddr(node NodeID) string { return h.impl().EtcdAddr(node) }

// Follow returns a feed that reports each replica on this node that is created or removed, or whose
// leader or term changes. The feed loses no change. Close it after use.
func (h *Host) Follow() *multiraft.Feed { return h.impl().Follow() }

// Handle sets the handler of a service that nodes reach with Call. Names that begin with
// "flotilla." are reserved.
//
// Each call runs the handler in a goroutine of its own. The handler may block, but must return soon
// after ctx ends. That happens when the caller has given up, or a node is closing. The handler must
// not modify the bytes of its reply after it has returned them.
func (h *Host) Handle(service string, handler func(ctx context.Context, from NodeID, request []byte) ([]byte, error)) {
	h.impl().Handle(service, handler)
}

// Call sends a request of up to 1 MiB to a service of a node, which may be this one, and returns
// the reply. As with a forwarded write, the other node refuses the request if this node's epoch is
// outdated, which means that it has missed a change of group 0's leader. Up to 4,096 calls to one
// node may be under way. However long they take, they leave capacity for forwarded writes.
//
// An error is an *Error, and is one of these:
//   - CodeUnreachable, if the node is not connected or lacks the service.
//   - The handler's own error, if that is an *Error.
//   - CodeUnknownOutcome, if the handler failed with another error, or no reply came.
func (h *Host) Call(ctx context.Context, node NodeID, service string, request []byte) ([]byte, error) {
	return h.impl().Call(ctx, node, service, request)
}

// ReportDamage reports that the stored state of a group's machine is corrupt. It has the same
// effect as if the machine had returned ErrDamaged, or ErrReopen if cause wraps that. It does
// not block.
func (h *Host) ReportDamage(id GroupID, cause error) { h.impl().ReportDamage(id, cause) }

// GiveUpDisks lets nodes join that wait on an empty data directory or on an older copy
// (Health.Waiting), and returns once they have. Call it at a node that has its data, while all
// others run, and only if the old directories are lost for good: restarting the nodes on those
// loses nothing. It leaves alone a node that does not need it, and may be repeated.
//
// If group 0 has no quorum without those directories, it goes on from the best remaining replica,
// and may lose its last changes. Any other group that has lost its majority keeps its remaining
// replicas, but stays without a leader until you call Recover. Recover with Lost.Disks does both
// steps, so prefer it.
func (h *Host) GiveUpDisks(ctx context.Context, nodes ...NodeID) error {
	return h.impl().GiveUpDisks(ctx, nodes...)
}
