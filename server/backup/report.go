package backup

import (
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/status/findings"
	"flotilla/internal/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/storage"
)

// keyspaceStatus returns how far the backup of a keyspace has come. It returns nil unless there is
// a backup and this node leads the keyspace. A replica that knows no leader answers too, because
// only its answer can tell a restore that the last objects are missing.
//
// The answer combines three records that the Shipper keeps:
//
//   - The tracker knows up to which log index each keyspace has been shipped (uploaded). It calls a
//     group open if that may have something to ship, and the next round of shipping checks the
//     open groups.
//   - Audits check that the bucket still has every object that a restore needs.
//   - workErrors has the last error of each kind of work.
func (s *Shipper) keyspaceStatus(g flotilla.GroupID) *protocol.KeyspaceBackup {
	defer s.guard.Recover(g, "the status of the backup", nil)
	// The series numbers the backup's settings, and is 0 if there is no backup.
	if s.followSeries() == 0 {
		return nil
	}

	group, _ := s.host.View().FindGroup(g)
	// p is how far the keyspace has been shipped, if that is known. since is when this replica
	// began to hold something unshipped, or 0.
	p, known, since := s.tracker.position(g)
	r, here := s.host.Replica(g)
	reports := r.Leader == s.host.NodeID() || here && known && r.Leader == wire.NoNode
	// Until is set for a keyspace that has been replaced, and is only kept for a while.
	if !reports || group.Until != 0 {
		return nil
	}

	f := &protocol.KeyspaceBackup{Revision: p.Revision}
	if known {
		f.Shipped = time.UnixMilli(p.Shipped).UTC()
	}
	// Seen is when an audit last found every object that the newest state needs.
	if seen := s.audits.of(g).Seen; seen != 0 {
		f.Whole = timeAt(seen)
	}
	if !known && since == 0 { // no round has checked the keyspace yet, so make the next one do so
		since = time.Now().UnixMilli()
		s.tracker.markOpen(g, since)
	}

	if m := s.node.Store().Lookup(g); m != nil && since != 0 {
		// The backup is behind if its position is unknown, if the replica has applied more than was
		// shipped, or if the keyspace still needs a full copy (a base).
		if index, _ := m.Latest(); !known || index > p.Index || p.lacksBase() {
			// Report at least a millisecond, because 0 means that the backup is up to date.
			f.BehindSeconds = max(time.Since(time.UnixMilli(since)).Seconds(), 0.001)
			f.Error = s.workErrors.first(workShipping, workBases)
		}
	}
	if f.Error == "" && !s.audits.of(g).isComplete() {
		f.Error = "the bucket has lost objects, which are shipped again"
	} else if f.BehindSeconds == 0 && s.audits.hasFailed(g) {
		// The last audit has failed, although no loss is known to be left. This is reported only
		// once the backup is up to date. A restore that finds the backup behind waits for the next
		// round, but does not wait if it sees an error.
		f.Error = "the bucket had lost objects, and no audit has yet seen that they are back"
	}
	return f
}

// firstLateAfter replaces lateAfter for the first backup of a keyspace, which copies all of its
// data. It applies only while nothing fails.
const firstLateAfter = 15 * time.Minute

// laggingKeyspaces returns the names of the keyspaces led here whose backup is late, and the
// largest lag of all.
func (s *Shipper) laggingKeyspaces() (names []string, worst float64) {
	for _, id := range s.tracker.openGroups() {
		if f := s.keyspaceStatus(id); f != nil {
			limit := lateAfter
			if f.Shipped.IsZero() && f.Error == "" {
				limit = firstLateAfter
			}
			worst = max(worst, f.BehindSeconds)
			if f.BehindSeconds >= limit.Seconds() {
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
	warn := func(kind *findings.Kind, text phrase.Phrase, next phrase.Step) {
		list = append(list, emit.OnNode(self, kind, text, next))
	}
	if names, worst := s.laggingKeyspaces(); len(names) > 0 {
		behind := time.Duration(worst) * time.Second
		warn(
			findings.BackupBehind,
			phrase.Of("the backup is up to %v behind in %s", behind, phrase.Keyspaces(names)),
			phrase.Next("check_bucket",
				fmt.Sprintf("check the connection from node %d to the bucket; writes go on meanwhile", self)),
		)
	}

	if names := s.audits.incompleteGroups(); len(names) > 0 {
		warn(
			findings.BackupIncomplete,
			phrase.Of("the bucket has lost objects, so the backup cannot restore %s", abbreviateNames(names)),
			phrase.Next("stop_deletions", "find what deletes them, such as a lifecycle rule of the bucket; the nodes upload them again"),
		)
	}
	if names := s.audits.mixedKeyspaces(); len(names) > 0 {
		warn(
			findings.BackupIncomplete,
			phrase.Of("the backup mixes two histories, so it cannot restore the latest state of %s", phrase.Keyspaces(names)),
			phrase.Next("move_backup", "continue in another directory or prefix with `flotilla backup configure --to`, and keep this one for earlier points in time"),
		)
	}

	if text, next, found := s.audits.lifecycle.Load().describe(); found {
		warn(findings.BackupLifecycle, text, next)
	}
	if text, next, found := s.leftBehind.describe(s.host.View()); found {
		warn(findings.BackupLeftBehind, text, next)
	}
	// A fork means that the bucket holds another history of this cluster. The cluster then begins a
	// new life in another folder, but only if its upgrade level allows that (mayBeginLife).
	// Otherwise nothing is uploaded. (Merging an empty state only reads this node's own.)
	if fork := s.mergeHistoryState(historyState{}).Fork; fork != "" && !s.mayBeginLife() {
		reason := phrase.Of("nothing is uploaded, because the backup has another history of this cluster: %s", fork)
		warn(findings.BackupFailing, phrase.Of("node %d: %s", self, phrase.Detail(reason)),
			phrase.Next("move_or_finalize", newLifeAdvice))
	} else if why := s.workErrors.first(
		workShipping,
		workKeyspace,
		workBases,
		workCatalog,
		workSnapshots,
		workMaintenance,
		workAuditing,
		workFinalFlushes,
		workLeftBehind,
	); why != "" {
		warn(findings.BackupFailing, phrase.Of("node %d: %s", self, phrase.Detail(why)),
			phrase.Next("fix_or_move", "fix the cause, or choose another destination with `flotilla backup configure`; the nodes keep trying"))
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
		gauge("configured", "1 if the cluster has a continuous backup.", func() float64 {
			return oneIf[s.series.Load() != 0]
		}),
		gauge(
			"behind_seconds",
			"The age of the oldest change that the backup lacks, among the keyspaces led here.",
			func() float64 {
				_, worst := s.laggingKeyspaces()
				return worst
			},
		),
		gauge(
			"late_keyspaces",
			"Keyspaces led here whose backup is a minute behind, or whose first backup has taken 15 minutes.",
			func() float64 {
				names, _ := s.laggingKeyspaces()
				return float64(len(names))
			},
		),
		gauge("failing", "1 while some work of this node for the backup fails.", func() float64 {
			return oneIf[s.workErrors.any()]
		}),
		gauge("incomplete", "Keyspaces and other groups whose newest state the bucket lacked at the last audit, at the leader of group 0.",
			func() float64 {
				return float64(len(s.audits.incompleteGroups()) + len(s.audits.mixedKeyspaces()))
			}),
		prometheus.NewCounterFunc(
			prometheus.CounterOpts{
				Name: "flotilla_backup_losses_total",
				Help: "How often a group was found incomplete in the bucket.",
			},
			func() float64 { return float64(s.audits.losses.Load()) },
		),
		prometheus.NewCounterFunc(
			prometheus.CounterOpts{Name: "flotilla_backup_requests_total", Help: "Requests to the backup's bucket."},
			func() float64 { return float64(s.requests.Load()) },
		),
	}
}

// The kinds of work that can fail, as messages name them.
const (
	workShipping     = "uploading changes"
	workKeyspace     = "uploading a keyspace"
	workBases        = "uploading a full copy"
	workCatalog      = "saving the catalog"
	workSnapshots    = "saving a group"
	workMaintenance  = "cleaning up the bucket"
	workAuditing     = "checking the bucket"
	workFinalFlushes = "uploading a deleted keyspace"
	workLeftBehind   = "reading an earlier history"
)

// workErrors has the last error of each kind of work, and logs when a failure begins or ends.
type workErrors struct {
	log *slog.Logger
	mu  sync.Mutex
	of  map[string]error
}

func (t *workErrors) record(work string, err error) {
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
		t.of[work] = err
		if was == nil {
			t.log.Warn("the backup fails", "at", work, "error", err)
		}
	}
}

// endThrottling ends the failure of a kind of work if throttling was its cause.
func (t *workErrors) endThrottling(work string) {
	t.mu.Lock()
	throttled := errors.Is(t.of[work], storage.ErrThrottled)
	t.mu.Unlock()
	if throttled {
		t.record(work, nil)
	}
}

func (t *workErrors) clear() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.of = nil
}

func (t *workErrors) any() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.of) > 0
}

// first describes the first of the given kinds of work that fails, or returns "".
func (t *workErrors) first(kinds ...string) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, work := range kinds {
		if err := t.of[work]; err != nil {
			return fmt.Sprintf("%s fails: %.300s", work, err)
		}
	}
	return ""
}
