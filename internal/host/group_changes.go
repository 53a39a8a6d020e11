package host

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"flotilla/internal/host/feed"
	"flotilla/internal/util/backoff"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// This file follows a group's log for Group.Changes, and decides which replica to read
// (DESIGN.md#the-change-feed). changes_replica.go has what one replica answers, and
// changes_remote.go the calls to other nodes.

// These count election timeouts.
const (
	// stalledElections is when a reader that no replica can serve is reported in the log.
	stalledElections = 30
	// absentElections is how long a reader waits for a replica that is away, if those that answer
	// have dropped the entries. It covers a restart. A longer wait would let one lost node stop the
	// reader, who can always load the state again.
	absentElections = 5
)

// errDroppedInReach marks a round in which only a replica that is away may have the entries.
var errDroppedInReach = errors.New("the other replicas have dropped the entries")

// Changes yields the commands of each committed entry after a cursor, and waits for more. Each
// Change belongs to the caller, except for the commands' Data.
func (g *Group) Changes(ctx context.Context, after feed.Cursor) iter.Seq2[feed.Change, error] {
	return func(yield func(feed.Change, error) bool) {
		err := g.follow(ctx, after, func(change feed.Change) bool { return yield(change, nil) })
		if err != nil {
			yield(feed.Change{}, err)
		}
	}
}

// follow passes each entry with commands to visit. It returns nil only if visit returns false.
func (g *Group) follow(caller context.Context, after feed.Cursor, visit func(feed.Change) bool) error {
	ctx, cancel := g.host.whileRunning(caller)
	defer cancel()
	mark, known := g.host.clusterMark(ctx)
	if !known {
		return g.endedError(caller)
	}
	if after == (feed.Cursor{}) {
		after = feed.Cursor{Group: g.id, Cluster: mark}
	}
	if after.Cluster != mark {
		return fmt.Errorf("group %d: the cursor %v is from another cluster, or from before a restore: %w",
			g.id, after, wire.ErrCompacted)
	}
	if after.Group != g.id {
		return &Error{
			Code:   wire.CodeBadRequest,
			Group:  g.id,
			Detail: fmt.Sprintf("the cursor %v is of group %d", after, after.Group),
			// A name that is used again has another group, and its readers must begin again too.
			Cause: wire.ErrCompacted,
		}
	}
	reader := g.host.feedReaders.Open(after)
	defer reader.Close()

	source := wire.NoNode
	for ctx.Err() == nil {
		batch, err := reader.Next(ctx, after, func() (*feed.Batch, error) { return g.nextBatch(ctx, after, source) })
		if err != nil && ctx.Err() != nil {
			break
		}
		if err != nil {
			if s, here := g.host.engine.GroupStatus(g.id); here && errors.Is(err, wire.ErrCompacted) {
				reader.HoldForResync(s.Applied)
			}
			return err
		}
		for _, commands := range batch.Changes {
			if ctx.Err() != nil {
				break
			}
			after.Index, after.Term = commands[0].Index, commands[0].Term
			if !visit(feed.Change{Commands: slices.Clone(commands), Cursor: after}) {
				return nil
			}
		}
		after, source = batch.End, batch.Source
	}
	return g.endedError(caller)
}

// clusterMark returns the mark that this cluster's cursors carry. It waits until the node has
// learned of the cluster's founding, and gives up if ctx ends.
func (h *Host) clusterMark(ctx context.Context) (mark uint64, known bool) {
	for {
		view := h.View()
		if founded := view.Founded(); founded != wire.FoundingUnknown {
			return feed.ClusterMark(view.Identity.ClusterID, founded), true
		}
		if syncutil.Sleep(ctx, h.cfg.Heartbeat) != nil {
			return 0, false
		}
	}
}

// endedError says why a context from whileRunning(caller) has ended.
func (g *Group) endedError(caller context.Context) error {
	if caller.Err() != nil {
		return &Error{Code: wire.CodeTimeout, Group: g.id, Cause: context.Cause(caller)}
	}
	return &Error{Code: wire.CodeStopped, Group: g.id, Cause: g.host.Err()}
}

// nextBatch waits until some replica has entries after the cursor, and returns them. source is the
// node that has given the last batch, or NoNode.
func (g *Group) nextBatch(ctx context.Context, after feed.Cursor, source NodeID) (*feed.Batch, error) {
	cfg := g.host.cfg
	request := changesRequest{After: after}
	var paused time.Duration
	warned := false
	delays := backoff.New(time.Millisecond, cfg.ElectionTimeout)
	for {
		batch, err := g.readAnyReplica(ctx, request, source)
		if !wire.MayRetryLater(err) {
			return batch, err
		}
		if errors.Is(err, errDroppedInReach) && paused >= absentElections*cfg.ElectionTimeout {
			return nil, fmt.Errorf("%v: %w", err, wire.ErrCompacted)
		}
		if paused > stalledElections*cfg.ElectionTimeout && !warned && !errors.Is(err, errNoLongPoll) {
			warned = true
			g.host.log.Warn("a reader of the change feed waits for a replica", "group", g.id, "error", err)
		}
		delay := delays.Next()
		g.pauseReader(ctx, delay)
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		paused += delay
		// Confirming costs a linearizable read, so a replica is asked for it only once no other
		// has known the cursor.
		request.Confirm = true
	}
}

// pauseReader waits for d or the end of ctx, but only until the local replica begins to keep up,
// as it does after an election.
func (g *Group) pauseReader(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	keptUp := g.keepsUp()
	g.awaitStatus(ctx, func() bool { return !keptUp && g.keepsUp() })
}

// readAnyReplica asks the replicas in turn for the entries after a cursor, and waits for them at
// the first that has come as far as the cursor and keeps up with its group. An error for which
// wire.MayRetryLater holds says that another round may succeed.
func (g *Group) readAnyReplica(ctx context.Context, request changesRequest, source NodeID) (*feed.Batch, error) {
	if err := g.checkHasFeed(ctx); err != nil {
		return nil, err
	}
	var (
		compacted bool
		tooOld    string // names a replica that cannot be read before an upgrade
		undecided error  // of a replica that may have the entries
	)
	for node := range g.feedSources(source) {
		if g.host.predatesFeed(node) {
			tooOld = " (" + needsUpgrade(node) + ")"
			continue
		}
		reply, err := g.readReplicaAt(ctx, node, request)
		switch {
		case errors.Is(err, errNoLongPoll):
			return nil, err
		case err != nil:
			undecided = &Error{Code: wire.CodeUnreachable, Group: g.id, Detail: fmt.Sprintf("node %d: %v", node, err)}
		case reply.Finding == foundEntries && len(reply.Entries) > 0:
			return feed.NewBatch(request.After, reply.Entries, node)
		case reply.Finding == foundOtherHistory:
			return nil, fmt.Errorf("group %d: the cursor %v is from a history that was lost: %w",
				g.id, request.After, wire.ErrCompacted)
		case reply.Finding == foundCompacted:
			compacted = true
		case reply.Finding != foundNoReplica:
			undecided = &Error{Code: wire.CodeUnreachable, Group: g.id, Detail: fmt.Sprintf("node %d is behind", node)}
		}
	}

	switch {
	case undecided != nil && compacted:
		return nil, fmt.Errorf("%w, and %w", undecided, errDroppedInReach)
	case undecided != nil:
		return nil, undecided
	case compacted:
		return nil, fmt.Errorf("group %d: no replica can give the entries after index %d%s: %w",
			g.id, request.After.Index, tooOld, wire.ErrCompacted)
	}
	if err := g.checkFeedIsServed(); err != nil {
		return nil, err
	}
	return nil, &Error{Code: wire.CodeNoLeader, Group: g.id, Detail: "its replicas are being created or moved"}
}

// feedSources yields the nodes at which to look for entries, the best first: this node if its
// replica keeps up, then last, the node that has given the last batch, and then the others.
func (g *Group) feedSources(last NodeID) iter.Seq[NodeID] {
	return func(yield func(NodeID) bool) {
		self := g.host.NodeID()
		keepsUp := g.keepsUp()
		if keepsUp && !yield(self) {
			return
		}
		nodes := otherReplicas(g.host.View(), g.id)
		if i := slices.Index(nodes, last); i > 0 {
			nodes[0], nodes[i] = nodes[i], nodes[0]
		}
		if !keepsUp {
			nodes = append(nodes, self)
		}
		for _, node := range nodes {
			if !yield(node) {
				return
			}
		}
	}
}

// readReplicaAt returns the answer of the replica at a node, after waiting there for a new entry if
// that is needed and the replica keeps up.
func (g *Group) readReplicaAt(ctx context.Context, node NodeID, request changesRequest) (changesReply, error) {
	if node != g.host.NodeID() {
		return g.host.readRemoteReplica(ctx, node, request)
	}
	request.Wait = true
	return g.readLocalReplica(ctx, request, batchBytes)
}

// checkHasFeed returns an error unless the group exists and its commands are the program's own.
func (g *Group) checkHasFeed(ctx context.Context) error {
	if err := g.catchUpIfUnknown(ctx); err != nil {
		return err
	}
	switch entry, found := g.host.View().PeekGroup(g.id); {
	case !found:
		return &Error{Code: wire.CodeUnknownGroup, Group: g.id, Detail: "the cluster has no such group"}
	case entry.Deleted:
		return &Error{Code: wire.CodeUnknownGroup, Group: g.id, Detail: "the group was deleted"}
	case g.id == wire.MetadataGroup:
		return &Error{Code: wire.CodeBadRequest, Group: g.id, Detail: "it has no change feed: use Host.Topology"}
	case entry.Name != "":
		return &Error{Code: wire.CodeBadRequest, Group: g.id, Detail: "a keyspace has no change feed: use a watch"}
	}
	return nil
}

// logNeededAfter is the engine's Config.NeededAfter. It returns the index after which the backup or
// a reader of the feed has yet to read a group's log, if one of them has.
func (h *Host) logNeededAfter(id GroupID) (Index, bool) {
	forBackup, backupNeeds := h.keyspaces.LogNeededAfter(id)
	forFeed, feedNeeds := h.feedReaders.NeededAfter(id)
	if feedNeeds && (!backupNeeds || forFeed < forBackup) {
		return forFeed, true
	}
	return forBackup, backupNeeds
}

// whileRunning returns a context that ends with ctx, and also when the node closes or fails.
func (h *Host) whileRunning(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stopAtClose := context.AfterFunc(h.ctx, cancel)
	stopAtFailure := context.AfterFunc(h.failCtx, cancel)
	// AfterFunc calls cancel in another goroutine, so the caller might begin its work before that.
	if h.ctx.Err() != nil || h.Err() != nil {
		cancel()
	}
	return ctx, func() {
		stopAtClose()
		stopAtFailure()
		cancel()
	}
}
