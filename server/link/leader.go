package link

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/record"
	"flotilla/internal/util/backoff"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/voters"
)

// ErrNoLink says that a keyspace follows no source. It is the cause of a flotilla.Error with
// CodeConflict.
var ErrNoLink = errors.New("the keyspace follows no source")

// errInterrupted is what the handler of a leaderService returns if its runner has ended before the
// request had any effect. The caller then sends the request to the next leader's runner instead of
// failing. That is worthwhile because leaderships move in a healthy cluster too, most of all right
// after a keyspace has been copied from its source.
var errInterrupted = errors.New("the keyspace's leader or link has changed")

// isDeposed reports whether the runner no longer leads, so that its checks may have failed for that
// alone. The replica learns of it a moment before the runner's context ends.
func (r *runner) isDeposed() bool {
	replica, _ := r.m.host.Replica(r.id)
	return r.ctx.Err() != nil || replica.Term > r.term || replica.Leader != r.m.host.NodeID()
}

// tooFewVoters explains why a keyspace whose quorum is out of reach has no leader.
const tooFewVoters = "too few voters are reachable: start their nodes, " +
	"or if they are gone for good, use flotilla cluster recover"

var leaderCodec = record.Codec{SkipUnknown: true}

// leaderService is a call from any node to the runner of a keyspace. A keyspace that follows a
// source has a link to it, and the runner does all the work of that link. It runs at the keyspace's
// leader, for one term. Q is the request, and R the reply. The caller needs neither a replica of
// the keyspace nor a quorum of group 0.
//
// The caller sends the request to the node that it takes for the leader. A request must take effect
// at most once, so it is sent again only if it has certainly had no effect:
//   - It has not reached the node, or the node has no runner. callOnce retries these.
//   - The runner has ended before it acted (errInterrupted). call retries this.
type leaderService[Q, R any] struct {
	service peerrpc.Service[leaderRequest[Q], leaderReply[R]]
	// evenIfPaused says that the runner of a suspended keyspace serves the call too.
	evenIfPaused bool
}

type leaderRequest[Q any] struct {
	Group   flotilla.GroupID
	Request Q
}

type leaderReply[R any] struct {
	// Served is false if the node has no runner for the keyspace.
	Served bool
	Reply  R
	// Interrupted is true if the handler has returned errInterrupted.
	Interrupted bool
}

func newLeaderService[Q, R any](name string) leaderService[Q, R] {
	return leaderService[Q, R]{
		service: peerrpc.NewService(
			name,
			peerrpc.Record[leaderRequest[Q]](&leaderCodec),
			peerrpc.Record[leaderReply[R]](&leaderCodec),
		),
	}
}

// whilePaused returns s with evenIfPaused set.
func (s leaderService[Q, R]) whilePaused() leaderService[Q, R] {
	s.evenIfPaused = true
	return s
}

// serve registers handle for the service. The handler's context also ends when the runner does.
func (s leaderService[Q, R]) serve(m *Manager, handle func(*runner, context.Context, Q) (R, error)) {
	s.service.Serve(m.host, func(ctx context.Context, _ flotilla.NodeID, q leaderRequest[Q]) (leaderReply[R], error) {
		// enterIf returns the keyspace's runner if that is on this node, and otherwise nil. It adds
		// this call to r.calls, so the handler must call Done.
		r := m.enterIf(q.Group, s.evenIfPaused)
		if r == nil {
			return leaderReply[R]{}, nil
		}
		defer r.calls.Done()
		ctx, cancel := mergeContexts(ctx, r.ctx)
		defer cancel()
		reply, err := handle(r, ctx, q.Request)
		if errors.Is(err, errInterrupted) {
			return leaderReply[R]{Interrupted: true}, nil
		}
		// Do not pass on CodeUnreachable. The caller would conclude that the handler has not run,
		// and send the request again.
		if flotilla.CodeOf(err) == flotilla.CodeUnreachable {
			err = conflictf("%v", err)
		}
		return leaderReply[R]{Served: true, Reply: reply}, err
	})
}

// call has the runner of keyspace id handle a request, which takes effect at most once.
func (s leaderService[Q, R]) call(ctx context.Context, m *Manager, id flotilla.GroupID, request Q) (none R, _ error) {
	for range maxInterruptions {
		if reply, err := s.callOnce(ctx, m, id, request); !errors.Is(err, errInterrupted) {
			return reply, err
		}
	}
	return none, conflictf("the keyspace's leader keeps changing: see `flotilla status`, and try again")
}

// callOnce sends the request to the keyspace's leader. It retries for up to leaderTimeout while no
// runner gets the request. It gives up earlier if no runner is going to start, because the keyspace
// has no link, has been replaced, is suspended, or has too few voters in reach.
func (s leaderService[Q, R]) callOnce(
	ctx context.Context,
	m *Manager,
	id flotilla.GroupID,
	request Q,
) (none R, _ error) {
	g, _ := m.host.View().FindGroup(id)
	search, cancel := context.WithTimeout(ctx, peerrpc.LeaderWait(&g.Members, m.host.Reached(), leaderTimeout))
	defer cancel()
	delays := backoff.New(2*time.Millisecond, 100*time.Millisecond)
	for {
		leader, err := m.host.Group(id).WaitLeader(search)
		if flotilla.CodeOf(err) == flotilla.CodeNoLeader && voters.OutOfReach(&g.Members, m.host.Reached()) {
			return none, &flotilla.Error{Code: flotilla.CodeNoLeader, Group: id, Detail: tooFewVoters}
		}
		if err != nil {
			return none, err
		}

		reply, err := s.service.Call(ctx, m.host, leader, leaderRequest[Q]{id, request})
		if reply.Interrupted {
			return none, errInterrupted
		}
		// Return if a handler has run, or may have. Only CodeUnreachable proves that a failed call
		// has not arrived.
		if reply.Served || (err != nil && flotilla.CodeOf(err) != flotilla.CodeUnreachable) {
			return reply.Reply, err
		}
		// No runner has got the request.
		if err := m.checkRunnerExpected(search, id, s.evenIfPaused); err != nil {
			return none, err
		}
		if syncutil.Sleep(search, delays.Next()) != nil {
			return none, &flotilla.Error{
				Code:   flotilla.CodeNoLeader,
				Group:  id,
				Detail: "no leader runs the keyspace's link: see `flotilla status`",
			}
		}
	}
}

// checkRunnerExpected returns an error if no runner is going to start for keyspace id, so that
// waiting for one cannot help.
func (m *Manager) checkRunnerExpected(ctx context.Context, id flotilla.GroupID, evenIfPaused bool) error {
	l, _, err := m.node.ReadLink(ctx, id)
	if err == nil && l.State == linkwire.None {
		return &flotilla.Error{Code: flotilla.CodeConflict, Group: id, Cause: ErrNoLink}
	}
	// A group has a FormerName once another group has taken over its name.
	if g, _ := m.host.View().FindGroup(id); g.FormerName != "" && !(evenIfPaused && l.HasOnlyAbortedAttempts()) {
		if g.WasResumed() {
			return conflictf("its link has ended when it was set aside: `flotilla keyspace copy` makes a keyspace without one")
		}
		return conflictf("a newer copy has replaced the keyspace: try again")
	}
	pausedRunnerServes := evenIfPaused && l.MayHaveStrayFence()
	if m.host.View().PausesLink(id) && !pausedRunnerServes {
		return conflictf("the keyspace is suspended, and so is its link: see `flotilla keyspace resume`")
	}
	return nil
}

// conflictf returns an error with CodeConflict. Its text is in Detail, which is passed on to a
// caller at another node.
func conflictf(format string, args ...any) error {
	return &flotilla.Error{Code: flotilla.CodeConflict, Detail: fmt.Sprintf(format, args...)}
}

// mergeContexts returns a context that ends with ctx or with other.
func mergeContexts(ctx, other context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(other, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}
