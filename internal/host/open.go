package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/format/level"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/host/config"
	"flotilla/internal/host/datadir"
	"flotilla/internal/host/hooks"
	"flotilla/internal/host/machines"
	"flotilla/internal/host/probe"
	"flotilla/internal/host/replica/reclaim"
	"flotilla/internal/host/replica/repair"
	"flotilla/internal/util/eventlog"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/steps"
	"flotilla/quictransport"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/multiraft"
	"flotilla/snapshotstream"
)

// steps returns the steps that lead from a prepared data directory to a running engine.
func (h *Host) steps() []steps.Step {
	return []steps.Step{
		{
			Name:  "transport",
			Open:  h.openTransport,
			Close: h.closeTransport,
			Kill:  steps.Always(func() { h.transport.Kill() }),
		},
		// Set up the remote calls between nodes.
		{Name: "calls", Open: h.openCalls},
		{Name: "kept files", Open: h.openKept, Close: h.closeKept},
		// Set up the comparison of the replicas' hashes.
		{Name: "checks", Open: h.openChecker},
		{Name: "courier", Open: h.openCourier, Close: steps.Always(func() { h.courier.Close() })},
		{
			Name:  "machines",
			Open:  h.openMachines,
			Close: func(ctx context.Context) error { return h.machines.Close(ctx) },
		},
		{
			Name:  "engine",
			Open:  h.openEngine,
			Close: func(ctx context.Context) error { return h.engine.Close(ctx) },
			Kill:  steps.Always(func() { h.engine.Kill() }),
		},
		// Prepare for recoveries, in which an operator declares other nodes permanently lost.
		{Name: "recovery", Open: h.openRecovery},
		// Start the transport, the replicas and the background work.
		{Name: "traffic", Open: h.startUp, Close: steps.Always(func() {
			h.tasks.Wait()
			h.repairer.Close()
		})},
	}
}

// Open starts a node and returns while it is still finding its cluster: call WaitReady.
func Open(ctx context.Context, cfg config.Config) (*Host, error) {
	if err := cfg.Detach(); err != nil {
		return nil, errors.Join(err, datadir.CloseConn(cfg.Conn))
	}
	h, err := open(ctx, cfg)
	if errors.Is(err, datadir.ErrSuperseded) && cfg.Conn == nil {
		// The cluster has registered another data directory for this node. The first attempt has
		// marked this one as superseded, so the second sets it aside and joins. That works only if
		// the node opens its own socket, because the first attempt has closed a Conn that the
		// caller gave.
		return open(ctx, cfg)
	}
	return h, err
}

func open(ctx context.Context, cfg config.Config) (*Host, error) {
	if err := cfg.Validate(); err != nil {
		return nil, errors.Join(err, datadir.CloseConn(cfg.Conn))
	}
	h := &Host{
		log:        cfg.WithDefaults().Logger,
		minLevel:   probe.From(ctx).MinLevel(),
		atMinLevel: make(chan struct{}),
		ready:      make(chan struct{}),
		membership: membership{replicasStarted: make(chan struct{})},
		founding: founding{
			decided:             make(chan struct{}),
			knownByOtherDisk:    make(chan struct{}, 1),
			earlierClusterSigns: make(chan quictransport.Event, 1),
		},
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
		h.keyspaces = hooks.None(h.log, func() (int64, error) { return reclaim.Headroom(h.dir.LogPath()) })
	}
	h.guard = h.keyspaces.Guard()
	if err := h.openParts(ctx, cfg); err != nil {
		return nil, errors.Join(fmt.Errorf("open node in %s: %w", cfg.Dir, err), h.Kill())
	}
	h.expose(probe.From(ctx))
	return h, nil
}

// openParts prepares the data directory, and then opens all that runs on it.
func (h *Host) openParts(ctx context.Context, cfg config.Config) (err error) {
	h.dir, err = datadir.Prepare(ctx, cfg, datadir.Env{
		Lifetime:      h.ctx,
		Logger:        h.log,
		AlertLog:      h.alertLog,
		Keyspaces:     h.keyspaces,
		LogEvents:     h.logEvent,
		CatalogOpened: h.catalogForLog.Store,
	})
	if err != nil {
		return err
	}

	h.cfg = &h.dir.Config
	h.epochFence = epoch.NewHolder(h.View().Epoch)
	for _, id := range h.dir.MovedAway {
		h.formerFiles.Store(id, true)
	}
	h.snapshotStore = snapshotstream.NewShelf(h.dir.Snapshots, snapshotstream.ShelfConfig{
		Rate: h.cfg.SnapshotRate, Busy: func() bool { return h.engine.Busy() },
		Epoch:          func() snapshotstream.Epoch { return h.epochFence.Applied() },
		MachineVersion: h.exportedVersion,
	})
	h.revertHandler = &repair.Directory{
		Self:            h.NodeID(),
		Addr:            h.cfg.Listen,
		ElectionTimeout: h.cfg.ElectionTimeout,
		Starts:          h.dir.Starts,
		View:            h.View,
		Node:            rejoiner{h},
		Log:             h.log,
	}
	return h.dir.ExplainFullDisk(h.opened.Open(ctx, h.steps()))
}

func (h *Host) openMachines(context.Context) (err error) {
	h.machines, err = machines.Open(h.dir, machines.Env{
		Lifetime:    h.ctx,
		Logger:      h.log,
		AlertLog:    h.alertLog,
		Guard:       h.guard,
		Calls:       h.calls,
		Snapshots:   h.snapshotStore,
		Checker:     h.checker,
		Metadata:    h.meta,
		VetMetadata: h.validateMetadata,
		HasLostDisk: h.founding.lostDisk.Load,
	})
	return err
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
	p.Paused = h.membership.presence.Lapse
	p.ProposeMeta = h.meta.ProposeMeta
}

func (h *Host) openTransport(ctx context.Context) (err error) {
	h.meta = &metadata{host: h}
	h.membership.presence = h.newPresence()
	resetKey, err := h.resetKey()
	if err != nil {
		return err
	}

	h.transport, err = quictransport.New(quictransport.Config{
		Cluster:           h.dir.Identity.ClusterID,
		ClusterName:       h.dir.Identity.ClusterName,
		Self:              h.NodeID(),
		Incarnation:       h.dir.Incarnation,
		Generation:        h.dir.Identity.Generation,
		Conn:              h.cfg.Conn,
		TLS:               h.dir.TLS,
		Fence:             h.epochFence,
		ClientConn:        h.cfg.ClientConn,
		Join:              h.handleJoin,
		Generations:       h.expectedGeneration,
		Starts:            h.dir.Starts,
		RestrictedClients: h.cfg.RestrictedClients,
		HandshakeFailed:   h.cfg.HandshakeFailed,
		PeerDials:         h.notePeerDial,
		ResetKey:          resetKey,
		Events:            h.transportEvent,
		Registration:      h.registration,
		Revoked:           h.checkPeerCertificate,
		Names:             &h.dir.Names.Book,
		Profile:           h.cfg.Profile(cmp.Or(probe.From(ctx).TopLevel, level.Top)),
		Level:             func() uint8 { return uint8(max(h.minLevel, h.View().Finalized)) },
		Machine:           h.requiredMachineVersion,
		NoDetours:         func() bool { return h.View().ClusterSettings().NoDetours },
		Snapshot: func(ctx context.Context, from NodeID, s *quictransport.Stream) {
			defer h.guard.Recover(guard.NoGroup, "receiving a snapshot", nil)
			h.courier.Serve(ctx, from, s)
		},
		Unread: func(from NodeID, reply []byte) func(context.Context) { return h.calls.Unread(from, reply) },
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

// openEngine creates the engine and gives it every group whose log is stored here.
func (h *Host) openEngine(ctx context.Context) (err error) {
	h.engine, err = multiraft.New(multiraft.Config{
		Self:            h.NodeID(),
		Heartbeat:       h.cfg.Heartbeat,
		ElectionTimeout: h.cfg.ElectionTimeout,
		// The seed differs at every start, so a late answer to a read of an earlier process matches
		// no new request. The large odd factor spreads the incarnation over all 64 bits.
		Seed:            uint64(h.dir.Identity.Generation) ^ uint64(h.dir.Incarnation)*0x9e3779b97f4a7c15,
		Log:             h.dir.Log,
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
		NoteRestore:     h.machines.Restores().Store,
		NeededAfter:     h.logNeededAfter,
		MayOffer:        func() bool { return h.View().Level() >= level.Version11 },
		HoldsElections:  h.isUndecided,
		AvoidsLeading:   h.avoidsLeading,
		MayRefer:        func(id GroupID) bool { return h.repairer.MayRefer(id) },
	})
	if err != nil {
		return err
	}

	h.repairer = h.newRepairer()
	h.catalogSync = catalogsync.New(catalogsync.Config{
		Self:            h.NodeID(),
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
	if err := h.machines.AddStoredGroups(h.engine); err != nil {
		return errors.Join(err, h.engine.Close(ctx))
	}
	return nil
}

// startUp is the last step of Open. It starts the transport, and then the replicas. At a restart,
// the replicas start only after the peers were asked whether this node is still a member.
func (h *Host) startUp(context.Context) error {
	h.founding.isWaiting.Store(h.dir.NeverParticipated())
	if !h.founding.isWaiting.Load() {
		h.dir.NoteMembership()
		close(h.founding.decided)
	}
	h.loadEtcdPeers()
	h.meta.dialPeers()
	stewardCtx, stopSteward := context.WithCancel(h.ctx)
	h.stopSteward = stopSteward
	h.engineStartedAt = time.Now()
	asks := !h.dir.IsFirstStart && len(h.dir.OtherMembers()) > 0
	if asks {
		h.beginMembershipCheck()
	}

	if err := h.transport.Start(inbound{h.engine, h}); err != nil {
		return err
	}
	h.tasks.Go(h.wakeStatusWaiters)
	h.tasks.Go(func() { h.dir.Names.Run(h.ctx, h.calls, h.transport.Peers) })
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
	if why := h.dir.Starts.Err(); why != nil {
		h.quarantineAll(why)
	}

	close(h.membership.replicasStarted)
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
	h.tasks.Go(func() {
		h.awaitDecision(stewardCtx)
		if stewardCtx.Err() == nil {
			h.keyspaces.Tend(stewardCtx)
		}
	})
	h.tasks.Go(func() { h.repairer.Run(stewardCtx) })
	h.tasks.Go(func() { h.catalogSync.Run(stewardCtx) })
	h.tasks.Go(func() { h.dir.Starts.Run(h.ctx) })
	h.tasks.Go(func() { h.revertHandler.Run(h.ctx) })
	if h.founding.isWaiting.Load() {
		h.tasks.Go(h.awaitInitialMembers)
	}

	h.tasks.Go(func() { h.guard.Loop(h.ctx, "the scrub", func() { h.scrub.Run(h.ctx) }) })
	h.tasks.Go(func() { h.checker.Run(stewardCtx) })
	reclaimer := &reclaim.Reclaimer{
		Dir:               h.dir.LogPath(),
		Log:               h.dir.Log,
		Snapshots:         h.dir.Snapshots,
		Reader:            h.snapshotStore,
		Engine:            h.engine,
		SizesIfLowOnSpace: h.keyspaces.ShortOfRoom,
		Advance:           h.keyspaces.Advance,
		Reverted:          h.dir.Starts.Err,
		Deleted:           func(id GroupID) bool { return h.dir.Group(id).Deleted },
	}
	h.tasks.Go(func() {
		h.guard.Loop(stewardCtx, "freeing disk space", func() { reclaimer.Run(stewardCtx) })
	})
	h.tasks.Go(h.watchSplitBrain)
	h.tasks.Go(h.registerAndServe)
	h.tasks.Go(func() { h.machines.Run(h.ctx) })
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
		err := h.opened.Undo(ctx, abruptly)
		if h.dir != nil {
			err = errors.Join(err, h.dir.Close(ctx, abruptly))
		}

		h.disk.wait()
		h.bursts.Flush()
		h.feedReaders.Close()
		h.events.Close()
		h.views.Close()
		h.stopErr = err
	})
	return h.stopErr
}
