package etcd

import (
	"context"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"flotilla"
)

// Proposer proposes a command to a keyspace's log.
type Proposer = func(context.Context, *flotilla.Group, []byte) (flotilla.Result, error)

// SetProposer replaces the server's Proposer. Call it before the first request.
func (s *Server) SetProposer(p Proposer) { s.propose = p }

// BeforeEachHash has f called before a password is compared with its hash. Call it before the
// first login.
func (s *Server) BeforeEachHash(f func()) {
	compare := s.compareHash
	s.compareHash = func(hash, password []byte) error {
		f()
		return compare(hash, password)
	}
}

// InFlight adds up the requests, streams and bytes that clients hold.
func (s *Server) InFlight() int64 {
	u := &s.usage
	return u.requests.amount.Load() + u.streams.amount.Load() + u.requestBytes.amount.Load() +
		u.unread.amount.Load() + u.unreadLists.amount.Load()
}

// Placeholders returns the number of placeholder keyspaces.
func (s *Server) Placeholders() (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, byRights := range s.placeholders {
		n += len(byRights)
	}
	return n
}

// EndStranded does what a node does that stays behind the cluster's epoch.
func (s *Server) EndStranded() { s.endStranded() }

// SetEpochCheck has the server call f in place of Host.Administrable.
func (s *Server) SetEpochCheck(f func() error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.administrable = f
}

// Method is a call that the server offers. Path and Request are zero if the gateway does not
// have it.
type Method struct {
	Name, Path string
	Request    proto.Message
}

// Methods returns all calls, sorted by name.
func Methods() (all []Method) {
	byName := methodsByName()
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		m := Method{Name: name, Request: byName[name].request}
		if paths := byName[name].paths; paths != nil {
			m.Path = paths[0]
		}
		all = append(all, m)
	}
	return all
}

// SetAnonymousCapacity sets how many connections may wait to be let in.
func (s *Server) SetAnonymousCapacity(n int) {
	s.listener.mu.Lock()
	defer s.listener.mu.Unlock()
	s.listener.maxAnonymous = n
}

// AgeTokens has the server recheck every token at its next use.
func (s *Server) AgeTokens() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range s.keyspaces {
		k.tokens.mu.Lock()
		for d, last := range k.tokens.times {
			k.tokens.times[d] = tokenTimes{used: last.used}
		}
		k.tokens.mu.Unlock()
	}
}
