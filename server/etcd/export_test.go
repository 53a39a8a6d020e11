package etcd

import (
	"context"

	"flotilla"
)

// Proposer is the way of a command into a keyspace's log.
type Proposer = func(context.Context, *flotilla.Group, []byte) (flotilla.Result, error)

// ProposeThrough replaces that way. Call it before the first request.
func (s *Server) ProposeThrough(p Proposer) { s.propose = p }

// Held adds up the requests, streams and bytes that clients hold.
func (s *Server) Held() int64 {
	u := &s.usage
	return u.requests.amount.Load() + u.streams.amount.Load() + u.requestBytes.amount.Load() + u.unread.amount.Load() + u.unreadLists.amount.Load()
}

// EndStranded does what a node does that stays behind the cluster's epoch.
func (s *Server) EndStranded() { s.endStranded() }

// AskForEpoch has the server call f in place of Host.Administrable.
func (s *Server) AskForEpoch(f func() error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.administrable = f
}
