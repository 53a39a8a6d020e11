package etcd

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/epoch"
	"flotilla/internal/util/ticks"
	"flotilla/raft/wire"
)

// Each node learns the epoch by applying group 0's log. A node is behind if it has heard of an
// epoch that it has not applied. Other nodes refuse its requests until it has caught up. That is
// the epoch fence.
//
// A replica serves if it is in working order (Condition.Serves). If a node's own replica of a
// keyspace does not serve, the node asks other nodes for that keyspace's changes. But a node whose
// disk hangs or is full cannot apply a new epoch either, so the fence refuses all its requests. The
// node still receives messages from the keyspace's leader, so it does not look cut off, and its
// streams would stay open and silent. The code in this file ends those streams. It also makes
// requests fail without the usual retries, so that the clients continue at another node.
//
// Two words describe this. A node is stuck if it stays behind. A stuck node is stranded for each
// keyspace whose local replica does not serve.

// errStranded is the error of a call at a stranded node. Its code is Unavailable, after which
// etcd's clients resume their watches and repeat their reads.
var errStranded = status.Error(codes.Unavailable, "flotilla: this node has fallen behind the cluster and receives "+
	"no updates of the keyspace: use another")

// waitsForCommits reports whether the long-lived method m waits for future commits of its keyspace,
// as Watch does. The exceptions are the methods that need no keyspace (nodeLevel), and the
// downloads of a snapshot and of a range.
func (m *method) waitsForCommits() bool {
	return !m.nodeLevel &&
		m.name != pb.Maintenance_Snapshot_FullMethodName &&
		m.name != pb.KV_RangeStream_FullMethodName
}

// endIfStranded arranges for cancel to be called if the node becomes stranded for c's keyspace. All
// such calls of a keyspace wait on one context, strandedCtx, which endStranded cancels. The caller
// must call stop when its call ends.
func (c *call) endIfStranded(m *method, cancel context.CancelCauseFunc) (stop func() bool) {
	why := c.whyStranded()
	// The long-lived methods that are not streams are Lock and Campaign. They may have written
	// their key already, so lockError turns "no leader" into a timeout, which tells the client that
	// the outcome is unknown.
	if m.unary != nil {
		why = rpctypes.ErrGRPCNoLeader
	}
	s, k := c.server, c.keyspace
	s.mu.Lock()
	defer s.mu.Unlock()
	if k.strandedCtx == nil {
		k.strandedCtx, k.cancelStranded = context.WithCancel(context.Background())
	}
	return context.AfterFunc(k.strandedCtx, func() { cancel(why) })
}

// followEpoch checks once per election timeout whether the node is stuck, and if so calls
// endStranded. Every node is behind for a moment when the epoch rises. So the node counts as stuck
// only if it is found behind twice in a row, at the same applied epoch.
func (s *Server) followEpoch() {
	var previous *epoch.BehindError
	for ticks.Sleep(s.ctx, s.cfg.ElectionTimeout) == nil {
		current := s.behind()
		behindTwice := current != nil && previous != nil && current.Applied == previous.Applied
		stuck := behindTwice && !s.awaitsGroup0()
		s.stuck.Store(stuck)
		if stuck {
			s.endStranded()
		}
		previous = current
	}
}

// awaitsGroup0 reports whether the node's only trouble is that group 0 has no leader: the node's
// log works, and it reaches the leader of some other group (it is not Isolated).
//
// Such a node may be behind, but it does not count as stuck. It is behind if group 0's last leader
// has announced an epoch that this node has not applied. If no surviving node has applied that
// epoch, no peer refuses this node's requests. If some peer has applied it, that peer sends its
// catalog, and this node catches up.
func (s *Server) awaitsGroup0() bool {
	meta, _ := s.host.Replica(wire.MetadataGroup)
	return meta.Leader == wire.NoNode && s.logWorks() && !s.host.Health().Isolated
}

// behind returns nil if the node has applied the newest epoch that it knows of. Otherwise it
// returns the error with which the host refuses administration for that reason.
func (s *Server) behind() *epoch.BehindError {
	s.mu.RLock()
	defer s.mu.RUnlock()
	e, _ := errors.AsType[*epoch.BehindError](s.administrable())
	return e
}

// stranded reports whether the node is stranded for c's keyspace. If the call has not found its
// keyspace or the keyspace's group yet, it is enough that the node is stuck.
func (c *call) stranded() bool {
	if !c.server.stuck.Load() || c.server.behind() == nil {
		return false
	}
	return c.keyspace == nil || c.keyspace.group == nil || !c.keyspace.group.Condition().Serves()
}

// whyStranded is the error of a read or a stream at a stranded node. A client that has asked to be
// served only with a leader (needsLeader) gets etcd's error for that case.
func (c *call) whyStranded() error {
	if c.needsLeader {
		return rpctypes.ErrGRPCNoLeader
	}
	return errStranded
}

// endStranded ends the calls that have registered with endIfStranded, for each keyspace whose local
// replica does not serve.
func (s *Server) endStranded() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range s.keyspaces {
		if k.strandedCtx != nil && !k.group.Condition().Serves() {
			k.cancelStranded()
			k.strandedCtx = nil
		}
	}
}
