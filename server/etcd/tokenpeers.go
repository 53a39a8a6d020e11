package etcd

import (
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla"
	"flotilla/internal/calls"
	"flotilla/internal/pause"
)

// A token lasts while it is used at any node, because some clients never log in again. Each node tells all others which tokens its
// clients use, so that the knowledge outlives it. A node that has missed this, as by a restart, asks the others before it refuses
// a token. Only digests travel, and nothing is stored or goes through a log.

const (
	// tellPause is the time between two rounds of news. One token is in them once in each retellAfter at most.
	tellPause, retellAfter = time.Second, 30 * time.Second
	// usesPerCall keeps a call far below calls.MaxRequest.
	usesPerCall = 2048
	// askAgainAfter is how long a node is not asked again for the tokens of a keyspace. Its news arrives meanwhile.
	askAgainAfter = 10 * time.Second
)

// tokenUse says how long ago a token was last used, which needs no agreement of clocks.
type tokenUse struct {
	Group      flotilla.GroupID
	Digest     []byte
	IdleMillis uint32
}

type tokenUses struct{ Uses []tokenUse }

var (
	tokenNewsService = calls.NewService("etcd.tokens.used", calls.Record[tokenUses](&callCodec), calls.Empty)
	tokenListService = calls.NewService("etcd.tokens", calls.GroupID, calls.Record[tokenUses](&callCodec))

	errTokenUnknown = status.Error(codes.Unavailable, "flotilla: this node cannot ask another whether the token is still in use: try again")
)

// peers returns the other nodes that are connected.
func (s *Server) peers() []flotilla.NodeID {
	return slices.DeleteFunc(s.host.Reached(), func(id flotilla.NodeID) bool { return id == s.host.NodeID() })
}

// tellTokenUses sends the news until the server closes.
func (s *Server) tellTokenUses() {
	for pause.For(s.life, tellPause) == nil {
		for uses := range slices.Chunk(s.takeTokenNews(), usesPerCall) {
			ctx, cancel := context.WithTimeout(s.life, s.cfg.ElectionTimeout)
			tokenNewsService.Gather(ctx, s.host, s.peers(), tokenUses{uses})
			cancel()
		}
	}
}

func (s *Server) takeTokenNews() (uses []tokenUse) {
	s.mu.RLock()
	all := slices.Collect(maps.Values(s.keyspaces))
	s.mu.RUnlock()
	for _, k := range all {
		uses = append(uses, k.tokens.takeNews(k.id)...)
	}
	return uses
}

func (s *Server) serveTokenNews(_ context.Context, _ flotilla.NodeID, news tokenUses) (calls.None, error) {
	var k *keyspace
	for _, use := range news.Uses {
		if k == nil || k.id != use.Group {
			k, _ = s.keyspaceOf(s.host.View().NameOf(use.Group), use.Group) // nil if it is deleted, or not known here yet
		}
		if k != nil {
			k.tokens.learn(use)
		}
	}
	return calls.None{}, nil
}

func (s *Server) serveTokenList(_ context.Context, _ flotilla.NodeID, id flotilla.GroupID) (tokenUses, error) {
	s.mu.RLock()
	k := s.keyspaces[id]
	s.mu.RUnlock()
	if k == nil {
		return tokenUses{}, nil
	}
	return tokenUses{k.tokens.list(id)}, nil
}

// askForTokens learns which tokens of k the other nodes have in use. It asks for all of them, so that any number of unknown tokens
// cost one call to each node in askAgainAfter. It fails if no node answers although k has voters elsewhere: the client should
// then take its token to another node, and could not log in here anyway.
func (c *call) askForTokens(k *keyspace) error {
	s := c.server
	waiting, cancel := context.WithTimeout(c.ctx, s.cfg.requestTimeout())
	defer cancel()
	if k.asking.Acquire(waiting, 1) != nil {
		return c.waitedTooLong()
	}
	defer k.asking.Release(1)
	if time.Since(k.askedAt) > askAgainAfter {
		k.asked, k.askedAt = nil, time.Now()
	}
	nodes := slices.DeleteFunc(s.peers(), func(id flotilla.NodeID) bool { return slices.Contains(k.asked, id) })
	ctx, stop := context.WithTimeout(s.life, s.cfg.ElectionTimeout) // the answers also serve the calls that wait behind this one
	defer stop()
	heard := len(k.asked) > 0
	for answer := range tokenListService.Each(ctx, s.host, nodes, k.id) {
		heard = heard || answer.Err == nil || flotilla.CodeOf(answer.Err) == flotilla.CodeUnreachable // such a node lacks the service
		for _, use := range answer.Reply.Uses {
			k.tokens.learn(use)
		}
	}
	if g, _ := s.host.View().FindGroup(k.id); !heard && !slices.Equal(g.Voters, []flotilla.NodeID{s.host.NodeID()}) {
		return errTokenUnknown
	}
	k.asked = append(k.asked, nodes...)
	return nil
}
