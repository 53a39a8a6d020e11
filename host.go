package flotilla

import (
	"cmp"
	"context"
	"crypto/x509"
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
	"flotilla/internal/tenant/certauth"
	"flotilla/internal/testutil/probe"
	"flotilla/internal/util/eventlog"
	"flotilla/internal/util/latency"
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
// Open builds a Host by running the list of steps in order, and Close undoes them in reverse. After
// the last step, the node passes these stages:
//  1. At a restart, it asks its peers whether it is still a member.
//  2. It starts its replicas and its background work.
//  3. It registers its data directory with group 0, and catches up. It is then Serving.
//  4. Once the replicas that it has lost vote again, it is Ready.
type Host struct {
	cfg            Config
	yieldToClients bool // no SnapshotRate was given, so transfers take what clients leave free
	log            *slog.Logger
	identity       catalog.Identity
	incarnation    wire.Incarnation
	began          time.Time // when the engine started
	tls            *pki.Source
	addrChange     *birth.Move // nil unless this start has a new list of addresses

	guard         *guard.Guard
	keyspaces     hooks.Storage // what Config.EtcdFiles offers; never nil
	catalog       *catalog.Catalog
	catalogForLog atomic.Pointer[catalog.Catalog] // catalog, for the goroutines that log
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
	addrCache     *peeraddr.Keeper
	etcdPeers     []etcdPeer    // as stored at the start
	peerConnected chan struct{} // wakes keepEtcdPeers
	engine        *multiraft.Engine
	steward       *steward.Steward
	changed       *multiraft.Feed // the replicas that the steward must check again
	scrub         *scrub.Scrubber
	checker       *hashcheck.Checker
	restores      *machinestate.RestoreNotes
	repairer      *repair.Repairer
	catalogSync   *catalogsync.Syncer
	directory     *repair.Directory
	bursts        eventlog.Bursts
	events        syncutil.Topic[Event]
	views         syncutil.Topic[*catalog.View]

	// ctx is cancelled when the node closes, and health when it fails. Close waits for the
	// goroutines in tasks.
	ctx, health  context.Context
	cancel, fail context.CancelCauseFunc
	tasks        sync.WaitGroup

	// stopSteward stops the steward, and the reopening and checking of replicas, before the
	// node closes.
	stopSteward context.CancelFunc

	// machineTypes has the types of the machines created so far.
	machineTypes sync.Map
	machineUsers machineUsers
	// initialStates has the initialState of each group that has yet to be compared with those of
	// the peers.
	initialStates sync.Map
	// allowedLeaders has the argument of Group.LimitLeaders, by group.
	allowedLeaders sync.Map
	// alertLog is log, or the default logger if the program has set none. It is for mistakes of the
	// program that lose data.
	alertLog *slog.Logger

	// firstStart is set if this start has bootstrapped or joined the cluster. At any other start,
	// the node first asks its peers whether it is still a member (see splitbrain.go). started is
	// set when that is done and the replicas run. presence notices long pauses of the process,
	// after which the node asks again.
	firstStart bool
	started    atomic.Bool
	presence   *rollcall.Presence
	// answers has the peers that have yet to say whether this node is still a member. toNotify has
	// the peers to which a refusal has yet to be forwarded.
	answers, toNotify rollcall.Roll
	// removalReports counts the peers that say that this node was removed.
	removalReports    birth.Verdict
	lastRemovalReport atomic.Pointer[quictransport.Event]
	refusedOnce       sync.Once

	abandonOnce sync.Once
	// nextGeneration is the generation that replaces this data directory if it is lost. All
	// attempts to rejoin name the same generation, so that they count as one.
	nextGeneration wire.Generation
	ready          chan struct{}
	closing        atomic.Bool
	// bootstrapping is set while a newly bootstrapped node waits for the other listed nodes.
	bootstrapping atomic.Bool
	// bootstrapped is set if this start has bootstrapped the cluster. splitBrain carries the
	// evidence that an earlier cluster exists.
	bootstrapped bool
	splitBrain   chan quictransport.Event
	// missingVotes are the groups that lack this node's vote. The pointer is nil until the
	// node serves.
	missingVotes atomic.Pointer[[]GroupID]
	// answersAlone says that the node has stopped waiting for a leader of group 0 after its start.
	// See Provisional.
	answersAlone atomic.Bool
	behind       atomic.Pointer[[]GroupID] // Health.Behind
	// applied, notApplied and unknown count the proposals made here, by outcome.
	applied, notApplied, unknown atomic.Uint64
	// commitTimes has how long the applied proposals took.
	commitTimes latency.Histogram
	disk        diskMeter

	// opened are the completed steps of Open. After Open, only the function run by closer
	// reads them.
	opened []step
	closer sync.Once
	closed error
}

// NodeID is this node.
func (h *Host) NodeID() NodeID { return h.identity.NodeID }

// Epoch is the epoch this node has applied.
func (h *Host) Epoch() Epoch { return h.fence.Applied() }

// Administrable returns nil when this node may act for the whole cluster, else *epoch.BehindError.
func (h *Host) Administrable() error { return h.fence.Administrable() }

// Addr is the UDP address the node listens on, with its real port.
func (h *Host) Addr() string { return h.cfg.Listen }

// Ready is closed when this node serves and the replicas that it has lost vote again. Health names
// the groups that it waits for. Lost replicas cannot come back while group 0 has no leader, so it
// does not wait for them then.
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
	return h.hasServed() && h.Err() == nil && h.starts.Err() == nil && !h.closing.Load() && !h.isAway()
}

// hasServed reports whether the node has begun to serve since Open.
func (h *Host) hasServed() bool { return h.missingVotes.Load() != nil }

// Failed is closed when the node cannot go on: its log or catalog has halted after a failed commit,
// or the cluster refuses its data directory. Err says which, and is nil before.
func (h *Host) Failed() <-chan struct{} { return h.health.Done() }

// Err returns why the node failed, nil while it has not.
func (h *Host) Err() error { return context.Cause(h.health) }

// watch waits for the engine's failure.
func (h *Host) watch() {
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
	// If group 0 stays without a leader, go on without it, in two degrees. The first goroutine
	// waits for nothing else, and makes the node Provisional. The second also waits until the node
	// reaches the leader of another group, and lets it serve.
	h.tasks.Go(func() { h.answersAlone.Store(h.awaitLeaderless(starting, true)) })
	h.tasks.Go(func() {
		if h.awaitLeaderless(starting, false) {
			h.log.Warn("group 0 has no leader: this node serves the groups that have one, and the cluster cannot be changed",
				"next", "start the nodes that are down; 'flotilla status' names them")
			serve()
		}
	})
	// Check the address once the catalog has caught up, or after a while if it does not.
	checkAddress := sync.OnceFunc(h.checkAddress)
	h.tasks.Go(func() {
		if syncutil.Sleep(h.ctx, catchUpElections*h.cfg.ElectionTimeout) == nil {
			checkAddress()
		}
	})
	// The normal path: register with group 0, wait until the engine has caught up, and serve.
	// BeginAtTop first takes a new cluster to the highest upgrade level.
	if h.steward.BeginAtTop(h.ctx) != nil {
		return // the node closes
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

// awaitLeaderless waits until the starting node should go on without a leader of group 0, and the
// catalog has this data directory as the node's. Unless alone is set, the node must also reach the
// leader of another group. It returns false if ctx ends.
func (h *Host) awaitLeaderless(ctx context.Context, alone bool) bool {
	for h.catalogSync.AwaitLeaderless(ctx, alone) == nil {
		if h.meta.generation(h.identity.NodeID) == h.identity.Generation {
			return true
		}
	}
	return false
}

// step is one stage of Open. If a later step fails or the node stops, the completed steps are
// undone in reverse order: gracefully by close, abruptly by kill. A nil close has nothing to undo.
// A nil kill means close.
type step struct {
	name        string
	open        func(*Host, context.Context) error
	close, kill func(*Host, context.Context) error
}

// steps lead from a Config to a running engine. The catalog is opened before the log, because its
// lock guards the whole directory. At a first start the logs are written before the catalog. So a
// catalog with an identity and no log proves a loss.
func steps() []step {
	type ctx = context.Context
	return []step{
		{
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
		{name: "calls", open: (*Host).openCalls},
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
		{name: "recovery", open: (*Host).openRecovery},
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
	if err := cfg.detach(); err != nil {
		return nil, errors.Join(err, closeConn(cfg.Conn))
	}
	h, err := open(ctx, cfg)
	if errors.Is(err, ErrSuperseded) && cfg.Conn == nil {
		// The first attempt has marked the directory as superseded, so the second empties it and
		// joins. That needs a new socket, since a given Conn has been closed.
		return open(ctx, cfg)
	}
	return h, err
}

func open(ctx context.Context, cfg Config) (*Host, error) {
	if err := cfg.Validate(); err != nil {
		return nil, errors.Join(err, closeConn(cfg.Conn))
	}
	h := &Host{
		cfg:        cfg,
		log:        cfg.withDefaults().Logger,
		ready:      make(chan struct{}),
		splitBrain: make(chan quictransport.Event, 1),
	}
	h.yieldToClients = cfg.SnapshotRate == 0
	h.log = eventlog.Naming(h.log, h.keyspaceName)
	h.alertLog = h.log
	if cfg.Logger == nil {
		h.alertLog = slog.Default()
	}

	h.guard = hooks.GuardOf(cfg.EtcdFiles, h.log)
	h.ctx, h.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	h.health, h.fail = context.WithCancelCause(context.Background())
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

// expose gives this module's tests what the public API hides from them.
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
		err = h.replaceUnreadable(ctx, err)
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
		Revoked:           func(c *x509.Certificate) error { return certauth.CheckRevoked(h.catalog.View(), c) },
		Names:             &h.addrCache.Book,
		Profile:           h.cfg.profile(cmp.Or(probe.From(ctx).TopLevel, level.Top)),
		Level:             func() uint8 { return uint8(h.catalog.View().Finalized) },
		Upgraded:          func() bool { return h.catalog.View().Upgraded },
		Snapshot: func(ctx context.Context, from NodeID, s *quictransport.Stream) {
			defer h.guard.Recover(guard.NoGroup, "receiving a snapshot", nil)
			h.courier.Serve(ctx, from, s)
		},
		// A silent peer is disconnected when an election would be due, and dialled again well
		// before the next.
		Limits: quictransport.Limits{
			Beacon:  h.cfg.Heartbeat,
			Silence: h.cfg.ElectionTimeout,
			Dial:    h.cfg.ElectionTimeout * 7 / 10,
			// calls between nodes take at most half, so forwarded requests have room
			Forwards: 2 * peerrpc.PerPeer,
		},
	})
	if err == nil {
		h.cfg.Conn = nil // the transport owns the socket from here on
	}
	return err
}

// openSocket runs before bootstrap, which may need to know the port. Until the transport owns the
// socket, Open closes it after a failure.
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
		// no new request.
		Seed:            uint64(h.identity.Generation) ^ uint64(h.incarnation)*0x9e3779b97f4a7c15,
		Log:             h.store,
		Transport:       outbound{h.transport, h.calls},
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
	for _, g := range h.store.Groups() {
		c := h.groupConfig(h.catalogGroup(g.Group))
		// A node that has never taken part fails to open if using a machine would lose data. The
		// exception is a node that may be a member with a lost directory, which only its peers can
		// tell it.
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
	h.began = time.Now()
	asks := !h.firstStart && len(h.members()) > 0
	if asks {
		h.beginAsking()
	}

	if err := h.transport.Start(inbound{h.engine, h}); err != nil {
		return err
	}
	h.tasks.Go(func() { h.addrCache.Run(h.ctx, h.calls, h.transport.Peers) })
	if asks {
		h.tasks.Go(func() { h.startWork(stewardCtx) })
	} else {
		h.startWork(stewardCtx)
	}
	return nil
}

// startWork starts the replicas and all background work, once the peers have answered. If they have
// refused the node, its replicas are out of service by then.
func (h *Host) startWork(stewardCtx context.Context) {
	h.finishAsking()
	if h.ctx.Err() != nil {
		return
	}
	if why := h.starts.Err(); why != nil { // before a group with a single voter can elect this node
		h.quarantineAll(why)
	}

	h.started.Store(true)
	h.engine.Start()
	h.tasks.Go(h.watchPauses)
	h.tasks.Go(h.watch)
	h.tasks.Go(h.watchExpiry)
	h.tasks.Go(func() { h.steward.Run(stewardCtx) })
	h.tasks.Go(func() { h.repairer.Run(stewardCtx) })
	h.tasks.Go(func() { h.catalogSync.Run(stewardCtx) })
	h.tasks.Go(func() { h.starts.Run(h.ctx) })
	h.tasks.Go(func() { h.directory.Run(h.ctx) })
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

// Kill stops the node abruptly, as kill -9 would, and closes its files. For tests.
func (h *Host) Kill() error { return h.stop(context.Background(), true) }

// stop undoes the completed steps of Open in reverse order. Only the first call has an effect.
func (h *Host) stop(ctx context.Context, abruptly bool) error {
	h.closer.Do(func() {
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
		h.closed = errors.Join(errs...)
	})
	return h.closed
}

// Names is for packages backup and etcd. It returns the names and addresses that the node remembers
// over a restart.
func (h *Host) Names() *peeraddr.Keeper { return h.addrCache }
