package host

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/host/cluster/peeraddr"
	"flotilla/internal/host/config"
	"flotilla/internal/host/datadir"
	"flotilla/internal/host/feed"
	"flotilla/internal/host/hooks"
	"flotilla/internal/host/machines"
	"flotilla/internal/host/replica/hashcheck"
	"flotilla/internal/host/replica/kept"
	"flotilla/internal/host/replica/repair"
	"flotilla/internal/host/replica/scrub"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/eventlog"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/latency"
	"flotilla/internal/util/pipeline"
	"flotilla/internal/util/steps"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/courier"
)

// errClosed is the cause with which Close cancels the host's work.
var errClosed = errors.New("node closed")

// Host is one running node. All methods are safe for concurrent use. The package comment says how
// its parts fit together.
type Host struct {
	// dir is the data directory, with the node's identity, catalog, log and snapshots. cfg is
	// its Config.
	dir *datadir.Dir
	cfg *config.Config
	log *slog.Logger
	// alertLog is the same as log, or the default logger if the program has set none. It reports
	// mistakes of the embedding program that lose data, which must not go unseen.
	alertLog *slog.Logger
	// catalogForLog names keyspaces in the log. Any goroutine may read it, even before dir is set.
	catalogForLog atomic.Pointer[catalog.Catalog]
	// keyspaces is Config.Keyspaces, or hooks.None. guard is its guard.
	keyspaces hooks.Keyspaces
	guard     *guard.Guard

	// The engine, and what it runs on.
	engine          *multiraft.Engine
	engineStartedAt time.Time
	machines        *machines.Registry
	meta            *metadata
	epochFence      *epoch.Holder
	transport       *quictransport.Transport
	calls           *peerrpc.Exchange
	courier         *courier.Courier
	snapshotStore   *snapshotstream.Shelf // the snapshots as the engine and exports use them
	// yieldToClients says that no SnapshotRate was given, so transfers slow down for clients.
	yieldToClients bool
	pipelines      pipeline.Pipelines // the order of the commands of ProposeAsync

	// The parts that look after the replicas.
	steward     *steward.Steward
	stewardFeed *multiraft.Feed // the replicas that the steward must check again
	// stopSteward stops the steward, and the reopening and checking of replicas, before the
	// node closes.
	stopSteward context.CancelFunc
	scrub       *scrub.Scrubber
	checker     *hashcheck.Checker
	repairer    *repair.Repairer
	kept        *kept.Keeper // what the node has set aside
	// catalogSync fetches a newer catalog from the peers while group 0 has no leader.
	catalogSync *catalogsync.Syncer
	// revertHandler takes the node out of the cluster if its data directory turns out to be
	// reverted.
	revertHandler *repair.Directory
	// formerFiles has, as its keys, the groups that have moved to other nodes but whose files the
	// start has found here without a log. The steward removes such files as it removes a replica.
	formerFiles sync.Map
	// allowedLeaders has the argument of Group.LimitLeaders, by group.
	allowedLeaders sync.Map

	// Three independent questions decide whether the node may act as a member: whether its cluster
	// is a new one, whether its peers still accept it, and whether group 0 accepts its directory.
	founding   founding
	membership membership
	// accepted answers the third. Read it through isAccepted.
	accepted    atomic.Bool
	abandonOnce sync.Once

	// minLevel is level.MinServing, unless a test plays an older program. atMinLevel is closed when
	// the catalog reaches it while the node runs.
	minLevel       catalog.Level
	atMinLevel     chan struct{}
	atMinLevelOnce sync.Once

	// What the node reports.
	ready chan struct{}
	// missingVotes are the groups that are a voter short because this node's replica is lost or
	// being rebuilt. The pointer is nil until the node serves.
	missingVotes atomic.Pointer[[]GroupID]
	// gaveUpOnLeader says that the node has stopped waiting for a leader of group 0 after its
	// start. See Provisional.
	gaveUpOnLeader atomic.Bool
	behind         atomic.Pointer[[]GroupID] // the value for Health.Behind
	// These three count the proposals made here, by outcome.
	proposalsApplied, proposalsNotApplied, proposalsUnknown atomic.Uint64
	// commitTimes is a histogram of how long the applied proposals took.
	commitTimes   latency.Histogram
	disk          diskMeter
	etcdPeers     []etcdPeer    // the peers' etcd addresses, as they were stored at the start
	peerConnected chan struct{} // wakes keepEtcdPeers, which stores those addresses
	// bursts limits the log lines when the same event happens to many groups.
	bursts eventlog.Bursts
	events syncutil.Topic[Event]
	views  syncutil.Topic[*catalog.View]
	// statusWaiters has a channel for each group whose status is awaited (Group.awaitStatus). The
	// channel is closed and removed at the next change of that status.
	statusWaiters sync.Map
	// feedReaders are the open iterators of Group.Changes. feedLimits bounds their calls to each
	// peer, and maps a NodeID to a *feedLimits.
	feedReaders feed.Readers
	feedLimits  sync.Map

	// ctx is cancelled when the node closes, and failCtx when it fails. Close waits for the
	// goroutines in tasks.
	ctx, failCtx          context.Context
	cancel, cancelFailCtx context.CancelCauseFunc
	failOnce              sync.Once
	tasks                 sync.WaitGroup
	closing               atomic.Bool
	// opened are the completed steps of Open. stopOnce makes stop run once, and stopErr is its
	// result.
	opened   steps.Stack
	stopOnce sync.Once
	stopErr  error
}

// NodeID returns this node's id.
func (h *Host) NodeID() NodeID { return h.dir.Identity.NodeID }

// Epoch returns the epoch that this node has applied.
func (h *Host) Epoch() Epoch { return h.epochFence.Applied() }

// Administrable returns nil if this node may act for the whole cluster.
func (h *Host) Administrable() error { return h.epochFence.Administrable() }

// Addr returns the UDP address on which the node listens.
func (h *Host) Addr() string { return h.cfg.Listen }

// Ready returns a channel that is closed when this node serves and the replicas that it has lost
// vote again.
func (h *Host) Ready() <-chan struct{} { return h.ready }

// WaitReady blocks until Ready is closed.
func (h *Host) WaitReady(ctx context.Context) error {
	select {
	case <-h.ready:
	case <-h.Failed():
	case <-h.ctx.Done():
	case <-ctx.Done():
	}

	switch {
	case h.Err() != nil:
		return h.Err()
	case h.closing.Load():
		return &Error{Code: wire.CodeStopped}
	}

	select {
	case <-h.ready:
		return nil
	default:
		why := flagsAsFields.Replace(h.whyUnready())
		return fmt.Errorf("node %d is not ready, because %s: %w", h.NodeID(), why, context.Cause(ctx))
	}
}

// Serving reports whether the node takes requests: it has caught up with group 0, the cluster knows
// this data directory, and the node is neither closing nor failed.
func (h *Host) Serving() bool {
	// membershipInDoubt is true while the node has yet to ask its peers whether it is still a
	// member, after a start or a long pause.
	return h.hasServed() && h.Err() == nil && h.dir.Starts.Err() == nil && !h.closing.Load() && !h.membershipInDoubt()
}

// hasServed reports whether the node has begun to serve since Open.
func (h *Host) hasServed() bool { return h.missingVotes.Load() != nil }

// Failed returns a channel that is closed when the node cannot go on.
func (h *Host) Failed() <-chan struct{} { return h.failCtx.Done() }

// Err returns why the node has failed, or nil if it has not.
func (h *Host) Err() error { return context.Cause(h.failCtx) }

// fail makes the node fail because of why, unless it has failed already. It logs that, because a
// program that does not watch Failed would otherwise go on with a node that silently does nothing.
func (h *Host) fail(why error) {
	first := false
	h.failOnce.Do(func() {
		first = true
		h.cancelFailCtx(why)
	})
	switch {
	case !first:
	case errors.Is(why, datadir.ErrSuperseded):
		h.log.Warn("the node has stopped, and joins again when it is next opened", "reason", why)
	default:
		h.log.Error("node failed", "error", why)
	}
}

// failWithEngine makes the node fail if its engine fails.
func (h *Host) failWithEngine() {
	select {
	case <-h.engine.Failed():
		h.fail(h.engine.Err())
	case <-h.ctx.Done():
	}
}

// registerAndServe registers this data directory and its new address, if any, with the cluster, and
// then lets the node serve. A directory that has registered before can serve without a leader of
// group 0. Its changes are then registered when group 0 is back.
func (h *Host) registerAndServe() {
	starting, started := context.WithCancel(h.ctx)
	defer started()
	serve := sync.OnceFunc(func() { h.tasks.Go(h.watchReadiness) })
	h.startLeaderlessFallback(starting, serve)
	h.tasks.Go(h.awaitAcceptance)
	h.tasks.Go(h.logMinLevelWait)
	// checkAddress warns if the node does not listen at its registered address. Run it once the
	// catalog has caught up, or after a while if it does not.
	checkAddress := sync.OnceFunc(h.checkAddress)
	h.tasks.Go(func() {
		if syncutil.Sleep(h.ctx, catchUpElections*h.cfg.ElectionTimeout) == nil {
			checkAddress()
		}
	})
	h.awaitDecision(h.ctx)
	// The normal path: register with group 0, wait until the engine has caught up, and serve.
	// BeginAtTop first takes a new cluster to the highest upgrade level, which enables all
	// features.
	if h.steward.BeginAtTop(h.ctx) != nil {
		return // this fails only when the node is closing
	}

	err := bootstrap.Register(h.ctx, h.meta, h.cfg.HTTPAddr, h.cfg.MarkedVersion())
	if err == nil {
		err = h.dir.AddrChange.Announce(h.ctx, h.meta)
	}
	if err != nil {
		if h.ctx.Err() == nil {
			h.abandonDirectory(err)
		}
		return
	}

	// The new addresses have been announced. Record that, so that the next start does not do
	// it again.
	if err := h.dir.AddrChange.Remember(); err != nil {
		h.log.Warn("the list of addresses could not be stored, "+
			"and will be applied again at the next start", "error", err)
	}
	if h.steward.ReachMinLevel(h.ctx) != nil {
		return // this fails only when the node is closing
	}
	select {
	case <-h.engine.Ready():
		checkAddress()
		h.logLevel("the cluster's upgrade level")
		h.tasks.Go(h.registerZone)
		serve()
	case <-h.ctx.Done():
	}
}

// startLeaderlessFallback lets a starting node go on if group 0 stays without a leader. It starts
// two goroutines, which give up when ctx ends:
//  1. The first makes the node Provisional, so that it answers requests that need no leader.
//  2. The second also waits until the catalog is at the minimum serving level and the node reaches
//     the leader of another group, and then calls serve.
func (h *Host) startLeaderlessFallback(ctx context.Context, serve func()) {
	const evenIfIsolated, unlessIsolated = true, false
	h.tasks.Go(func() { h.gaveUpOnLeader.Store(h.awaitLeaderless(ctx, evenIfIsolated)) })
	h.tasks.Go(func() {
		if h.WaitMinLevel(ctx) == nil && h.awaitLeaderless(ctx, unlessIsolated) {
			h.log.Warn("group 0 has no leader: this node serves the groups that have one, and the cluster cannot be changed",
				"next", "start the nodes that are down; 'flotilla status' names them")
			serve()
		}
	})
}

// awaitLeaderless waits until the starting node should go on without a leader of group 0. That
// requires that the local catalog lists this data directory as the node's. Unless evenIfIsolated is
// set, the node must also reach the leader of another group. It returns false if ctx ends.
func (h *Host) awaitLeaderless(ctx context.Context, evenIfIsolated bool) bool {
	for h.catalogSync.AwaitLeaderless(ctx, evenIfIsolated) == nil {
		if h.meta.generation(h.NodeID()) == h.dir.Identity.Generation {
			return true
		}
	}
	return false
}

// Names returns the cache of host names and their addresses, which the node keeps across restarts.
// It is meant for the packages backup and etcd.
func (h *Host) Names() *peeraddr.Keeper { return h.dir.Names }
