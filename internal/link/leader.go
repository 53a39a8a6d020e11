package link

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla"
	"flotilla/internal/calls"
	"flotilla/internal/linkwire"
	"flotilla/internal/pause"
	"flotilla/internal/record"
)

// ErrNoLink says that a keyspace has no link. It comes with CodeConflict.
var ErrNoLink = errors.New("the keyspace follows no source")

var leaderCodec = record.Codec{SkipUnknown: true}

// leaderService is a call from any node to the runner of a keyspace. It needs neither a replica at the caller nor group 0.
type leaderService[Q, R any] struct {
	service calls.Service[leaderRequest[Q], leaderReply[R]]
}

type leaderRequest[Q any] struct {
	Group   flotilla.GroupID
	Request Q
}

type leaderReply[R any] struct {
	// Served is false if the node has no runner for the keyspace.
	Served bool
	Reply  R
}

func newLeaderService[Q, R any](name string) leaderService[Q, R] {
	return leaderService[Q, R]{calls.NewService(name, calls.Record[leaderRequest[Q]](&leaderCodec), calls.Record[leaderReply[R]](&leaderCodec))}
}

// serve has handle answer the service. Its context also ends with the runner.
func (s leaderService[Q, R]) serve(m *Manager, handle func(*runner, context.Context, Q) (R, error)) {
	s.service.Serve(m.host, func(ctx context.Context, _ flotilla.NodeID, q leaderRequest[Q]) (leaderReply[R], error) {
		r := m.enter(q.Group)
		if r == nil {
			return leaderReply[R]{}, nil
		}
		defer r.calls.Done()
		ctx, cancel := during(ctx, r.life)
		defer cancel()
		reply, err := handle(r, ctx, q.Request)
		if flotilla.CodeOf(err) == flotilla.CodeUnreachable { // the caller would take it that the handler has not run
			err = conflictf("%v", err)
		}
		return leaderReply[R]{true, reply}, err
	})
}

// call has the runner of keyspace id handle a request, at most once. It waits up to leaderPatience for there to be a runner.
func (s leaderService[Q, R]) call(ctx context.Context, m *Manager, id flotilla.GroupID, request Q) (none R, _ error) {
	search, cancel := context.WithTimeout(ctx, leaderPatience)
	defer cancel()
	for delay := 2 * time.Millisecond; ; delay = min(2*delay, 100*time.Millisecond) {
		leader, err := m.host.Group(id).WaitLeader(search)
		if err != nil {
			return none, err
		}
		reply, err := s.service.Call(ctx, m.host, leader, leaderRequest[Q]{id, request})
		if reply.Served || err != nil && flotilla.CodeOf(err) != flotilla.CodeUnreachable {
			return reply.Reply, err
		}
		if l, _, err := m.node.ReadLink(search, id); err == nil && l.State == linkwire.None {
			return none, &flotilla.Error{Code: flotilla.CodeConflict, Group: id, Cause: ErrNoLink}
		}
		if m.host.View().IsSuspended(id) {
			return none, conflictf("the keyspace is suspended, and so is its link: see `flotilla keyspace resume`")
		}
		if pause.For(search, delay) != nil {
			return none, &flotilla.Error{Code: flotilla.CodeNoLeader, Group: id, Detail: "no leader runs the keyspace's link: see `flotilla status`"}
		}
	}
}

// conflictf returns a refusal whose text reaches a caller at another node.
func conflictf(format string, args ...any) error {
	return &flotilla.Error{Code: flotilla.CodeConflict, Detail: fmt.Sprintf(format, args...)}
}

// during returns a context that ends with ctx or with life.
func during(ctx, life context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(life, cancel)
	return ctx, func() { stop(); cancel() }
}
