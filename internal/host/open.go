package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/format/level"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/host/cluster/peeraddr"
	"flotilla/internal/host/hooks"
	"flotilla/internal/host/probe"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/host/replica/reclaim"
	"flotilla/internal/util/eventlog"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/overlap"
	"flotilla/quictransport"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/logstore"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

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
		{name: "finish setting data aside", open: (*Host).resumeSetAside},
		{name: "set the data aside", open: (*Host).startEmpty},
		{name: "first start", open: (*Host).checkFirstStart},
		{name: "data directory", open: func(h *Host, _ ctx) error { return logstore.MakeDir(h.cfg.Dir) }},
		{name: "label of start-empty", open: (*Host).noteStartEmpty},
		// Refuse a directory that was marked because its cluster may have split in two.
		{name: "membership", open: func(h *Host, _ ctx) error { return bootstrap.CheckSplit(h.cfg.Dir) }},
		{name: "set a superseded directory aside", open: (*Host).startOver},
		{
			name:  "catalog",
			open:  (*Host).openCatalog,
			close: func(h *Host, _ ctx) error { return h.catalog.Close() },
		},
		{name: "machine version", open: func(h *Host, _ ctx) error { return h.checkMachineVersion() }},
		{name: "identity", open: func(h *Host, c ctx) error { return h.identify(c, h.catalog.View()) }},
		{name: "owner of the folders", open: (*Host).checkOwners},
		{name: "socket", open: (*Host).openSocket},
		{name: "set aside what has no catalog", open: (*Host).setAsideWithoutCatalog},
		{
			name:  "log",
			open:  (*Host).openLog,
			close: func(h *Host, _ ctx) error { return h.store.Close() },
		},
		{name: "snapshots", open: (*Host).openSnapshots},
		{name: "discard an unused first start", open: (*Host).undoBootstrap},
		{name: "unmark the folders", open: (*Host).unmarkEmptyFolders},
		// At a first start, found a new cluster or join an existing one.
		{name: "birth", open: (*Host).bootstrapOrJoin},
		{name: "versions of the kinds", open: (*Host).findKindVersions},
		{name: "incarnation", open: (*Host).nextIncarnation},
		{name: "mark the folders", open: (*Host).markFolders},
		{
			name:  "record of starts",
			open:  (*Host).openStarts,
			close: (*Host).closeStarts,
			kill:  func(*Host, ctx) error { return nil },
		},
		{name: "unused files", open: (*Host).sweepUnusedFiles},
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
		{name: "kept files", open: (*Host).openKept, close: (*Host).closeKept},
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

// Open starts a node and returns while it is still finding its cluster: call WaitReady.
func Open(ctx context.Context, cfg Config) (*Host, error) {
	if err := cfg.detach(); err != nil {
		return nil, errors.Join(err, closeConn(cfg.Conn))
	}
	h, err := open(ctx, cfg)
	if errors.Is(err, ErrSuperseded) && cfg.Conn == nil {
		// The cluster has registered another data directory for this node. The first attempt has
		// marked this one as superseded, so the second sets it aside and joins. That works only if
		// the node opens its own socket, because the first attempt has closed a Conn that the
		// caller gave.
		return open(ctx, cfg)
	}
	return h, err
}

func open(ctx context.Context, cfg Config) (*Host, error) {
	if err := cfg.Validate(); err != nil {
		return nil, errors.Join(err, closeConn(cfg.Conn))
	}
	h := &Host{
		cfg:                 cfg.preferringJoin(),
		log:                 cfg.withDefaults().Logger,
		floor:               probe.From(ctx).Floor(),
		atFloor:             make(chan struct{}),
		ready:               make(chan struct{}),
		decided:             make(chan struct{}),
		replicasStarted:     make(chan struct{}),
		knownByOtherDisk:    make(chan struct{}, 1),
		earlierClusterSigns: make(chan quictransport.Event, 1),
	}
	h.yieldToClients = cfg.SnapshotRate == 0
	h.log = eventlog.Naming(h.log, h.keyspaceName)
	h.alertLog = h.log
	if cfg.Logger == nil {
		h.alertLog = slog.Default()
	}

	h.ctx, h.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	h.failCtx, h.cancelFailCtx = context.WithCancelCause(context.Background())
	h.keyspaces = cfg.Keyspaces
	if cfg.Keyspaces == nil {
		h.keyspaces = hooks.None{
			Panics:    &guard.Guard{Log: h.log},
			FreeBytes: func() (int64, error) { return reclaim.Headroom(h.logPath()) },
		}
	}
	h.guard = h.keyspaces.Guard()
	h.nextGeneration = bootstrap.NewGeneration()
	for _, s := range steps() {
		err := context.Cause(ctx)
		if err == nil {
			err = s.open(h, ctx)
		}
		if err != nil {
			err = fmt.Errorf("open node in %s: %s: %w", cfg.Dir, s.name, h.explainFullDisk(err))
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
	h.epochFence = epoch.NewHolder(h.catalog.View().Epoch)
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
		Fence:             h.epochFence,
		ClientConn:        h.cfg.ClientConn,
		Join:              h.handleJoin,
		Generations:       h.expectedGeneration,
		Starts:            h.starts,
		RestrictedClients: h.cfg.RestrictedClients,
		HandshakeFailed:   h.cfg.HandshakeFailed,
		PeerDials:         h.notePeerDial,
		ResetKey:          resetKey,
		Events:            h.transportEvent,
		Registration:      h.registration,
		Revoked:           h.checkPeerCertificate,
		Names:             &h.addrCache.Book,
		Profile:           h.cfg.profile(cmp.Or(probe.From(ctx).TopLevel, level.Top)),
		Level:             func() uint8 { return uint8(max(h.floor, h.catalog.View().Finalized)) },
		Machine:           h.requiredMachineVersion,
		NoDetours:         func() bool { return h.catalog.View().Wishes().NoDetours },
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

	h.engine, err = multiraft.New(multiraft.Config{
		Self:            h.identity.NodeID,
		Heartbeat:       h.cfg.Heartbeat,
		ElectionTimeout: h.cfg.ElectionTimeout,
		// The seed differs at every start, so a late answer to a read of an earlier process matches
		// no new request. The large odd factor spreads the incarnation over all 64 bits.
		Seed:            uint64(h.identity.Generation) ^ uint64(h.incarnation)*0x9e3779b97f4a7c15,
		Log:             h.store,
		Transport:       outbound{h.transport, h},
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
		HoldsElections:  h.isUndecided,
		AvoidsLeading:   h.avoidsLeading,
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
	groups := h.store.Groups()
	constructors := make([]constructor, len(groups))
	overlapped := overlap.Calls[StateMachine]{
		Patience: slowConstructor,
		Limit:    max(h.cfg.MachineWorkers, 1),
	}
	defer overlapped.Wait()
	for i, g := range groups {
		entry := h.storedGroup(g.Group)
		constructors[i] = h.constructorOf(entry)
		// A keyspace is opened only after groupConfigWith has seen whether it is to be left closed.
		if g.Group != wire.MetadataGroup && !h.cfg.isKeyspace(entry.Kind) {
			constructors[i] = overlapped.Add(constructors[i])
		}
	}

	for i, g := range groups {
		c := h.groupConfigWith(h.storedGroup(g.Group), constructors[i])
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
	if !h.bootstrapping.Load() {
		h.noteMembership()
		close(h.decided)
	}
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
		// Run returns at once, and its end releases the callers that wait for the steward.
		h.steward.Run(h.ctx)
		return
	}
	// If the data directory is an older copy, stop the replicas before any can elect itself.
	if why := h.starts.Err(); why != nil {
		h.quarantineAll(why)
	}

	close(h.replicasStarted)
	h.engine.Start()
	h.startBackgroundTasks(stewardCtx)
}

// startBackgroundTasks starts the goroutines that run beside the replicas. Those that get
// stewardCtx change replicas, and stop early if the node has to give up its data directory.
func (h *Host) startBackgroundTasks(stewardCtx context.Context) {
	h.tasks.Go(h.watchPauses)
	h.tasks.Go(h.failWithEngine)
	h.tasks.Go(h.watchExpiry)
	h.tasks.Go(func() {
		h.awaitDecision(stewardCtx)
		h.steward.Run(stewardCtx)
	})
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
	h.tasks.Go(h.registerAndServe)
	h.tasks.Go(h.watchInitialStates)
	if h.cfg.EtcdAddr != "" {
		h.tasks.Go(h.keepEtcdPeers)
	}
}

// Close stops the node gracefully.
func (h *Host) Close(ctx context.Context) error { return h.stop(ctx, false) }

// Kill stops the node abruptly, as kill -9 would, and closes its files.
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
