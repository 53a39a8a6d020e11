package etcd

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/pause"
)

// A node whose replica does not serve gets a keyspace's news from other nodes. But if its disk hangs or is full, it cannot apply
// a new epoch either, and the fence then refuses all its requests. Such a node is stranded. It still hears the keyspace's leader,
// so its streams would stay open and silent. They are ended instead, and their clients go on at another node.

// errStranded has a code after which clients resume their watches.
var errStranded = status.Error(codes.Unavailable, "flotilla: this node has fallen behind the cluster and gets no news of the keyspace: use another")

// waitsForNews reports whether a lasting method depends on what its keyspace commits later. A download does not.
func (m *method) waitsForNews() bool {
	return !m.ofNode && m.name != pb.Maintenance_Snapshot_FullMethodName && m.name != pb.KV_RangeStream_FullMethodName
}

// endIfStranded has cancel called if the node turns out to be stranded for c's keyspace. The caller must call stop.
func (c *call) endIfStranded(m *method, cancel context.CancelCauseFunc) (stop func() bool) {
	why := errStranded
	if c.needsLeader || m.unary != nil { // for Lock and Campaign, claimOutcome turns it into an unknown outcome
		why = rpctypes.ErrGRPCNoLeader
	}
	s, k := c.server, c.keyspace
	s.mu.Lock()
	defer s.mu.Unlock()
	if k.informed == nil {
		k.informed, k.strand = context.WithCancel(context.Background())
	}
	return context.AfterFunc(k.informed, func() { cancel(why) })
}

// followEpoch ends the streams of stranded keyspaces. Every node is behind for a moment when the epoch rises, so that counts only
// if it is found twice in a row.
func (s *Server) followEpoch() {
	for was := false; pause.For(s.life, s.cfg.ElectionTimeout) == nil; {
		behind := s.host.Administrable() != nil
		if behind && was {
			s.endStranded()
		}
		was = behind
	}
}

func (s *Server) endStranded() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range s.keyspaces {
		if k.informed != nil && !k.group.Condition().Serves() {
			k.strand()
			k.informed = nil
		}
	}
}
