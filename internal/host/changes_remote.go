package host

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/internal/format/level"
	"flotilla/internal/format/record"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// A reader of the change feed waits at another node with a long poll: a call that is answered when
// there is something to read. The readers of a group that stand at one cursor share a call. Any
// number of long polls may be answered at once, so their replies are small. The reader fetches a
// larger batch with a second call, and only a few of those are under way.
const (
	// maxLongPolls bounds the long polls at one peer, to leave most of the budget for calls to
	// other services. Beyond it, readers ask again once in each election timeout.
	maxLongPolls = peerrpc.PerPeer / 4
	// longPollBytes bounds the entries in the reply to a long poll, so that it is not parked.
	longPollBytes = peerrpc.MaxInlineBytes - 1<<10
	// maxBatchFetches bounds the other calls to one peer. With entries of 4 MiB, their replies take
	// an eighth of what the peer may park.
	maxBatchFetches = 16
	// batchFetchTimeout ends such a call if the peer's disk hangs.
	batchFetchTimeout = time.Minute
)

// changesService asks a node for the entries of its replica after a cursor. To a request with Wait,
// it answers foundEntries without any entries if they exceed longPollBytes.
var changesService = peerrpc.NewService(
	"flotilla.changes",
	peerrpc.Record[changesRequest](new(record.Codec)),
	peerrpc.Record[changesReply](new(record.Codec)),
)

// errNoLongPoll is the cause of a refusal to wait at a peer that has maxLongPolls already.
var errNoLongPoll = errors.New("too many readers are waiting at that node")

// feedLimits holds a token for each call of changesService that is under way to one peer.
type feedLimits struct{ longPolls, batchFetches chan struct{} }

func (h *Host) feedLimitsOf(node NodeID) *feedLimits {
	limits, found := h.feedLimits.Load(node)
	if !found {
		limits, _ = h.feedLimits.LoadOrStore(node, &feedLimits{
			longPolls:    make(chan struct{}, maxLongPolls),
			batchFetches: make(chan struct{}, maxBatchFetches),
		})
	}
	return limits.(*feedLimits)
}

// readRemoteReplica is readLocalReplica with Wait, for the replica at another node.
func (h *Host) readRemoteReplica(ctx context.Context, node NodeID, request changesRequest) (changesReply, error) {
	limits := h.feedLimitsOf(node)
	select {
	case limits.longPolls <- struct{}{}:
		poll := request
		poll.Wait = true
		reply, err := changesService.Call(ctx, h.calls, node, poll)
		<-limits.longPolls
		if reply.Finding != foundEntries || len(reply.Entries) > 0 {
			return reply, err
		}
	default:
	}

	select {
	case limits.batchFetches <- struct{}{}:
		defer func() { <-limits.batchFetches }()
	case <-ctx.Done():
		return changesReply{}, context.Cause(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, batchFetchTimeout)
	defer cancel()
	reply, err := changesService.Call(ctx, h.calls, node, request)
	if reply.Finding == foundEnd {
		return changesReply{}, &Error{Code: wire.CodeOverloaded, Group: request.After.Group, Cause: errNoLongPoll}
	}
	return reply, err
}

// serveChanges answers changesService. It holds no log for the caller.
func (h *Host) serveChanges(ctx context.Context, _ NodeID, request changesRequest) (changesReply, error) {
	g := h.Group(request.After.Group)
	if !request.Wait {
		reply, err := g.readLocalReplica(ctx, request, batchBytes)
		if reply.Finding == foundEnd && !g.keepsUp() {
			return changesReply{}, g.notKeepingUp()
		}
		return reply, err
	}

	// Read beyond the limit, to learn whether a second call would get much more.
	reply, err := g.readLocalReplica(ctx, request, 4*longPollBytes)
	size := 0
	for i := range reply.Entries {
		size += reply.Entries[i].Size()
	}
	if size > longPollBytes {
		reply.Entries = nil
	}
	return reply, err
}

// predatesFeed reports whether a peer runs a release that serves neither QueryAt nor Changes.
func (h *Host) predatesFeed(node NodeID) bool {
	profile, generation := h.transport.Profile(node)
	// A peer that is not connected may be restarting with a newer release.
	return generation != 0 && level.Level(profile.Level) < level.Version11 && h.isConnected(node)
}

func needsUpgrade(node NodeID) string {
	return fmt.Sprintf("node %d must be upgraded to 0.11 to serve the change feed", node)
}

// checkFeedIsServed returns an error if all replicas of the group are on nodes that predate the
// feed. Waiting would not help then.
func (g *Group) checkFeedIsServed() error {
	others := otherReplicas(g.host.View(), g.id)
	mayServe := func(node NodeID) bool { return !g.host.predatesFeed(node) }
	entry, _ := g.host.View().PeekGroup(g.id)
	if len(others) == 0 || entry.Hosted(g.host.NodeID()) || slices.ContainsFunc(others, mayServe) {
		return nil
	}
	return &Error{Code: wire.CodeConflict, Group: g.id, Detail: needsUpgrade(others[0])}
}
