package backup

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"filippo.io/age"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/internal/inside"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
	"flotilla/server/keyspaces"
)

const (
	// lateAfter is the lag from which status says that a keyspace's backup is behind.
	lateAfter = time.Minute
)

// Shipper is the set of jobs that carry out the continuous backup at one node. Each job owns its
// state, and lists the jobs that it uses in its own fields.
//
// The jobs read only committed commands, so a bucket that is slow or down delays no write.
type Shipper struct {
	*Node
	positions *Positions
	Jobs

	trigger     *roundTrigger
	rounds      *Rounds
	packer      *packer
	uploadJobs  *uploadJobs
	saver       *snapshotSaver
	rewrites    *rewrites
	audits      *audits
	auditor     *auditor
	sorter      *sorter
	retention   *retention
	maintenance *maintenance
	coverage    *coverage
	deletions   *deletions
	stopper     *stopper
	configurer  *configurer
	reporter    *reporter
}

// target is the destination of a backup: its settings, with the bucket opened and the keys parsed.
type target struct {
	settings catalog.Backup
	// timelineID names the folder in the bucket. The folder holds one timeline (history) of the
	// cluster.
	timelineID wire.ClusterID
	cluster    wire.ClusterID
	bucket     bucket.Bucket
	recipients []age.Recipient
	// forkMarked says that the folder contains a marker object, which records that the folder holds
	// a later history than the cluster's disks.
	forkMarked bool
	// registered says that the bucket has the record which names this timeline as the latest, or
	// needs none (see ensureRegistered).
	registered bool
	// announced is the floor's Announced that was read after the last upload of a pack.
	announced int64
}

// keep returns the retention period.
func (t *target) keep() time.Duration { return time.Duration(t.settings.KeepSeconds) * time.Second }

func (t *target) writer() records.ObjectWriter {
	return records.ObjectWriter{Recipients: t.recipients, Index: records.Index{Cluster: t.timelineID}}
}

// Start starts the jobs at a node. dir is the node's data directory, and log may be nil.
func Start(node *keyspaces.Node, dir string, log *slog.Logger) *Shipper {
	n := newNode(node, dir, log)
	s := &Shipper{Node: n, trigger: &roundTrigger{requests: make(chan func(), 1)}}
	s.audits = &audits{Node: n, results: map[flotilla.GroupID]auditResult{}}
	s.positions = New(n, s.audits.forgetAll)
	s.audits.positions = s.positions
	s.Jobs = NewJobs(n, s.positions, Hooks{
		requestRound: s.trigger.requestRound,
		requestAudit: s.audits.request,
		afterListing: s.audits.loadWatermarks,
	})
	s.createUploaders()
	s.createMaintainers()
	s.createCommands()

	s.serve()
	node.SetShipper(keyspaceObserver{n, s.positions, s.deletions})
	node.SetBackupFigures(s.reporter.keyspaceStatus)
	s.tasks.Go(s.rounds.run)
	s.tasks.Go(func() { s.guard.Keep(s.ctx, panicLabel, s.rounds.watchCatalog) })
	s.Jobs.start()
	s.startOnceServing(s.maintenance.runMaintenance)
	s.startOnceServing(s.deletions.finishDeletions)
	return s
}

// createUploaders creates the jobs that upload new data.
func (s *Shipper) createUploaders() {
	s.uploadJobs = &uploadJobs{Node: s.Node}
	s.rewrites = &rewrites{Node: s.Node, forks: s.forks, gate: s.gate, of: map[string]failedRewrite{}}
	s.saver = &snapshotSaver{
		Node:       s.Node,
		positions:  s.positions,
		forks:      s.forks,
		reconciler: s.reconciler,
		audits:     s.audits,
		uploadJobs: s.uploadJobs,
		rewrites:   s.rewrites,
	}
	s.coverage = &coverage{Node: s.Node, positions: s.positions, forks: s.forks, audits: s.audits, saver: s.saver}
	s.packer = &packer{
		Node:        s.Node,
		positions:   s.positions,
		forks:       s.forks,
		audits:      s.audits,
		uploadJobs:  s.uploadJobs,
		coverage:    s.coverage,
		gaps:        map[flotilla.GroupID]flotilla.Index{},
		namingTimes: map[flotilla.GroupID]int64{},
	}
	s.rounds = &Rounds{
		Node:       s.Node,
		positions:  s.positions,
		forks:      s.forks,
		forkCheck:  s.forkCheck,
		gate:       s.gate,
		gone:       s.gone,
		heartbeats: s.heartbeats,
		registry:   s.registry,
		audits:     s.audits,
		trigger:    s.trigger,
		packer:     s.packer,
		saver:      s.saver,
	}
}

// createMaintainers creates the jobs that keep the folder in order.
func (s *Shipper) createMaintainers() {
	s.retention = &retention{Node: s.Node, reconciler: s.reconciler, audits: s.audits}
	s.sorter = &sorter{Node: s.Node, gone: s.gone, audits: s.audits, retention: s.retention, rewrites: s.rewrites}
	s.auditor = &auditor{
		Node:      s.Node,
		positions: s.positions,
		gate:      s.gate,
		registry:  s.registry,
		audits:    s.audits,
		saver:     s.saver,
	}
	s.maintenance = &maintenance{
		Node:       s.Node,
		positions:  s.positions,
		forks:      s.forks,
		gate:       s.gate,
		gone:       s.gone,
		leftBehind: s.leftBehind,
		reconciler: s.reconciler,
		audits:     s.audits,
		auditor:    s.auditor,
		retention:  s.retention,
		rewrites:   s.rewrites,
		saver:      s.saver,
		sorter:     s.sorter,
	}
}

// createCommands creates the jobs that answer operators and the keyspaces' lifecycle.
func (s *Shipper) createCommands() {
	looks := &lastLooks{
		Node:      s.Node,
		positions: s.positions,
		gate:      s.gate,
		registry:  s.registry,
		audits:    s.audits,
		saver:     s.saver,
	}
	s.deletions = &deletions{
		Node:       s.Node,
		positions:  s.positions,
		coverage:   s.coverage,
		uploadJobs: s.uploadJobs,
		looks:      looks,
		trigger:    s.trigger,
	}
	s.stopper = &stopper{
		Node:       s.Node,
		positions:  s.positions,
		heartbeats: s.heartbeats,
		coverage:   s.coverage,
		uploadJobs: s.uploadJobs,
		looks:      looks,
		saver:      s.saver,
		trigger:    s.trigger,
	}
	s.configurer = &configurer{
		Node:       s.Node,
		heartbeats: s.heartbeats,
		registry:   s.registry,
		audits:     s.audits,
		prober:     prober{s.Node},
		stopper:    s.stopper,
	}
	s.reporter = &reporter{
		Node:          s.Node,
		positions:     s.positions,
		heartbeats:    s.heartbeats,
		missingWrites: s.missingWrites,
		audits:        s.audits,
		deletions:     s.deletions,
	}
}

// serve makes the jobs answer the other nodes.
func (s *Shipper) serve() {
	progressService.Serve(s.host, s.auditor.serveProgress)
	auditService.Serve(s.host, s.audits.serveAudit)
	takeOverService.Serve(s.host, s.packer.serveTakeOver)
	lagService.Serve(s.host, s.deletions.serveLag)
	savedRowService.Serve(s.host, s.deletions.serveSavedRow)
	shipNowService.Serve(s.host, s.trigger.serveShipNow)
	lastWritesService.Serve(s.host, s.stopper.serveLastWrites)
	probeService.Serve(s.host, s.configurer.prober.serveProbe)
	s.positions.serve()
	s.Jobs.serve()
}

// startOnceServing runs a loop that writes to the backup or deletes something, once the cluster
// has an upgrade level at which this version serves.
func (n *Node) startOnceServing(loop func()) {
	n.tasks.Go(func() {
		if inside.Host(n.host).WaitMinLevel(n.ctx) == nil {
			n.guard.Keep(n.ctx, panicLabel, loop)
		}
	})
}

// keyspaceObserver implements the interface keyspaces.Shipper, through which the node's keyspaces
// tell the Shipper what they apply.
type keyspaceObserver struct {
	*Node
	positions *Positions
	deletions *deletions
}

func (o keyspaceObserver) Applied(g flotilla.GroupID, index flotilla.Index, revision int64) {
	if o.positions.series.Load() != 0 {
		o.positions.applied(g, index, revision, time.Now().UnixMilli())
	}
}

// BackupLag reports which writes of a keyspace are missing from the backup.
func (o keyspaceObserver) BackupLag(ctx context.Context, id flotilla.GroupID) keyspaces.BackupLag {
	return o.deletions.backupLag(ctx, id)
}

// Shipped returns the index after which the backup still needs a keyspace's log, and whether it
// needs the log at all. It asks for the whole log if this node has yet to learn the keyspace's
// position, as after a crash or while another node writes the first base.
func (o keyspaceObserver) Shipped(g flotilla.GroupID) (flotilla.Index, bool) {
	if index, known := o.positions.neededAfter(g); known {
		// Keep the last shipped entry too: the next upload includes its hash.
		return max(index, 1) - 1, true
	}
	view := o.host.View()
	return 0, view.Backup().Series != 0 && view.NameOf(g) != ""
}

func (n *Node) cluster() wire.ClusterID { return n.host.View().Identity.ClusterID }

// Positions tracks how far each group is uploaded in the backup's present series, shares that with
// the other nodes, and keeps it over a restart. It is safe for concurrent use.
type Positions struct {
	*Node
	tracker

	// series identifies the present run of the backup, with one location and one set of keys. It
	// equals the tracker's, and is 0 without a backup.
	series atomic.Uint64
	// seriesMu guards seriesSettings, the settings of that series, and is held while series changes.
	seriesMu       sync.Mutex
	seriesSettings catalog.Backup
	// onNewSeries is called under seriesMu after series has changed.
	onNewSeries func()
	// seriesAtStart is the series with which the node started. The keys of joinedSeries are all
	// series in which this node is known to have taken part.
	seriesAtStart uint64
	joinedSeries  sync.Map
	// shipments counts the packs and bases that this node knows any node to have uploaded.
	shipments atomic.Uint64
}

// New returns the positions that the node stored before its restart, if there are any.
func New(n *Node, onNewSeries func()) *Positions {
	ps := &Positions{Node: n, onNewSeries: onNewSeries}
	ps.reset(0)
	ps.seriesAtStart = ps.syncSeries()
	ps.loadPositions()
	return ps
}

// serve makes the node answer the gossip of its peers.
func (ps *Positions) serve() { gossipService.Serve(ps.host, ps.serveGossip) }

// syncSeries returns the series of the backup's present settings. If the series has changed, it
// first makes the tracker begin the new one. The tracker keeps its positions if the folder stays
// the same, and otherwise starts from nothing.
func (ps *Positions) syncSeries() uint64 {
	ps.seriesMu.Lock()
	defer ps.seriesMu.Unlock()
	now := ps.host.View().Backup()
	if now.Series != ps.series.Load() {
		if staysInFolder(ps.seriesSettings, now) {
			ps.rekey(now.Series)
		} else {
			ps.reset(now.Series)
		}
		ps.series.Store(now.Series)
		ps.joinedSeries.Store(now.Series, nil)
		ps.onNewSeries()
	}
	ps.seriesSettings = now
	return now.Series
}

// Rounds is the loop that uploads this node's new data. Every shipInterval it checks that the node
// may write to the folder, and then uploads one pack and starts the snapshots that are due. It does
// nothing while the cluster has no backup.
type Rounds struct {
	*Node
	positions  *Positions
	forks      *forkDetector
	forkCheck  *ForkCheck
	gate       *Gate
	gone       *goneNodes
	heartbeats *heartbeats
	registry   *Registry
	audits     *audits
	trigger    *roundTrigger
	packer     *packer
	saver      *snapshotSaver

	// The goroutine of run owns the remaining fields. target is where the rounds upload to.
	target *target
	// seen is the catalog in which the rounds last looked for new keyspaces, at the time seenAt.
	seen   *catalog.View
	seenAt int64
	// waiting says that the last round could not upload yet, for a transient reason.
	waiting bool
}

// watchCatalog reacts to the changes that the next round would see too late. It records when a
// restored keyspace gets its name, and asks for a round when a node is given up.
func (r *Rounds) watchCatalog() {
	was := r.host.View()
	for view := range r.host.Topology(r.ctx) {
		r.packer.noteNamings(was, view)
		// Nodes that have just been given up must get their markers soon.
		if len(view.Recovery().Gone) > len(was.Recovery().Gone) {
			r.trigger.requestRound()
		}
		was = view
	}
}

// requestRound makes the next round come early.
func (t *roundTrigger) requestRound() {
	select {
	case t.requests <- func() {}:
	default: // A round has been asked for already.
	}
}

// noteNamings records when restored keyspaces exchange their temporary names for their real ones.
func (pk *packer) noteNamings(was, view *catalog.View) {
	pk.namingMu.Lock()
	defer pk.namingMu.Unlock()
	for g := range view.ChangedSince(was) {
		old, _ := was.FindGroup(g.ID)
		if g.Deleted {
			delete(pk.namingTimes, g.ID)
		} else if old.Stage().IsSetAside() && g.Stage() == stage.Live && pk.host.Serving() {
			pk.namingTimes[g.ID] = time.Now().UnixMilli()
		}
	}
}

// namedAt returns when this node saw a restored keyspace get its name, or 0.
func (pk *packer) namedAt(g flotilla.GroupID) int64 {
	pk.namingMu.Lock()
	defer pk.namingMu.Unlock()
	return pk.namingTimes[g]
}

// Close ships the last changes if that is quick, and stops. Call it once, before the host closes.
func (n *Node) Close() {
	close(n.stop)
	select {
	case <-n.ctx.Done():
	case <-time.After(closeTimeout):
	}
	n.Abandon()
}

// Abandon stops without shipping anything more, as a crash would.
func (n *Node) Abandon() {
	n.cancel()
	done := make(chan struct{})
	go func() {
		n.tasks.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(closeTimeout):
	}
}

// run does a round every shipInterval, and immediately if the last round has left something over.
// It also polls, so that a round comes early in two cases: the node has started but could not ship
// yet, or it has become the leader of a keyspace with a backlog. Without that, the changes from
// before a node's failure would wait for a second interval.
func (r *Rounds) run() {
	defer r.cancel()
	defer func() { r.target.close() }()
	ticks := time.NewTicker(shipInterval)
	defer ticks.Stop()

	file := positionsFileState{version: r.positions.version()}
	r.waiting = r.positions.series.Load() != 0
	for last := false; !last; {
		done := func() {}
		var poll <-chan time.Time
		if r.waiting || len(r.packer.ledElsewhere) > 0 {
			poll = time.After(pollInterval)
		}

		select {
		case <-poll:
			if !r.waiting && !slices.ContainsFunc(r.packer.ledElsewhere, r.leads) {
				continue
			}
		case <-ticks.C:
		case done = <-r.trigger.requests:
		case <-r.stop:
			last = true
		case <-r.ctx.Done():
			return
		}

		r.guard.Try(guard.NoGroup, panicLabel, func() {
			began := time.Now()
			// Repeat while there is more to ship, but let no request for a round wait for ever.
			for r.round(r.ctx) {
				file = r.positions.storePositions(file, false)
				if time.Since(began) >= storeInterval || syncutil.Sleep(r.ctx, time.Millisecond) != nil {
					break
				}
			}
		})
		done()
		r.guard.Try(guard.NoGroup, panicLabel, func() { file = r.positions.storePositions(file, last) })
	}
}

func (t *target) close() {
	if t != nil {
		t.bucket.Close()
	}
}

// round ships what is due, and reports whether there is more.
func (r *Rounds) round(ctx context.Context) (more bool) {
	view := r.host.View()
	r.waiting, r.packer.ledElsewhere = false, nil
	if r.positions.syncSeries() != view.Backup().Series || !r.host.Serving() {
		r.waiting = !view.Backup().IsZero()
		return false
	}
	if r.target == nil || !r.target.settings.Equal(view.Backup()) {
		r.target.close()
		r.target, r.seen, r.seenAt = nil, &catalog.View{}, 0
	}

	if view.Backup().IsZero() {
		// Without a backup, merging an empty state makes the fork detector forget the
		// former folder.
		r.forks.mergeHistoryState(historyState{})
		r.workErrors.clear()
		return false
	}

	r.findNew(view)
	if r.target == nil {
		t, err := r.gate.openChecked(view.Backup())
		r.workErrors.record(workShipping, err)
		if err != nil {
			return false
		}
		r.target = t
	}

	// Each upload checks the heartbeat too. This spares the work, and puts off the listing of the
	// folder until its last writer has stopped.
	if refusalOf(r.heartbeats.lastSighting(r.target).Watch) != nil {
		r.waiting = true
		return false
	}

	// Shut the lost nodes out first. A failure must not hold up checkHistory, without which the
	// retention could not free a full bucket.
	markErr := r.gone.shutOutGone(ctx, r.target)

	// Ship nothing until the folder is known to hold this cluster's history (ownsFolder). The check
	// can make the cluster change to another folder, so the settings are compared again after it.
	err := r.forkCheck.checkHistory(ctx, r.target)
	if err != nil && ctx.Err() == nil {
		r.workErrors.record(workShipping, err)
	}
	if !r.forks.ownsFolder() || !r.host.View().Backup().Equal(r.target.settings) {
		r.waiting = err == nil
		return false
	}

	if err := cmp.Or(markErr, r.registry.ensureRegistered(ctx, r.target)); err != nil {
		r.workErrors.record(workShipping, err)
		return false
	}
	// Groups that are not keyspaces are saved as snapshots, in the background.
	r.saver.saveOtherGroups(r.target, view)
	return r.packer.shipPack(ctx, r.target, view)
}

// findNew marks the keyspaces that have changed in the catalog, so that the next pack checks them.
// That is needed because a new keyspace must get a base even if it is never written to. findNew
// also forgets what is recorded about deleted keyspaces.
func (r *Rounds) findNew(view *catalog.View) {
	now, deleted := time.Now().UnixMilli(), false
	for g := range view.ChangedSince(r.seen) {
		deleted = deleted || g.Deleted
		if g.Name != "" && g.Hosted(r.host.NodeID()) {
			r.positions.markPending(g.ID, cmp.Or(r.seenAt, now))
		}
	}
	r.seen, r.seenAt = view, now
	if deleted {
		r.positions.forget(func(id flotilla.GroupID) bool { return isDeleted(view, id) })
		r.audits.forget(func(id flotilla.GroupID) bool { return isDeleted(view, id) })
		maps.DeleteFunc(r.packer.gaps, func(id flotilla.GroupID, _ flotilla.Index) bool {
			return isDeleted(view, id)
		})
	}
}

// isDeleted reports whether the catalog v marks the group as deleted, or has already dropped the
// record of its deletion.
func isDeleted(v *catalog.View, id flotilla.GroupID) bool {
	g, _ := v.FindGroup(id)
	return g.Deleted || v.Swept(id)
}

// reader returns a new reader of the target's folder.
func (t *target) reader() *Reader { return NewReader(t.bucket, t.timelineID) }
