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

// The cluster's epoch counts the leaderships of group 0, and each node learns it by applying group
// 0's log. A node is behind if it has heard of an epoch that it has not applied. Other nodes refuse
// its requests until it has caught up. That is the epoch fence.
//
// A node whose replica of a keyspace does not serve normally gets that keyspace's changes from
// other nodes. But if its disk hangs or is full, it cannot apply a new epoch either, and the fence
// refuses all its requests. The node still receives messages from the keyspace's leader, so it does
// not look cut off, and its streams would stay open and silent. This file ends them instead, and
// has requests refused without the usual retries, so that the clients continue at another node.
//
// Two words describe this. A node is stuck if it stays behind. A stuck node is stranded for each
// keyspace whose local replica does not serve.

// errStranded has a code after which clients resume their watches and repeat their reads.
var errStranded = status.Error(codes.Unavailable, "flotilla: this node has fallen behind the cluster and gets no news of the keyspace: use another")

// waitsForCommits reports whether a long-lived method depends on what its keyspace commits later. A
// method that needs no keyspace (nodeLevel) does not, and nor does the download of a snapshot or of
// a range.
func (m *method) waitsForCommits() bool {
	return !m.nodeLevel &&
		m.name != pb.Maintenance_Snapshot_FullMethodName &&
		m.name != pb.KV_RangeStream_FullMethodName
}

// endIfStranded has cancel called if the node turns out to be stranded for c's keyspace. All such
// calls of a keyspace wait on one context, strandedCtx, which endStranded cancels. The caller must
// call stop.
func (c *call) endIfStranded(m *method, cancel context.CancelCauseFunc) (stop func() bool) {
	why := c.whyStranded()
	if m.unary != nil { // Lock or Campaign: lockError makes this an unknown outcome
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

// followEpoch checks once per election timeout whether the node is stuck, and if so ends the
// streams that it cannot feed. Every node is behind for a moment when the epoch rises. So the node
// counts as stuck only if it is found behind twice in a row, at the same applied epoch.
func (s *Server) followEpoch() {
	for was := (*epoch.BehindError)(nil); ticks.Sleep(s.ctx, s.cfg.ElectionTimeout) == nil; {
		now := s.behind()
		stuck := now != nil && was != nil && now.Applied == was.Applied && !s.awaitsGroup0()
		s.stuck.Store(stuck)
		if stuck {
			s.endStranded()
		}
		was = now
	}
}

// awaitsGroup0 reports whether the node's only trouble is that group 0 has no leader. Such a node
// is behind, but does not count as stuck. Group 0's last leader may have announced an epoch that no
// surviving node has applied, and then no peer refuses this node. If some peer has applied that
// epoch, it sends its catalog, and this node catches up.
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

// stranded reports whether the node is stranded for c's keyspace. The call need not have found its
// keyspace yet.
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
