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
	// shipInterval is the time between two uploads of a node. If all nodes are lost, the writes of
	// about this much time are lost with them.
	shipInterval = 5 * time.Second
	// pollInterval is how often a node checks whether a round should come early.
	pollInterval = shipInterval / 10
	// lateAfter is the lag from which status says that a keyspace's backup is behind.
	lateAfter = time.Minute
	// closeTimeout is how long Close tries to ship the last changes. It is also how long Close then
	// waits for its goroutines, which may hang on a backup directory that does not answer.
	closeTimeout = 2 * time.Second
	// panicLabel names the work of this package in the report of a panic.
	panicLabel = "the backup"
)

// Shipper carries out the continuous backup at one node. Every shipInterval it does a round, in
// which it uploads ("ships") the new commands of the keyspaces that the node leads, all in one
// object, a pack. It does nothing while the cluster has no backup.
//
// A keyspace's backup begins with a base, which is a full copy, and goes on with the commands from
// its Raft log. Its position says how far it has been shipped, and its backlog is what has been
// applied beyond that. The tracker holds both, and the log is kept from the position on. A deletion
// waits until the backlog is shipped.
//
// A restore in place gives the new keyspace a temporary name, and then swaps the names. The
// replaced keyspace is set aside under a temporary name, and is shipped under the real one, its
// FormerName.
//
// A Shipper only reads what is committed, so a bucket that is slow or down delays no write. Its
// methods are safe for concurrent use.
type Shipper struct {
	node  *keyspaces.Node
	host  *flotilla.Host
	dir   string
	log   *slog.Logger
	guard *guard.Guard

	tracker tracker
	// series identifies the present run of the backup, with one location and one set of keys. It
	// equals the tracker's, and is 0 without a backup. seriesSettings has the settings of that
	// series. seriesMu guards seriesSettings, and is held while series changes.
	series         atomic.Uint64
	seriesSettings catalog.Backup
	seriesMu       sync.Mutex
	// seriesAtStart is the series with which the node has started. The keys of joinedSeries are all
	// series that this node is known to have worked on.
	seriesAtStart uint64
	joinedSeries  sync.Map
	// namingTimes has when this node saw a restored keyspace get its name, in Unix milliseconds.
	// seriesMu guards it.
	namingTimes map[flotilla.GroupID]int64
	// shipments counts the packs and bases that any node is known here to have uploaded. requests
	// counts this node's own requests to the bucket.
	shipments atomic.Uint64
	requests  atomic.Int64
	// reconciled holds a value of type reconciliation. Group 0 may be recovered by force after it
	// has lost its quorum, and may then lack changes that the backup has. The value names the last
	// such recovery with which the backup's folder is known to agree.
	reconciled atomic.Value

	// The goroutine of the rounds owns the following fields. target is where the rounds ship to.
	// seen is the catalog in which they last looked for new keyspaces, at the time seenAt.
	target *target
	seen   *catalog.View
	seenAt int64
	// waiting says that the last round could not ship yet, for a transient reason. ledElsewhere has
	// the keyspaces with a backlog that the round has left to another leader.
	waiting      bool
	ledElsewhere []flotilla.GroupID
	// gaps has, for each keyspace, the index after which a gap was last logged. It prevents a
	// repeated warning, since every round of an outage finds the gap again.
	gaps map[flotilla.GroupID]flotilla.Index

	// These are the parts of the Shipper that other files implement:
	//   - jobs tracks the uploads that run in the background.
	//   - workErrors has the last error of each kind of work.
	//   - rewrites has the small objects that the bucket has refused to replace.
	//   - forkDetector notices if the folder has a later history than this cluster's disks.
	//   - shutOut stops this node if a recovery has given it up, and gone concerns other such
	//     nodes.
	//   - heartbeats keeps this node out of a folder in which another cluster shows that it runs.
	//   - audits has the results of checking what the bucket really holds.
	//   - leftBehind tracks the cluster's earlier histories in the bucket.
	//   - lacking tracks their writes that the cluster lacks.
	//   - comparisons and past serve searches in the backup.
	//   - deletions has the deleted keyspaces that wait long for their last upload.
	jobs          jobs
	workErrors    workErrors
	rewrites      failedRewrites
	forkDetector  forkDetector
	shutOut       shutOutCheck
	gone          goneNodes
	heartbeats    heartbeats
	audits        audits
	leftBehind    leftBehind
	missingWrites missingWritesWatch
	comparisons   comparisons
	past          *pastSearch
	deletions     waitingDeletions

	ctx           context.Context
	cancel        context.CancelFunc
	stop          chan struct{} // Closed to ask for a last round.
	roundRequests chan func()   // Asks for a round. The function is called after the round.
	tasks         sync.WaitGroup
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
	// audits is notified of damage, unless it is nil. forkMarked says that the folder has a marker
	// object, which records that the folder has a later history than the cluster's disks.
	audits     *audits
	forkMarked bool
	// registered says that the bucket has the record which names this timeline as the latest, or
	// needs none (see ensureRegistered).
	registered bool
	// announced is the floor's Announced that was read after the last upload of a pack.
	announced int64
	// comparisons, unless it is nil, has the indexes of packs that the node has read recently.
	comparisons *comparisons
}

// keep returns the retention period.
func (t *target) keep() time.Duration { return time.Duration(t.settings.KeepSeconds) * time.Second }

func (t *target) writer() records.ObjectWriter {
	return records.ObjectWriter{Recipients: t.recipients, Index: records.Index{Cluster: t.timelineID}}
}

// Start returns a running Shipper for node. dir is the node's data directory, and log may be nil.
// Call it at every node, right after keyspaces.Node.Start.
func Start(node *keyspaces.Node, dir string, log *slog.Logger) *Shipper {
	s := &Shipper{
		node:  node,
		guard: node.Guard(),
		host:  node.Host(),
		dir:   dir,
		log:   cmp.Or(log, slog.New(slog.DiscardHandler)),
		stop:  make(chan struct{}),
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.workErrors.log = s.log
	s.rewrites.of = map[string]failedRewrite{}
	s.gaps = map[flotilla.GroupID]flotilla.Index{}
	s.past = newPastSearch()
	s.tracker.reset(0)
	s.namingTimes = map[flotilla.GroupID]int64{}
	s.shutOut.turn = make(chan struct{}, 1)
	s.missingWrites.turn = make(chan struct{}, 1)
	s.roundRequests = make(chan func(), 1)
	s.audits.results = map[flotilla.GroupID]auditResult{}
	s.seriesAtStart = s.syncSeries()
	s.loadPositions()
	s.loadHeartbeats()
	// Merging an empty state makes the fork detector record its start time. That must happen before
	// the node takes commands.
	s.mergeHistoryState(historyState{})
	historyService.Serve(s.host, s.serveHistory)
	progressService.Serve(s.host, s.serveProgress)
	auditService.Serve(s.host, s.serveAudit)
	takeOverService.Serve(s.host, s.serveTakeOver)
	lagService.Serve(s.host, s.serveLag)
	savedRowService.Serve(s.host, s.serveSavedRow)
	shipNowService.Serve(s.host, s.serveShipNow)
	lastWritesService.Serve(s.host, s.serveLastWrites)
	gossipService.Serve(s.host, s.serveGossip)
	entriesService.Serve(s.host, s.serveEntries)
	clockService.Serve(s.host, s.serveClock)
	probeService.Serve(s.host, s.serveProbe)
	leadersService.Serve(s.host, s.serveLeaders)
	missingWritesService.Serve(s.host, s.serveMissingWrites)
	tellBeatService.Serve(s.host, s.serveTellBeat)
	askBeatService.Serve(s.host, s.serveAskBeat)
	askEarlierBeatService.Serve(s.host, s.serveAskEarlierBeat)
	node.SetShipper(keyspaceObserver{s})
	node.SetBackupFigures(s.keyspaceStatus)
	s.tasks.Go(s.run)
	s.startOnceServing(s.runHeartbeat)
	s.tasks.Go(func() { s.guard.Keep(s.ctx, panicLabel, s.watchCatalog) })
	s.startOnceServing(s.runMaintenance)
	s.startOnceServing(s.watchMissingWrites)
	s.startOnceServing(s.visitFormerLocations)
	s.startOnceServing(s.finishDeletions)
	return s
}

// startOnceServing runs a loop that writes to the backup or deletes something, once the cluster
// has an upgrade level at which this version serves.
func (s *Shipper) startOnceServing(loop func()) {
	s.tasks.Go(func() {
		if inside.Host(s.host).WaitMinLevel(s.ctx) == nil {
			s.guard.Keep(s.ctx, panicLabel, loop)
		}
	})
}

// keyspaceObserver implements the interface keyspaces.Shipper, through which the node's keyspaces
// tell the Shipper what they apply.
type keyspaceObserver struct{ *Shipper }

func (o keyspaceObserver) Applied(g flotilla.GroupID, index flotilla.Index, revision int64) {
	if o.series.Load() != 0 {
		o.tracker.applied(g, index, revision, time.Now().UnixMilli())
	}
}

// Shipped returns the index after which the backup still needs a keyspace's log, and whether it
// needs the log at all. It asks for the whole log if this node has yet to learn the keyspace's
// position, as after a crash or while another node writes the first base.
func (o keyspaceObserver) Shipped(g flotilla.GroupID) (flotilla.Index, bool) {
	if index, known := o.tracker.neededAfter(g); known {
		// Keep the last shipped entry too: the next upload includes its hash.
		return max(index, 1) - 1, true
	}
	view := o.host.View()
	return 0, view.Backup().Series != 0 && view.NameOf(g) != ""
}

func (s *Shipper) cluster() wire.ClusterID { return s.host.View().Identity.ClusterID }

// syncSeries returns the series of the backup's present settings. If the series has changed, it
// first makes the tracker begin the new one. The tracker keeps its positions if the folder stays
// the same, and otherwise starts from nothing.
func (s *Shipper) syncSeries() uint64 {
	s.seriesMu.Lock()
	defer s.seriesMu.Unlock()
	now := s.host.View().Backup()
	if now.Series != s.series.Load() {
		if staysInFolder(s.seriesSettings, now) {
			s.tracker.rekey(now.Series)
		} else {
			s.tracker.reset(now.Series)
		}
		s.series.Store(now.Series)
		s.joinedSeries.Store(now.Series, nil)
		s.audits.forget(func(flotilla.GroupID) bool { return true })
	}
	s.seriesSettings = now
	return now.Series
}

// watchCatalog reacts to the changes that the next round would see too late. It records when a
// restored keyspace gets its name, and asks for a round when a node is given up.
func (s *Shipper) watchCatalog() {
	was := s.host.View()
	for view := range s.host.Topology(s.ctx) {
		for g := range view.ChangedSince(was) {
			old, _ := was.FindGroup(g.ID)
			s.seriesMu.Lock()
			if g.Deleted {
				delete(s.namingTimes, g.ID)
			} else if old.Stage().IsSetAside() && g.Stage() == stage.Live && s.host.Serving() {
				// The keyspace has exchanged its temporary name for the real one.
				s.namingTimes[g.ID] = time.Now().UnixMilli()
			}
			s.seriesMu.Unlock()
		}
		// Nodes that have just been given up must get their markers soon.
		if len(view.Recovery().Gone) > len(was.Recovery().Gone) {
			s.requestRound()
		}
		was = view
	}
}

// requestRound makes the next round come early.
func (s *Shipper) requestRound() {
	select {
	case s.roundRequests <- func() {}:
	default: // A round has been asked for already.
	}
}

// namedAt returns when this node saw a restored keyspace get its name, or 0.
func (s *Shipper) namedAt(g flotilla.GroupID) int64 {
	s.seriesMu.Lock()
	defer s.seriesMu.Unlock()
	return s.namingTimes[g]
}

// Close ships the last changes if that is quick, and stops. Call it once, before the host closes.
func (s *Shipper) Close() {
	close(s.stop)
	select {
	case <-s.ctx.Done():
	case <-time.After(closeTimeout):
	}
	s.Abandon()
}

// Abandon stops without shipping anything more, as a crash would.
func (s *Shipper) Abandon() {
	s.cancel()
	done := make(chan struct{})
	go func() {
		s.tasks.Wait()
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
func (s *Shipper) run() {
	defer s.cancel()
	defer func() { s.target.close() }()
	ticks := time.NewTicker(shipInterval)
	defer ticks.Stop()

	file := positionsFileState{version: s.tracker.version()}
	s.waiting = s.series.Load() != 0
	for last := false; !last; {
		done := func() {}
		var poll <-chan time.Time
		if s.waiting || len(s.ledElsewhere) > 0 {
			poll = time.After(pollInterval)
		}

		select {
		case <-poll:
			if !s.waiting && !slices.ContainsFunc(s.ledElsewhere, s.leads) {
				continue
			}
		case <-ticks.C:
		case done = <-s.roundRequests:
		case <-s.stop:
			last = true
		case <-s.ctx.Done():
			return
		}

		s.guard.Try(guard.NoGroup, panicLabel, func() {
			began := time.Now()
			// Repeat while there is more to ship, but let no request for a round wait for ever.
			for s.round(s.ctx) {
				file = s.storePositions(file, false)
				if time.Since(began) >= storeInterval || syncutil.Sleep(s.ctx, time.Millisecond) != nil {
					break
				}
			}
		})
		done()
		s.guard.Try(guard.NoGroup, panicLabel, func() { file = s.storePositions(file, last) })
	}
}

func (t *target) close() {
	if t != nil {
		t.bucket.Close()
	}
}

// round ships what is due, and reports whether there is more.
func (s *Shipper) round(ctx context.Context) (more bool) {
	view := s.host.View()
	s.waiting, s.ledElsewhere = false, nil
	if s.syncSeries() != view.Backup().Series || !s.host.Serving() {
		s.waiting = !view.Backup().IsZero()
		return false
	}
	if s.target == nil || !s.target.settings.Equal(view.Backup()) {
		s.target.close()
		s.target, s.seen, s.seenAt = nil, &catalog.View{}, 0
	}

	if view.Backup().IsZero() {
		// Without a backup, merging an empty state makes the fork detector forget the
		// former folder.
		s.mergeHistoryState(historyState{})
		s.workErrors.clear()
		return false
	}

	s.findNew(view)
	if s.target == nil {
		t, err := s.openChecked(view.Backup())
		s.workErrors.record(workShipping, err)
		if err != nil {
			return false
		}
		s.target = t
	}

	// Each upload checks the heartbeat too. This spares the work, and puts off the listing of the
	// folder until its last writer has stopped.
	if s.heartbeats.lastSighting(s.target).refusal() != nil {
		s.waiting = true
		return false
	}

	// Shut the lost nodes out first. A failure must not hold up checkHistory, without which the
	// retention could not free a full bucket.
	markErr := s.shutOutGone(ctx, s.target)

	// Ship nothing until the folder is known to hold this cluster's history (ownsFolder). The check
	// can make the cluster change to another folder, so the settings are compared again after it.
	err := s.checkHistory(ctx, s.target)
	if err != nil && ctx.Err() == nil {
		s.workErrors.record(workShipping, err)
	}
	if !s.ownsFolder() || !s.host.View().Backup().Equal(s.target.settings) {
		s.waiting = err == nil
		return false
	}

	if err := cmp.Or(markErr, s.ensureRegistered(ctx, s.target)); err != nil {
		s.workErrors.record(workShipping, err)
		return false
	}
	// Groups that are not keyspaces are saved as snapshots, in the background.
	s.saveOtherGroups(s.target, view)
	return s.shipPack(ctx, s.target, view)
}

// findNew marks the keyspaces that have changed in the catalog, so that the next pack checks them.
// That is needed because a new keyspace must get a base even if it is never written to. findNew
// also forgets what is recorded about deleted keyspaces.
func (s *Shipper) findNew(view *catalog.View) {
	now, deleted := time.Now().UnixMilli(), false
	for g := range view.ChangedSince(s.seen) {
		deleted = deleted || g.Deleted
		if g.Name != "" && g.Hosted(s.host.NodeID()) {
			s.tracker.markPending(g.ID, cmp.Or(s.seenAt, now))
		}
	}
	s.seen, s.seenAt = view, now
	if deleted {
		s.tracker.forget(func(id flotilla.GroupID) bool { return isDeleted(view, id) })
		s.audits.forget(func(id flotilla.GroupID) bool { return isDeleted(view, id) })
		maps.DeleteFunc(s.gaps, func(id flotilla.GroupID, _ flotilla.Index) bool {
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
