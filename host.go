package flotilla

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/catalog/starts"
	"flotilla/catalog/steward"
	"flotilla/epoch"
	"flotilla/internal/cluster/catalogsync"
	"flotilla/internal/cluster/peeraddr"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/cluster/rollcall"
	"flotilla/internal/format/level"
	"flotilla/internal/node/hooks"
	"flotilla/internal/replica/guard"
	"flotilla/internal/replica/hashcheck"
	"flotilla/internal/replica/machinestate"
	"flotilla/internal/replica/reclaim"
	"flotilla/internal/replica/repair"
	"flotilla/internal/replica/scrub"
	"flotilla/internal/testutil/probe"
	"flotilla/internal/util/eventlog"
	"flotilla/internal/util/latency"
	"flotilla/internal/util/pipeline"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport"
	"flotilla/quictransport/pki"
	"flotilla/raft/logstore"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/courier"
)

// errClosed is the cause with which Close cancels the host's work.
var errClosed = errors.New("node closed")

// Host is one running node. All methods are safe for concurrent use.
//
// A Host assembles these parts:
//   - The engine runs the Raft replicas of all groups. It keeps their logs in store, and talks to
//     the peers through transport. The courier transfers snapshots.
//   - The catalog lists the cluster's nodes and groups. It is the state of group 0, whose state
//     machine is meta. The steward creates and removes replicas to match the catalog.
//   - The fence holds the epoch, which counts the leaderships of group 0. Messages from a node with
//     an outdated epoch are refused.
//   - scrub looks for damage on the disk, checker compares the replicas' hashes, and repairer
//     rebuilds damaged replicas.
//
// Open builds a Host by running the list of steps in order, and Close undoes them in reverse. After
// the last step, the node passes these stages:
//  1. At a restart, it asks its peers whether it is still a member.
//  2. It starts its replicas and its background work.
//  3. It registers its data directory with group 0, and catches up. It is then Serving.
//  4. If it has lost replicas, they are rebuilt. Once they vote again, the node is Ready.
type Host struct {
	cfg             Config
	yieldToClients  bool // no SnapshotRate was given, so snapshot transfers slow down for clients
	log             *slog.Logger
	identity        catalog.Identity
	incarnation     wire.Incarnation // counts the starts from this data directory
	engineStartedAt time.Time        // when the engine started
	tls             *pki.Source
	addrChange      *birth.Move // nil unless this start has a new list of addresses

	guard *guard.Guard
	// the hooks into package keyspaces, from Config.EtcdFiles; never nil
	keyspaces hooks.Storage
	catalog   *catalog.Catalog
	// a copy of catalog that any goroutine may read, to name keyspaces in the log
	catalogForLog atomic.Pointer[catalog.Catalog]
	// starts records the starts of this node and of its peers. Its Err is set if that record shows
	// that this data directory was reverted to an older copy.
	starts        *starts.File
	meta          *metadata
	fence         *epoch.Holder
	store         *logstore.Store
	snapshotFiles *snapshotstream.Store
	courier       *courier.Courier
	snapshotStore *snapshotstream.Shelf // the snapshot store as the engine and exports use it
	transport     *quictransport.Transport
	calls         *peerrpc.Exchange
	pipelines     pipeline.Pipelines // the order of the commands of ProposeAsync
	addrCache     *peeraddr.Keeper
	etcdPeers     []etcdPeer    // the peers' etcd addresses, as they were stored at the start
	peerConnected chan struct{} // wakes keepEtcdPeers, which stores those addresses
	engine        *multiraft.Engine
	steward       *steward.Steward
	stewardFeed   *multiraft.Feed // the replicas that the steward must check again
	scrub         *scrub.Scrubber
	checker       *hashcheck.Checker
	// restores records from which snapshot each state machine was last restored.
	restores *machinestate.RestoreNotes
	repairer *repair.Repairer
	// catalogSync fetches a newer catalog from the peers while group 0 has no leader.
	catalogSync *catalogsync.Syncer
	// revertHandler takes the node out of the cluster if its data directory turns out to be
	// reverted.
	revertHandler *repair.Directory
	// bursts limits the log lines when the same event happens to many groups.
	bursts eventlog.Bursts
	events syncutil.Topic[Event]
	views  syncutil.Topic[*catalog.View]

	// ctx is cancelled when the node closes, and failCtx when it fails. Close waits for the
	// goroutines in tasks.
	ctx, failCtx context.Context
	cancel, fail context.CancelCauseFunc
	tasks        sync.WaitGroup

	// stopSteward stops the steward, and the reopening and checking of replicas, before the
	// node closes.
	stopSteward context.CancelFunc

	// machineTypes has the types of the machines created so far.
	machineTypes sync.Map
	machineUsers machineUsers
	// sizedGroups has, as its keys, the groups whose machine here is a sizedDurable.
	sizedGroups sync.Map
	// initialStates has, by group, a copy of what the state machine held before its first command.
	// An entry stays until it has been compared with those of the peers.
	initialStates sync.Map
	// allowedLeaders has the argument of Group.LimitLeaders, by group.
	allowedLeaders sync.Map
	// statusWaiters has a channel for each group whose status is awaited (Group.awaitStatus). The
	// channel is closed and removed at the next change of that status.
	statusWaiters sync.Map
	// alertLog is the same as log, or the default logger if the program has set none. It reports
	// mistakes of the embedding program that lose data, which must not go unseen.
	alertLog *slog.Logger

	// firstStart is set if this start has bootstrapped or joined the cluster. At any other start,
	// the node first asks its peers whether it is still a member (see splitbrain.go).
	// replicasStarted is set when that is done and the replicas run. presence notices long pauses
	// of the process, after which the node asks again.
	firstStart      bool
	replicasStarted atomic.Bool
	presence        *rollcall.Presence
	// awaitedAnswers has the peers that have yet to say whether this node is still a member. A
	// peer's refusal may name further nodes that are banned too. toNotify has those of them that
	// this node has yet to tell.
	awaitedAnswers, toNotify rollcall.Roll
	// removalReports counts the peers that say that this node was removed.
	removalReports    birth.Verdict
	lastRemovalReport atomic.Pointer[quictransport.Event]
	refusedOnce       sync.Once

	abandonOnce sync.Once
	// nextGeneration is the generation (the id of a data directory) that the node asks for if it
	// must give up this data directory and rejoin. All attempts to rejoin name the same generation,
	// so that the cluster counts them as one.
	nextGeneration wire.Generation
	ready          chan struct{}
	closing        atomic.Bool
	// bootstrapping is set while a node that has founded a cluster waits for the other nodes of
	// Config.InitialCluster.
	bootstrapping atomic.Bool
	// bootstrapped is set if this start has bootstrapped (founded) the cluster. earlierClusterSigns
	// then receives any evidence that these nodes have an earlier cluster that still exists.
	bootstrapped        bool
	earlierClusterSigns chan quictransport.Event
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
	commitTimes latency.Histogram
	disk        diskMeter

	// opened are the completed steps of Open. After Open, only stop reads them. stopOnce makes stop
	// run once, and stopErr is its result.
	opened   []step
	stopOnce sync.Once
	stopErr  error
}

// NodeID returns this node's id.
func (h *Host) NodeID() NodeID { return h.identity.NodeID }

// Epoch returns the epoch that this node has applied.
func (h *Host) Epoch() Epoch { return h.fence.Applied() }

// Administrable returns nil if this node may act for the whole cluster. It returns an
// *epoch.BehindError if the node has heard of a later epoch than it has applied, because its
// catalog is then outdated.
func (h *Host) Administrable() error { return h.fence.Administrable() }

// Addr returns the UDP address on which the node listens. If Config.Listen had the port 0, it has
// the port that was chosen.
func (h *Host) Addr() string { return h.cfg.Listen }

// Ready returns a channel that is closed when this node serves and the replicas that it has lost
// vote again. Health names the groups that the node waits for. Lost replicas cannot come back while
// group 0 has no leader, so the node does not wait for them then.
func (h *Host) Ready() <-chan struct{} { return h.ready }

// WaitReady blocks until Ready is closed. It returns an error if the node fails or is closed first,
// or if ctx ends. A node that has failed since it was ready returns that failure too.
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
		return &Error{Code: CodeStopped}
	}

	select {
	case <-h.ready:
		return nil
	default:
		return fmt.Errorf("node %d is not ready, because %s: %w", h.NodeID(), h.whyUnready(), context.Cause(ctx))
	}
}

// Serving reports whether the node takes requests: it has caught up with group 0, the cluster knows
// this data directory, and the node is neither closing nor failed. If group 0 has no leader but
// another group has, it is enough to have caught up with the peers in reach. A node that rebuilds
// replicas serves before it is ready.
func (h *Host) Serving() bool {
	// membershipInDoubt is true while the node has yet to ask its peers whether it is still a
	// member, after a start or a long pause.
	return h.hasServed() && h.Err() == nil && h.starts.Err() == nil && !h.closing.Load() && !h.membershipInDoubt()
}

// hasServed reports whether the node has begun to serve since Open.
func (h *Host) hasServed() bool { return h.missingVotes.Load() != nil }

// Failed returns a channel that is closed when the node cannot go on. Either its log or its catalog
// has halted after a failed commit, or the cluster refuses its data directory. Err then says which.
func (h *Host) Failed() <-chan struct{} { return h.failCtx.Done() }

// Err returns why the node has failed, or nil if it has not.
func (h *Host) Err() error { return context.Cause(h.failCtx) }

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
	// checkAddress warns if the node does not listen at its registered address. Run it once the
	// catalog has caught up, or after a while if it does not.
	checkAddress := sync.OnceFunc(h.checkAddress)
	h.tasks.Go(func() {
		if syncutil.Sleep(h.ctx, catchUpElections*h.cfg.ElectionTimeout) == nil {
			checkAddress()
		}
	})
	// The normal path: register with group 0, wait until the engine has caught up, and serve.
	// BeginAtTop first takes a new cluster to the highest upgrade level, which enables all
	// features.
	if h.steward.BeginAtTop(h.ctx) != nil {
		return // this fails only when the node is closing
	}

	err := birth.Register(h.ctx, h.meta, h.cfg.HTTPAddr, catalog.MarkVersion(h.cfg.Version))
	if err == nil {
		err = h.addrChange.Announce(h.ctx, h.meta)
	}
	if err != nil {
		if h.ctx.Err() == nil {
			h.abandonDirectory(err)
		}
		return
	}

	// The new addresses have been announced. Record that, so that the next start does not do
	// it again.
	if err := h.addrChange.Remember(); err != nil {
		h.log.Warn("the list of addresses could not be stored and will act again at the next start", "error", err)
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
//  2. The second also waits until the node reaches the leader of another group, and then calls
//     serve.
func (h *Host) startLeaderlessFallback(ctx context.Context, serve func()) {
	const evenIfIsolated, unlessIsolated = true, false
	h.tasks.Go(func() { h.gaveUpOnLeader.Store(h.awaitLeaderless(ctx, evenIfIsolated)) })
	h.tasks.Go(func() {
		if h.awaitLeaderless(ctx, unlessIsolated) {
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
		if h.meta.generation(h.identity.NodeID) == h.identity.Generation {
			return true
		}
	}
	return false
}

// step is one stage of Open. If a later step fails or the node stops, the completed steps are
// undone in reverse order: gracefully by close, or abruptly by kill. If close is nil, there is
// nothing to undo. If kill is nil, close is used in its place.
type step struct {
	name        string
	open        func(*Host, context.Context) error
	close, kill func(*Host, context.Context) error
}

// steps returns the steps that lead from a Config to a running engine. Their names appear
// in errors.
//
// The catalog is opened before the log, because the catalog's lock guards the whole directory. At a
// first start, however, the logs are written before the catalog gets the node's identity. So if a
// catalog has an identity and there is no log, the log must have been lost.
func steps() []step {
	type ctx = context.Context
	return []step{
		{
			// Load the cache of host names and their addresses.
			name: "names", open: func(h *Host, c ctx) error {
				h.addrCache = peeraddr.Load(c, h.cfg.Dir)
				return nil
			},
			close: func(h *Host, _ ctx) error {
				h.addrCache.Close()
				return nil
			},
		},
		{name: "first start", open: (*Host).checkFirstStart},
		{name: "data directory", open: func(h *Host, _ ctx) error { return logstore.MakeDir(h.cfg.Dir) }},
		// Refuse a directory that was marked because its cluster may have split in two.
		{name: "membership", open: func(h *Host, _ ctx) error { return birth.CheckSplit(h.cfg.Dir) }},
		{name: "empty a superseded directory", open: (*Host).startOver},
		{
			name:  "catalog",
			open:  (*Host).openCatalog,
			close: func(h *Host, _ ctx) error { return h.catalog.Close() },
		},
		{name: "identity", open: func(h *Host, c ctx) error { return h.identify(c, h.catalog.View()) }},
		{name: "socket", open: (*Host).openSocket},
		{
			name:  "log",
			open:  (*Host).openLog,
			close: func(h *Host, _ ctx) error { return h.store.Close() },
		},
		{name: "snapshots", open: (*Host).openSnapshots},
		{name: "discard an unused first start", open: (*Host).undoBootstrap},
		// At a first start, found a new cluster or join an existing one.
		{name: "birth", open: (*Host).bootstrapOrJoin},
		{name: "incarnation", open: (*Host).nextIncarnation},
		{
			name:  "record of starts",
			open:  (*Host).openStarts,
			close: (*Host).closeStarts,
			kill:  func(*Host, ctx) error { return nil },
		},
		{
			name: "transport", open: (*Host).openTransport,
			close: (*Host).closeTransport,
			kill: func(h *Host, _ ctx) error {
				h.transport.Kill()
				return nil
			},
		},
		// Set up the remote calls between nodes.
		{name: "calls", open: (*Host).openCalls},
		// Set up the comparison of the replicas' hashes.
		{name: "checks", open: (*Host).openChecker},
		{name: "courier", open: (*Host).openCourier, close: func(h *Host, _ ctx) error {
			h.courier.Close()
			return nil
		}},
		{
			name: "engine", open: (*Host).openEngine,
			close: func(h *Host, c ctx) error { return h.engine.Close(c) },
			kill: func(h *Host, _ ctx) error {
				h.engine.Kill()
				return nil
			},
		},
		// Prepare for recoveries, in which an operator declares other nodes permanently lost.
		{name: "recovery", open: (*Host).openRecovery},
		// Start the transport, the replicas and the background work.
		{name: "traffic", open: (*Host).startUp, close: func(h *Host, _ ctx) error {
			h.tasks.Wait()
			h.repairer.Close()
			return nil
		}},
	}
}

// Open starts a node and returns while it is still finding its cluster: call WaitReady. Cancelling
// ctx aborts Open, but does not stop a running node. If Open fails, it undoes its work and closes
// cfg.Conn.
func Open(ctx context.Context, cfg Config) (*Host, error) {
	// detach copies the maps and slices in cfg, so that the caller may change them afterwards.
	if err := cfg.detach(); err != nil {
		return nil, errors.Join(err, closeConn(cfg.Conn))
	}
	h, err := open(ctx, cfg)
	if errors.Is(err, ErrSuperseded) && cfg.Conn == nil {
		// The cluster has registered another data directory for this node. The first attempt has
		// marked this one as superseded, so the second empties it and joins. That works only if the
		// node opens its own socket, because the first attempt has closed a Conn that the caller
		// gave.
		return open(ctx, cfg)
	}
	return h, err
}

func open(ctx context.Context, cfg Config) (*Host, error) {
	if err := cfg.Validate(); err != nil {
		return nil, errors.Join(err, closeConn(cfg.Conn))
	}
	h := &Host{
		cfg:                 cfg,
		log:                 cfg.withDefaults().Logger,
		ready:               make(chan struct{}),
		earlierClusterSigns: make(chan quictransport.Event, 1),
	}
	h.yieldToClients = cfg.SnapshotRate == 0
	h.log = eventlog.Naming(h.log, h.keyspaceName)
	h.alertLog = h.log
	if cfg.Logger == nil {
		h.alertLog = slog.Default()
	}

	h.guard = hooks.GuardOf(cfg.EtcdFiles, h.log)
	h.ctx, h.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	h.failCtx, h.fail = context.WithCancelCause(context.Background())
	h.keyspaces = hooks.Resolve(cfg.EtcdFiles, func() (int64, error) {
		return reclaim.Headroom(h.logPath())
	})
	h.nextGeneration = birth.NewGeneration()
	for _, s := range steps() {
		err := context.Cause(ctx)
		if err == nil {
			err = s.open(h, ctx)
		}
		if err != nil {
			err = fmt.Errorf("open node in %s: %s: %w", cfg.Dir, s.name, err)
			return nil, errors.Join(err, h.Kill(), closeConn(h.cfg.Conn))
		}
		h.opened = append(h.opened, s)
	}
	h.expose(probe.From(ctx))
	return h, nil
}

// expose gives this module's tests access to internals that the public API hides. A test puts a
// probe.Node into Open's context for that.
func (h *Host) expose(p *probe.Node) {
	p.Steward = stewardHost{h}
	p.MakeSnapshot = h.engine.MakeSnapshot
	p.RestoreMetadata = h.meta.Restore
	p.ScrubPass = h.scrub.Pass
	p.ResetKey = h.resetKey
	p.Quarantine = h.quarantine
	p.FetchFailed = h.repairer.FetchFailed
	p.Paused = h.presence.Lapse
	p.ProposeMeta = h.meta.ProposeMeta
}

func closeConn(c net.PacketConn) error {
	if c == nil {
		return nil
	}
	return c.Close()
}

func (h *Host) openCatalog(ctx context.Context) (err error) {
	h.catalog, err = catalog.Open(h.catalogPath(), catalog.Options{FreeBytes: probe.From(ctx).CatalogSpace})
	h.catalogForLog.Store(h.catalog)
	if err == nil {
		// Mark the keyspaces that Config.LeaveClosed tells the node not to open.
		h.leaveClosed()
	}
	return err
}

func (h *Host) logPath() string { return filepath.Join(h.cfg.Dir, "log") }

func (h *Host) catalogPath() string { return filepath.Join(h.cfg.Dir, "catalog.db") }

func (h *Host) openLog(ctx context.Context) (err error) {
	h.store, err = logstore.Open(logstore.Options{
		Dir:         h.logPath(),
		RotateBytes: h.cfg.logFile(),
		Events:      h.logEvent,
	})
	if err != nil {
		// If the log is corrupt, ask the cluster to treat this node's disk as lost.
		err = h.rejoinIfLogCorrupt(ctx, err)
	}
	return err
}

func (h *Host) nextIncarnation(context.Context) (err error) {
	h.fence = epoch.NewHolder(h.catalog.View().Epoch)
	h.incarnation, err = h.catalog.NextIncarnation()
	return err
}

func (h *Host) openTransport(ctx context.Context) (err error) {
	h.meta = &metadata{host: h}
	h.presence = h.newPresence()
	resetKey, err := h.resetKey()
	if err != nil {
		return err
	}

	h.transport, err = quictransport.New(quictransport.Config{
		Cluster:           h.identity.ClusterID,
		ClusterName:       h.identity.ClusterName,
		Self:              h.identity.NodeID,
		Incarnation:       h.incarnation,
		Generation:        h.identity.Generation,
		Conn:              h.cfg.Conn,
		TLS:               h.tls,
		Fence:             h.fence,
		ClientConn:        h.cfg.ClientConn,
		Join:              h.handleJoin,
		Generations:       h.expectedGeneration,
		Starts:            h.starts,
		RestrictedClients: h.cfg.RestrictedClients,
		HandshakeFailed:   h.cfg.HandshakeFailed,
		ResetKey:          resetKey,
		Events:            h.transportEvent,
		Registration:      h.registration,
		Revoked:           h.checkPeerCertificate,
		Names:             &h.addrCache.Book,
		Profile:           h.cfg.profile(cmp.Or(probe.From(ctx).TopLevel, level.Top)),
		Level:             func() uint8 { return uint8(h.catalog.View().Finalized) },
		Upgraded:          func() bool { return h.catalog.View().Upgraded },
		Snapshot: func(ctx context.Context, from NodeID, s *quictransport.Stream) {
			defer h.guard.Recover(guard.NoGroup, "receiving a snapshot", nil)
			h.courier.Serve(ctx, from, s)
		},
		// A silent peer is disconnected after one election timeout. An attempt to dial it gets 70%
		// of that time, so that it ends well before the next election would be due.
		Limits: quictransport.Limits{
			Beacon:  h.cfg.Heartbeat,
			Silence: h.cfg.ElectionTimeout,
			Dial:    h.cfg.ElectionTimeout * 7 / 10,
			// Calls between nodes may use half of this, so forwarded requests always have room.
			Forwards: 2 * peerrpc.PerPeer,
		},
	})
	if err == nil {
		h.cfg.Conn = nil // the transport owns the socket from here on
	}
	return err
}

// openSocket opens the node's UDP socket. It runs before bootstrap, which may need to know the
// port. Until the transport owns the socket, Open closes it after a failure.
func (h *Host) openSocket(ctx context.Context) (err error) {
	if h.cfg.Conn == nil {
		h.cfg.Conn, err = h.addrCache.ListenUDP(ctx, h.cfg.Listen)
		if err != nil {
			return err
		}
	}
	h.cfg.Listen = h.cfg.Conn.LocalAddr().String()
	return nil
}

// openEngine creates the engine and gives it every group whose log is stored here.
func (h *Host) openEngine(ctx context.Context) (err error) {
	h.restores, err = machinestate.OpenRestoreNotes(h.cfg.Dir, h.identity.Generation, h.store, h.log)
	if err != nil {
		return err
	}

	h.keyspaces.Identify(h.identity.ClusterID)
	h.engine, err = multiraft.New(multiraft.Config{
		Self:            h.identity.NodeID,
		Heartbeat:       h.cfg.Heartbeat,
		ElectionTimeout: h.cfg.ElectionTimeout,
		// The seed differs at every start, so a late answer to a read of an earlier process matches
		// no new request. The large odd factor spreads the incarnation over all 64 bits.
		Seed:            uint64(h.identity.Generation) ^ uint64(h.incarnation)*0x9e3779b97f4a7c15,
		Log:             h.store,
		Transport:       outbound{h.transport, h.calls, h.catalog},
		EpochBump:       func(t Term) []byte { return catalog.EpochBump{Term: t}.Append(nil) },
		Promote:         h.meta.wantsVoter,
		Events:          h.engineEvent,
		YieldInstalls:   h.yieldToClients,
		Snapshots:       h.snapshotStore,
		Courier:         h.courier,
		SnapshotBytes:   h.cfg.SnapshotThreshold,
		MaxApplyWorkers: h.cfg.MachineWorkers,
		NoGoexit:        h.cfg.NoGoexit,
		Stamp:           h.addTimestamp,
		NoteRestore:     h.restores.Store,
		NeededAfter:     h.keyspaces.LogNeededAfter,
		MayRefer:        func(id GroupID) bool { return h.repairer.MayRefer(id) },
	})
	if err != nil {
		return err
	}

	h.repairer = h.newRepairer()
	h.catalogSync = catalogsync.New(catalogsync.Config{
		Self:            h.identity.NodeID,
		ElectionTimeout: h.cfg.ElectionTimeout,
		Engine:          h.engine,
		Courier:         h.courier,
		Calls:           h.calls,
		Peers:           h.connected,
		Log:             h.log,
	}, h.calls)
	// The steward must exist before groups are added, because restoring group 0 wakes it.
	h.steward = h.newSteward()
	h.scrub = h.newScrubber()
	return h.addStoredGroups(ctx)
}

// addStoredGroups gives the engine every group whose log is stored here. If that fails, it closes
// the engine.
func (h *Host) addStoredGroups(ctx context.Context) error {
	for _, g := range h.store.Groups() {
		c := h.groupConfig(h.catalogGroup(g.Group))
		// c.Fault says why the group's machine was refused. If using the machine would lose data, a
		// node that has never taken part in the cluster fails to open. The exception is
		// errMayBeOwn: the node may be a member that has lost its data directory, and the state in
		// the machine may be its own. Only its peers can tell it that, so it must start.
		if risksDataLoss(c.Fault) && !errors.Is(c.Fault, errMayBeOwn) && h.neverParticipated() {
			return errors.Join(c.Fault, h.engine.Close(ctx))
		}
		if err := h.engine.AddGroup(c); err != nil {
			return errors.Join(fmt.Errorf("add group %d: %w", g.Group, err), h.engine.Close(ctx))
		}
	}
	return nil
}

// startUp is the last step of Open. It starts the transport, and then the replicas. At a restart,
// the replicas start only after the peers were asked whether this node is still a member.
func (h *Host) startUp(context.Context) error {
	h.bootstrapping.Store(h.neverParticipated())
	h.loadEtcdPeers()
	h.meta.dialPeers()
	stewardCtx, stopSteward := context.WithCancel(h.ctx)
	h.stopSteward = stopSteward
	h.engineStartedAt = time.Now()
	asks := !h.firstStart && len(h.otherMembers()) > 0
	if asks {
		h.beginMembershipCheck()
	}

	if err := h.transport.Start(inbound{h.engine, h}); err != nil {
		return err
	}
	h.tasks.Go(h.wakeStatusWaiters)
	h.tasks.Go(func() { h.addrCache.Run(h.ctx, h.calls, h.transport.Peers) })
	if asks {
		h.tasks.Go(func() { h.startWork(stewardCtx) })
	} else {
		h.startWork(stewardCtx)
	}
	return nil
}

// startWork waits until the peers have said whether this node is still a member, and then starts
// the replicas and all background work. If the peers have refused the node, its replicas have been
// taken out of service by then.
func (h *Host) startWork(stewardCtx context.Context) {
	h.finishMembershipCheck()
	if h.ctx.Err() != nil {
		return
	}
	// If the data directory is an older copy, stop the replicas before any can elect itself.
	if why := h.starts.Err(); why != nil {
		h.quarantineAll(why)
	}

	h.replicasStarted.Store(true)
	h.engine.Start()
	h.startBackgroundTasks(stewardCtx)
}

// startBackgroundTasks starts the goroutines that run beside the replicas. Those that get
// stewardCtx change replicas, and stop early if the node has to give up its data directory.
func (h *Host) startBackgroundTasks(stewardCtx context.Context) {
	h.tasks.Go(h.watchPauses)
	h.tasks.Go(h.failWithEngine)
	h.tasks.Go(h.watchExpiry)
	h.tasks.Go(func() { h.steward.Run(stewardCtx) })
	h.tasks.Go(func() { h.repairer.Run(stewardCtx) })
	h.tasks.Go(func() { h.catalogSync.Run(stewardCtx) })
	h.tasks.Go(func() { h.starts.Run(h.ctx) })
	h.tasks.Go(func() { h.revertHandler.Run(h.ctx) })
	if h.bootstrapping.Load() {
		h.tasks.Go(h.awaitInitialMembers)
	}

	h.tasks.Go(func() { h.guard.Keep(h.ctx, "the scrub", func() { h.scrub.Run(h.ctx) }) })
	h.tasks.Go(func() { h.checker.Run(stewardCtx) })
	reclaimer := &reclaim.Reclaimer{
		Dir:               h.logPath(),
		Log:               h.store,
		Snapshots:         h.snapshotFiles,
		Reader:            h.snapshotStore,
		Engine:            h.engine,
		SizesIfLowOnSpace: h.keyspaces.ShortOfRoom,
		Advance:           h.keyspaces.Advance,
		Reverted:          h.starts.Err,
		Deleted:           func(id GroupID) bool { return h.catalogGroup(id).Deleted },
	}
	h.tasks.Go(func() {
		h.guard.Keep(stewardCtx, "freeing disk space", func() { reclaimer.Run(stewardCtx) })
	})
	h.tasks.Go(h.watchSplitBrain)
	h.tasks.Go(h.watchInitialStates)
	if h.cfg.EtcdAddr != "" {
		h.tasks.Go(h.keepEtcdPeers)
	}
}

// Close stops the node gracefully. It refuses new work, then hands over leaderships and finishes
// pending requests until ctx ends. Then it notifies the peers, waits for its goroutines and closes
// its files. The directory can be opened again immediately. Later calls return the first
// call's error.
func (h *Host) Close(ctx context.Context) error { return h.stop(ctx, false) }

// Kill stops the node abruptly, as kill -9 would, and closes its files. It is meant for tests.
func (h *Host) Kill() error { return h.stop(context.Background(), true) }

// stop undoes the completed steps of Open in reverse order. Only the first call has an effect.
func (h *Host) stop(ctx context.Context, abruptly bool) error {
	h.stopOnce.Do(func() {
		h.closing.Store(true)
		h.cancel(errClosed)
		var errs []error
		for _, s := range slices.Backward(h.opened) {
			undo := s.close
			if abruptly && s.kill != nil {
				undo = s.kill
			}
			if undo != nil {
				if err := undo(h, ctx); err != nil {
					errs = append(errs, fmt.Errorf("close %s: %w", s.name, err))
				}
			}
		}

		h.disk.wait()
		h.bursts.Flush()
		h.events.Close()
		h.views.Close()
		h.stopErr = errors.Join(errs...)
	})
	return h.stopErr
}

// Names returns the cache of host names and their addresses, which the node keeps across restarts.
// It is meant for the packages backup and etcd.
func (h *Host) Names() *peeraddr.Keeper { return h.addrCache }
