package server

import (
	"context"
	"errors"
	"time"

	"flotilla/internal/util/backoff"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// redirectPolicy says how to treat an answer that names another node as leader.
type redirectPolicy uint8

const (
	// redirectClient passes the answer on to a native client, which follows it.
	redirectClient redirectPolicy = iota
	// retryHere waits and tries again at this node. It is for requests whose client does not follow
	// redirects.
	retryHere
)

// withLeader calls attempt, and retries while the group has no leader, until ctx ends or
// limits.leaderWait has passed. The Raft loop outlasts an ordinary election itself, but refuses
// before a group's first one, and during a long one. A request that may have had an effect is
// never repeated.
func (s *Server) withLeader(ctx context.Context, r redirectPolicy, attempt func() ([]byte, error)) ([]byte, error) {
	wait := s.limits.leaderWait
	if deadline, ok := ctx.Deadline(); ok {
		// Give up when a quarter of the time is left. A refusal at the deadline would not reach the
		// client, whose outcome would then be unknown.
		wait = min(wait, time.Until(deadline)*3/4)
	}
	giveUpAt := time.Now().Add(wait)
	delays := backoff.New(minLeaderBackoff, maxLeaderBackoff)
	for {
		answer, err := attempt()
		left := time.Until(giveUpAt)
		if !leaderless(err, r) || left <= 0 || syncutil.Sleep(ctx, min(delays.Next(), left)) != nil {
			return answer, err
		}
	}
}

// leaderless reports whether err is a refusal that withLeader should retry: the request had no
// effect, because its group had no leader that could be reached. With redirectClient, that is so
// only if no leader is known. The client deals with the other refusals itself.
func leaderless(err error, r redirectPolicy) bool {
	var e *wire.Error
	if !errors.As(err, &e) {
		return false
	}
	switch e.Code {
	case wire.CodeNoLeader:
		return true
	case wire.CodeNotLeader:
		return r == retryHere || e.Leader == wire.NoNode
	case wire.CodeUnreachable, wire.CodeStaleEpoch: // These clear within a round trip.
		return r == retryHere
	}
	return false
}
