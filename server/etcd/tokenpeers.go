package etcd

import (
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla"
	"flotilla/internal/util/fair"
	"flotilla/internal/util/readahead"
	"flotilla/internal/util/ticks"
	"flotilla/quictransport/peerrpc"
)

// A client gets a token when it logs in. The token expires after tokenTTL without use, and a use at
// any node counts, because some clients never log in again. So the nodes must know of each
// other's uses:
//   - Each node announces to all others which tokens its clients use, so that the knowledge
//     outlives that node.
//   - A node that starts fetches what the others know.
//   - A node asks the others again before it refuses a token.
//
// k.tokens is what this node knows of a keyspace's tokens. Only digests of tokens travel, and
// nothing is stored or goes through a log.

const (
	// announceInterval is the time between two rounds of announcements. reannounceAfter is the
	// least time between two announcements of the same token.
	announceInterval, reannounceAfter = time.Second, 30 * time.Second
	// usesPerCall keeps a call far below peerrpc.MaxRequest.
	usesPerCall = 2048
	// askAgainAfter is how long this node waits before it asks a peer again for the tokens of a
	// keyspace. In the meantime it learns of new uses from that peer's announcements.
	askAgainAfter = 10 * time.Second
	// While a peer does not answer, a token that looks expired cannot be refused, because that peer
	// may have seen it in use. This node stops waiting for the peer once it has failed
	// unreachableTries times in a row, over more than unreachableAfter.
	unreachableAfter, unreachableTries = 5 * time.Second, 3
	// fetchInterval is how often a node that has just started looks for nodes whose tokens it has
	// yet to fetch.
	fetchInterval = 200 * time.Millisecond
	// tokenFetches is the most keyspaces whose tokens such a node fetches at a time.
	tokenFetches = 16
)

// tokenUse says how long ago a token was last used. Unlike a point in time, that does not depend on
// the nodes' clocks agreeing.
type tokenUse struct {
	Group      flotilla.GroupID
	Digest     []byte
	IdleMillis uint32
}

type tokenUses struct{ Uses []tokenUse }

// tokenGroups lists the keyspaces for which a node remembers at least one token.
type tokenGroups struct{ Groups []flotilla.GroupID }

var (
	tokenGroupsService = peerrpc.NewService(
		"etcd.tokens.groups", peerrpc.Empty, peerrpc.Record[tokenGroups](&callCodec),
	)
	tokenAnnounceService = peerrpc.NewService("etcd.tokens.used", peerrpc.Record[tokenUses](&callCodec), peerrpc.Empty)
	tokenListService     = peerrpc.NewService("etcd.tokens", peerrpc.GroupID, peerrpc.Record[tokenUses](&callCodec))

	errTokenUnknown = status.Error(codes.Unavailable, "flotilla: this node cannot ask another whether the token is still in use: try again")
)

// peers returns the other nodes that are connected.
func (s *Server) peers() []flotilla.NodeID {
	return slices.DeleteFunc(s.host.Reached(), func(id flotilla.NodeID) bool {
		return id == s.host.NodeID()
	})
}

// announceTokenUses sends the announcements until the server closes.
func (s *Server) announceTokenUses() {
	for ticks.Sleep(s.ctx, announceInterval) == nil {
		for uses := range slices.Chunk(s.takeTokenAnnouncements(), usesPerCall) {
			ctx, cancel := context.WithTimeout(s.ctx, s.cfg.ElectionTimeout)
			tokenAnnounceService.Gather(ctx, s.host, s.peers(), tokenUses{uses})
			cancel()
		}
	}
}

func (s *Server) takeTokenAnnouncements() (uses []tokenUse) {
	s.mu.RLock()
	all := slices.Collect(maps.Values(s.keyspaces))
	s.mu.RUnlock()
	for _, k := range all {
		uses = append(uses, k.tokens.takeAnnouncements(k.id)...)
	}
	return uses
}

func (s *Server) serveTokenAnnouncement(
	_ context.Context,
	_ flotilla.NodeID,
	announcement tokenUses,
) (peerrpc.None, error) {
	var k *keyspace
	for _, use := range announcement.Uses {
		if k == nil || k.id != use.Group {
			// k becomes nil if the keyspace is deleted, or not known here yet.
			k, _ = s.keyspaceOf(s.host.View().NameOf(use.Group), use.Group)
		}
		if k != nil {
			k.tokens.learn(use)
		}
	}
	return peerrpc.None{}, nil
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

func (s *Server) serveTokenGroups(context.Context, flotilla.NodeID, peerrpc.None) (reply tokenGroups, _ error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for id, k := range s.keyspaces {
		if !k.tokens.isEmpty() {
			reply.Groups = append(reply.Groups, id)
		}
	}
	return reply, nil
}

// fetchTokenUses asks each peer once, when it connects, for the token uses from before this node's
// start. Otherwise a rolling restart between two uses of a token would leave no node that knows the
// token. fetchTokenUses returns after tokenTTL, when those uses have expired anyway.
func (s *Server) fetchTokenUses() {
	fetching, stop := context.WithTimeout(s.ctx, tokenTTL)
	defer stop()
	// left maps each peer that has listed its keyspaces to those whose tokens are still to be
	// fetched. A peer that is done keeps an empty entry, so that it is not asked again.
	left := map[flotilla.NodeID][]flotilla.GroupID{}
	for ticks.Sleep(fetching, fetchInterval) == nil {
		s.fetchFromNewPeers(fetching, left)
		for _, node := range s.peers() {
			if len(left[node]) > 0 {
				left[node] = s.fetchTokensFrom(node, left[node])
			}
		}
	}
}

// fetchFromNewPeers asks each peer that has no entry in left for its keyspaces, and fetches their
// tokens. A peer that answers gets an entry, with the keyspaces that must be tried again.
func (s *Server) fetchFromNewPeers(ctx context.Context, left map[flotilla.NodeID][]flotilla.GroupID) {
	nodes := slices.DeleteFunc(s.peers(), func(id flotilla.NodeID) bool {
		_, listed := left[id]
		return listed
	})
	ctx, cancel := context.WithTimeout(ctx, s.cfg.ElectionTimeout)
	for answer := range tokenGroupsService.Each(ctx, s.host, nodes, peerrpc.None{}) {
		// A node that lacks the service has no tokens, and is not asked again.
		if answer.Err == nil || s.lacksService(answer.Node, answer.Err) {
			left[answer.Node] = s.fetchTokensFrom(answer.Node, answer.Reply.Groups)
		}
	}
	cancel()
}

// fetchTokensFrom asks node for its tokens of the given keyspaces, and records them. It returns the
// keyspaces that must be tried again later.
func (s *Server) fetchTokensFrom(node flotilla.NodeID, groups []flotilla.GroupID) (left []flotilla.GroupID) {
	var known []*keyspace
	for _, id := range groups {
		k, err := s.keyspaceOf(s.host.View().NameOf(id), id)
		if err != nil { // this node's catalog may be behind
			left = append(left, id)
			continue
		}
		known = append(known, k)
	}

	fetch := func(ctx context.Context, i int) (tokenUses, error) {
		ctx, cancel := context.WithTimeout(ctx, s.cfg.requestTimeout())
		defer cancel()
		return tokenListService.Call(ctx, s.host, node, known[i].id)
	}
	rest := known
	for reply, err := range readahead.InOrder(s.ctx, len(known), tokenFetches, fetch) {
		k := rest[0]
		rest = rest[1:]
		if err != nil {
			// Stop for now. Put this keyspace last, so that it does not block the others next time.
			for _, other := range rest {
				left = append(left, other.id)
			}
			return append(left, k.id)
		}
		for _, use := range reply.Uses {
			k.tokens.learn(use)
		}
	}
	return left
}

// lacksService reports whether err comes from a node that does not offer the token services,
// because it has no etcd port. A call to such a node fails with CodeUnreachable although the node
// is connected.
func (s *Server) lacksService(node flotilla.NodeID, err error) bool {
	return flotilla.CodeOf(err) == flotilla.CodeUnreachable && slices.Contains(s.peers(), node)
}

// tokenLookup tracks which peers this node has recently asked for the tokens of one keyspace, and
// which of them have failed to answer.
type tokenLookup struct {
	// gate admits one call of usedElsewhere at a time, and guards the other fields.
	gate *fair.Gate
	// donePeers are the peers that need not be asked again in the current period, because they have
	// answered or have failed too often. periodStart is the start of that period. After
	// askAgainAfter, a new period begins with an empty list.
	donePeers   []flotilla.NodeID
	periodStart time.Time
	// failures has the nodes that did not answer when they were last asked.
	failures map[flotilla.NodeID]failureSeries
}

// failureSeries describes the lookups that a node has failed in a row.
type failureSeries struct {
	first, last time.Time
	count       int
}

// usedElsewhere reports whether the token with the digest d is still valid because it was recently
// used at another node. It asks the peers for all tokens of k, so that any number of unknown tokens
// cost only one call to each peer per askAgainAfter.
//
// Some clients take a refused token as final. So usedElsewhere returns an error instead of false
// while it cannot be sure, which is in two cases:
//   - A connected node has not answered, and has not failed often enough to be left out.
//   - No node is connected, although k has voters elsewhere.
func (c *call) usedElsewhere(k *keyspace, d tokenDigest) (bool, error) {
	if k.tokens.isLive(d) {
		return true, nil
	}
	s, lookup := c.server, &k.tokenLookup
	waiting, cancel := context.WithTimeout(c.ctx, s.cfg.requestTimeout())
	defer cancel()
	if lookup.gate.Acquire(waiting, 1) != nil {
		return false, c.waitedTooLong()
	}
	defer lookup.gate.Release(1)
	if time.Since(lookup.periodStart) > askAgainAfter {
		lookup.donePeers, lookup.periodStart = nil, time.Now()
	}

	// Ask the peers, unless the call that had the gate before this one has learned of the token.
	// complete is false if a peer's answer is still outstanding.
	complete := k.tokens.isLive(d) || s.askForTokens(k)
	g, _ := s.host.View().FindGroup(k.id)
	if k.tokens.isLive(d) {
		return true, nil
	}
	if !complete {
		return false, errTokenUnknown
	}
	noPeerConnected := len(lookup.donePeers) == 0
	onlyVoterIsHere := slices.Equal(g.Voters, []flotilla.NodeID{s.host.NodeID()})
	if noPeerConnected && !onlyVoterIsHere {
		return false, errTokenUnknown
	}
	return false, nil
}

// askForTokens asks the connected peers that are not in lookup.donePeers for their tokens of k. It
// reports whether all of them are in that list afterwards. The caller holds the lookup's gate.
func (s *Server) askForTokens(k *keyspace) (complete bool) {
	lookup := &k.tokenLookup
	nodes := slices.DeleteFunc(s.peers(), func(id flotilla.NodeID) bool {
		return slices.Contains(lookup.donePeers, id)
	})
	// Use the server's context, because the responses also serve the calls that wait behind
	// this one.
	ctx, cancel := context.WithTimeout(s.ctx, s.cfg.ElectionTimeout)
	defer cancel()

	complete = true
	for answer := range tokenListService.Each(ctx, s.host, nodes, k.id) {
		for _, use := range answer.Reply.Uses {
			k.tokens.learn(use)
		}
		if lookup.recordReply(answer.Node, answer.Err == nil || s.lacksService(answer.Node, answer.Err)) {
			lookup.donePeers = append(lookup.donePeers, answer.Node)
		} else {
			complete = false
		}
	}
	return complete
}

// recordReply records whether a node has answered, and reports whether the wait for it is over.
func (lookup *tokenLookup) recordReply(node flotilla.NodeID, answered bool) bool {
	if answered {
		delete(lookup.failures, node)
		return true
	}
	if lookup.failures == nil {
		lookup.failures = map[flotilla.NodeID]failureSeries{}
	}
	f, now := lookup.failures[node], time.Now()
	// If the node has not failed recently, a new series begins.
	if now.Sub(f.last) > tokenTTL {
		f = failureSeries{first: now}
	}
	f.last, f.count = now, f.count+1
	lookup.failures[node] = f
	return f.count >= unreachableTries && now.Sub(f.first) > unreachableAfter
}
