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
	"flotilla/internal/fair"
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
	// doubtFor is how long a node that does not answer can keep a client with an expired token from being told to log in.
	doubtFor = 5 * time.Second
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

// tokenInquiry is what a node remembers of asking the others for the tokens of one keyspace.
type tokenInquiry struct {
	// turn admits one call of usedElsewhere at a time, and guards the other fields.
	turn *fair.Gate
	// settled are the nodes that have answered since began, or that are no longer waited for.
	settled []flotilla.NodeID
	began   time.Time
	// firstFailure and lastFailure span the current series of inquiries that a node has not answered.
	firstFailure, lastFailure time.Time
}

// usedElsewhere reports whether another node has a token in use. It asks for all tokens of k, so that any number of unknown ones
// cost one call to each node in askAgainAfter.
//
// Some clients take a refusal as final. So it fails instead while a connected node has not answered, for up to doubtFor, and while
// no node is connected although k has voters elsewhere.
func (c *call) usedElsewhere(k *keyspace, d tokenDigest) (bool, error) {
	if k.tokens.lives(d) {
		return true, nil
	}
	s, q := c.server, &k.inquiry
	waiting, cancel := context.WithTimeout(c.ctx, s.cfg.requestTimeout())
	defer cancel()
	if q.turn.Acquire(waiting, 1) != nil {
		return false, c.waitedTooLong()
	}
	defer q.turn.Release(1)
	if time.Since(q.began) > askAgainAfter {
		q.settled, q.began = nil, time.Now()
	}
	complete := k.tokens.lives(d) || s.askForTokens(k)
	g, _ := s.host.View().FindGroup(k.id)
	switch {
	case k.tokens.lives(d):
		return true, nil
	case !complete, len(q.settled) == 0 && !slices.Equal(g.Voters, []flotilla.NodeID{s.host.NodeID()}):
		return false, errTokenUnknown
	}
	return false, nil
}

// askForTokens asks the nodes that are not settled, and reports whether all are now. The caller has the inquiry's turn.
func (s *Server) askForTokens(k *keyspace) (complete bool) {
	q := &k.inquiry
	nodes := slices.DeleteFunc(s.peers(), func(id flotilla.NodeID) bool { return slices.Contains(q.settled, id) })
	ctx, cancel := context.WithTimeout(s.life, s.cfg.ElectionTimeout) // the answers also serve the calls that wait behind this one
	defer cancel()
	complete = true
	for answer := range tokenListService.Each(ctx, s.host, nodes, k.id) {
		for _, use := range answer.Reply.Uses {
			k.tokens.learn(use)
		}
		lacksService := flotilla.CodeOf(answer.Err) == flotilla.CodeUnreachable && slices.Contains(s.peers(), answer.Node)
		if answer.Err == nil || lacksService || q.noteFailure() > doubtFor {
			q.settled = append(q.settled, answer.Node)
		} else {
			complete = false
		}
	}
	return complete
}

// noteFailure returns for how long inquiries have been failing.
func (q *tokenInquiry) noteFailure() time.Duration {
	if time.Since(q.lastFailure) > tokenLife {
		q.firstFailure = time.Now()
	}
	q.lastFailure = time.Now()
	return time.Since(q.firstFailure)
}
