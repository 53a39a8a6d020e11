package etcd

import (
	"context"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla/internal/util/ticks"
	"flotilla/raft/wire"
)

// leaderCheck watches for the loss of a keyspace's leader, on behalf of the streams whose clients
// have set etcd's header "hasleader". Such clients prefer an error to waiting at a node without a
// leader. All such streams of the keyspace share one goroutine.
type leaderCheck struct {
	mu      sync.Mutex
	streams int
	// ctx ends when the leader is lost or the last stream leaves.
	ctx context.Context
	end context.CancelCauseFunc
}

// leaderContext returns a context that ends with the keyspace k, or when k has been leaderless for
// a while. When its stream ends, the caller must call k.leaderCheck.leave.
func (s *Server) leaderContext(k *keyspace) context.Context {
	l := &k.leaderCheck
	l.mu.Lock()
	defer l.mu.Unlock()
	l.streams++
	// No check is running, so start one. It looks for the leader once per election timeout.
	if l.ctx == nil || l.ctx.Err() != nil {
		ctx, end := context.WithCancelCause(k.ctx)
		l.ctx, l.end = ctx, end
		s.running.Go(func() {
			for ticks.Sleep(ctx, s.cfg.ElectionTimeout) == nil {
				err := s.guard.Do(k.id, panicLabelRequest, func() error {
					return s.checkLeader(ctx, k)
				})
				if err != nil {
					end(err)
				}
			}
		})
	}
	return l.ctx
}

func (l *leaderCheck) leave() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.streams--
	if l.streams == 0 {
		l.end(nil)
	}
}

// checkLeader fails if this node finds no leader of k in the time that an election may take.
func (s *Server) checkLeader(ctx context.Context, k *keyspace) error {
	if r, here := s.host.Replica(k.id); here && r.Err == nil && r.Leader != wire.NoNode && !k.group.Held() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.cfg.leaderWait())
	defer cancel()
	_, err := k.group.WaitLeader(ctx)
	if wire.CodeOf(err) == wire.CodeNoLeader {
		return rpctypes.ErrGRPCNoLeader
	}
	return statusOf(err)
}
