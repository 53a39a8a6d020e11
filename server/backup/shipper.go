package backup

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"filippo.io/age"
	"github.com/prometheus/client_golang/prometheus"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/pause"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/keyspaces"
	"flotilla/server/survey"
)

const (
	// shipEvery is the time between two packs of a node. The loss of all nodes costs about that many seconds of writes.
	shipEvery = 5 * time.Second
	// lateAfter is from when status says that a keyspace's backup is behind.
	lateAfter = time.Minute
	// closePatience is how long Close tries to ship the last changes, and then how long it waits for a directory that hangs.
	closePatience = 2 * time.Second
)

// Shipper carries out the continuous backup at one node. It does nothing while the cluster has none. It only reads what is committed, so a
// bucket that is slow or down delays no write. Its methods are safe for concurrent use.
type Shipper struct {
	node *keyspaces.Node
	host *flotilla.Host
	dir  string
	log  *slog.Logger

	ledger ledger
	// series is the ledger's, and 0 without a backup. following is held while it changes, and guards the settings that it is of.
	series    atomic.Uint64
	followed  catalog.Backup
	following sync.Mutex
	// bygone has the keyspaces that were replaced already when this node saw the series begin. following guards it.
	bygone map[flotilla.GroupID]bool
	// shipments counts the packs and bases of all nodes that this one has heard of, and requests its own requests to the bucket.
	shipments atomic.Uint64
	requests  atomic.Int64

	// Owned by the goroutine of the rounds: where they ship to, and in which catalog and when they last looked for new keyspaces.
	target *target
	seen   *catalog.View
	seenAt int64
	// gaps has the index after which a gap was last logged for a keyspace. Every round of an outage finds it again.
	gaps map[flotilla.GroupID]flotilla.Index

	jobs     jobs
	troubles troubles

	life  context.Context
	end   context.CancelFunc
	stop  chan struct{} // closed to ask for a last round
	tasks sync.WaitGroup
}

// target is the settings of a backup, ready for use.
type target struct {
	settings   catalog.Backup
	cluster    wire.ClusterID
	bucket     bucket.Bucket
	recipients []age.Recipient
}

func (t *target) keep() time.Duration { return time.Duration(t.settings.KeepSeconds) * time.Second }

func (t *target) writer() objectWriter {
	return objectWriter{recipients: t.recipients, index: index{Cluster: t.cluster}}
}

// Start begins to follow the backup of the cluster that node belongs to. dir is the node's data directory, and log may be nil. Call it at
// every node, right after keyspaces.Node.Start.
func Start(node *keyspaces.Node, dir string, log *slog.Logger) *Shipper {
	s := &Shipper{node: node, host: node.Host(), dir: dir, log: cmp.Or(log, slog.New(slog.DiscardHandler)), stop: make(chan struct{})}
	s.life, s.end = context.WithCancel(context.Background())
	s.troubles.log, s.gaps = s.log, map[flotilla.GroupID]flotilla.Index{}
	s.ledger.reset(0)
	if s.followSeries() != 0 {
		s.bygone = nil // the series began earlier
		s.loadPositions()
	}
	gossipService.Serve(s.host, s.serveGossip)
	probeService.Serve(s.host, s.serveProbe)
	node.SetShipper(tap{s})
	node.SetBackupFigures(s.figures)
	s.tasks.Go(s.run)
	s.tasks.Go(s.keepTidying)
	return s
}

// tap implements keyspaces.Shipper.
type tap struct{ *Shipper }

func (t tap) Applied(g flotilla.GroupID, index flotilla.Index, revision int64) {
	if t.series.Load() != 0 {
		t.ledger.applied(g, index, revision, time.Now().UnixMilli())
	}
}

// Shipped asks for the whole log of a keyspace whose position this node has yet to learn, as after a crash or while another node
// writes the first base.
func (t tap) Shipped(g flotilla.GroupID) (flotilla.Index, bool) {
	if index, known := t.ledger.neededAfter(g); known {
		return index, true
	}
	view := t.host.View()
	return 0, view.Backup().Series != 0 && view.NameOf(g) != ""
}

func (s *Shipper) cluster() wire.ClusterID { return s.host.View().Identity.ClusterID }

// followSeries has the ledger begin another series if the settings name one, and returns the present one.
func (s *Shipper) followSeries() uint64 {
	s.following.Lock()
	defer s.following.Unlock()
	view := s.host.View()
	now := view.Backup()
	if now.Series != s.series.Load() {
		if onlyRekeyed(s.followed, now) {
			s.ledger.rekey(now.Series)
		} else {
			s.ledger.reset(now.Series)
			s.bygone = map[flotilla.GroupID]bool{}
			for g := range view.Live() {
				if g.FormerName != "" {
					s.bygone[g.ID] = true
				}
			}
		}
		s.series.Store(now.Series)
	}
	s.followed = now
	return now.Series
}

// hadItsName reports whether a keyspace that stands aside has had a real name during the series. Any other must get no base, which
// would pass for the state of the name's holder.
func (s *Shipper) hadItsName(g *catalog.Group) bool {
	s.following.Lock()
	defer s.following.Unlock()
	return g.FormerName != "" && !s.bygone[g.ID]
}

// Close ships the last changes if that is quick, and stops. Call it once, before the host closes.
func (s *Shipper) Close() {
	close(s.stop)
	select {
	case <-s.life.Done():
	case <-time.After(closePatience):
	}
	s.Abandon()
}

// Abandon stops without shipping anything more, as a crash would.
func (s *Shipper) Abandon() {
	s.end()
	done := make(chan struct{})
	go func() {
		s.tasks.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(closePatience):
	}
}

// run does a round every shipEvery, and at once if the last has left something over.
func (s *Shipper) run() {
	defer s.end()
	defer func() { s.target.close() }()
	ticks := time.NewTicker(shipEvery)
	defer ticks.Stop()
	file := stored{version: s.ledger.version()}
	for last := false; !last; {
		select {
		case <-ticks.C:
		case <-s.stop:
			last = true
		case <-s.life.Done():
			return
		}
		for began := time.Now(); s.round(s.life) && time.Since(began) < storeEvery && pause.For(s.life, time.Millisecond) == nil; {
		}
		file = s.storePositions(file, last)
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
	if s.followSeries() != view.Backup().Series || !s.host.Serving() {
		return false
	}
	if s.target == nil || !s.target.settings.Equal(view.Backup()) {
		s.target.close()
		s.target, s.seen, s.seenAt = nil, &catalog.View{}, 0
	}
	if view.Backup().IsZero() {
		s.troubles.clear()
		return false
	}
	s.findNew(view)
	if s.target == nil {
		t, err := s.open(view.Backup())
		if s.troubles.note(troubleShipping, err); err != nil {
			return false
		}
		s.target = t
	}
	s.saveOtherGroups(s.target, view)
	return s.shipPack(ctx, s.target, view)
}

// findNew has the next pack look at the keyspaces that have changed in the catalog. A new one needs a base even if it is never written to.
func (s *Shipper) findNew(view *catalog.View) {
	now, deleted := time.Now().UnixMilli(), false
	for g := range view.ChangedSince(s.seen) {
		if deleted = deleted || g.Deleted; g.Name != "" && g.Hosted(s.host.NodeID()) {
			s.ledger.touch(g.ID, cmp.Or(s.seenAt, now))
		}
	}
	if s.seen, s.seenAt = view, now; deleted {
		s.ledger.forget(func(id flotilla.GroupID) bool { return isDeleted(view, id) })
		maps.DeleteFunc(s.gaps, func(id flotilla.GroupID, _ flotilla.Index) bool { return isDeleted(view, id) })
	}
}

func isDeleted(v *catalog.View, id flotilla.GroupID) bool {
	g, _ := v.FindGroup(id)
	return g.Deleted || v.Swept(id)
}

// figures returns how far the backup of a keyspace has come, or nil unless there is a backup and this node leads the keyspace. A replica
// that knows no leader answers too, because a restore can tell only from this that the last objects are missing.
func (s *Shipper) figures(g flotilla.GroupID) *protocol.KeyspaceBackup {
	if s.followSeries() == 0 {
		return nil
	}
	placed, _ := s.host.View().FindGroup(g)
	p, known, since := s.ledger.position(g)
	r, here := s.host.Replica(g)
	if answers := r.Leader == s.host.NodeID() || here && known && r.Leader == wire.NoNode; !answers || placed.Until != 0 {
		return nil
	}
	f := &protocol.KeyspaceBackup{Revision: p.Revision}
	if known {
		f.Shipped = time.UnixMilli(p.Shipped).UTC()
	}
	if !known && since == 0 { // no round has looked at it yet
		since = time.Now().UnixMilli()
		s.ledger.touch(g, since)
	}
	if m := s.node.Store().Lookup(g); m != nil && since != 0 {
		if index, _ := m.Latest(); !known || index > p.Index || p.lacksBase() {
			f.BehindSeconds, f.Error = max(time.Since(time.UnixMilli(since)).Seconds(), 0.001), s.troubles.first(troubleShipping, troubleBases)
		}
	}
	return f
}

// late returns the names of the keyspaces led here whose backup is lateAfter behind, and how far the latest of all is.
func (s *Shipper) late() (names []string, worst float64) {
	for _, id := range s.ledger.openGroups() {
		if f := s.figures(id); f != nil {
			if worst = max(worst, f.BehindSeconds); f.BehindSeconds >= lateAfter.Seconds() {
				g, _ := s.host.View().FindGroup(id)
				names = append(names, g.Name)
			}
		}
	}
	return names, worst
}

// Findings returns the warnings about the backup, for server.Config.Findings.
func (s *Shipper) Findings() (list []protocol.Finding) {
	self := s.host.NodeID()
	warn := func(code, text, next string) {
		list = append(list, protocol.Finding{Level: protocol.LevelWarning, Code: code, Text: text, Next: next, Node: self})
	}
	if names, worst := s.late(); len(names) > 0 {
		behind := time.Duration(worst) * time.Second
		warn("backup_behind", fmt.Sprintf("the backup is up to %v behind in %s", behind, survey.Names("keyspace", names)),
			fmt.Sprintf("check the way from node %d to the bucket; writes go on meanwhile", self))
	}
	if why := s.troubles.first(troubleShipping, troubleBases, troubleCatalog, troubleSnapshots, troubleTidying); why != "" {
		warn("backup_failing", fmt.Sprintf("node %d: %s", self, why), "mend the cause, or change the place with `flotilla backup configure`; the node keeps trying")
	}
	return list
}

// Collectors returns the metrics of the backup.
func (s *Shipper) Collectors() []prometheus.Collector {
	gauge := func(name, help string, value func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "flotilla_backup_" + name, Help: help}, value)
	}
	oneIf := map[bool]float64{true: 1}
	return []prometheus.Collector{
		gauge("configured", "1 if the cluster has a continuous backup.", func() float64 { return oneIf[s.series.Load() != 0] }),
		gauge("behind_seconds", "The age of the oldest change that the backup lacks, among the keyspaces led here.", func() float64 {
			_, worst := s.late()
			return worst
		}),
		gauge("failing", "1 while some work of this node for the backup fails.", func() float64 { return oneIf[s.troubles.any()] }),
		prometheus.NewCounterFunc(prometheus.CounterOpts{Name: "flotilla_backup_requests_total", Help: "Requests to the backup's bucket."},
			func() float64 { return float64(s.requests.Load()) }),
	}
}

// The kinds of work that can fail, as messages name them.
const (
	troubleShipping  = "shipping changes"
	troubleBases     = "shipping a base"
	troubleCatalog   = "saving the catalog"
	troubleSnapshots = "saving a group"
	troubleTidying   = "tidying the bucket"
)

// troubles has the last error of each kind of work, and logs when one begins or ends.
type troubles struct {
	log *slog.Logger
	mu  sync.Mutex
	of  map[string]error
}

func (t *troubles) note(work string, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch was := t.of[work]; {
	case err == nil && was != nil:
		t.log.Info("the backup no longer fails", "at", work)
		delete(t.of, work)
	case err != nil:
		if t.of == nil {
			t.of = map[string]error{}
		}
		if t.of[work] = err; was == nil {
			t.log.Warn("the backup fails", "at", work, "error", err)
		}
	}
}

func (t *troubles) clear() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.of = nil
}

func (t *troubles) any() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.of) > 0
}

// first describes the first of the works that fails, or returns "".
func (t *troubles) first(works ...string) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, work := range works {
		if err := t.of[work]; err != nil {
			return fmt.Sprintf("%s fails: %.300s", work, err)
		}
	}
	return ""
}
