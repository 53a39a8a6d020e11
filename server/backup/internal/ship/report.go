package ship

import (
	"cmp"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/timeline"
)

// LateAfter is the lag from which status says that a keyspace's backup is behind.
const LateAfter = time.Minute

// FirstLateAfter is the lag from which the first backup of a keyspace counts as late. It is longer
// than LateAfter, because that backup copies all of the data. It applies only while nothing fails.
const FirstLateAfter = 15 * time.Minute

// reporter turns the state of the other jobs into status, findings and metrics.
type reporter struct {
	*local.Node
	positions     *progress.Positions
	heartbeats    *timeline.Heartbeats
	missingWrites *timeline.MissingWrites
	audits        *audits
	deletions     *deletions
}

// KeyspaceStatus returns how far keyspace g is backed up, or nil if there is no backup or this node
// is not the one to report on it. Normally only the keyspace's leader reports. A replica that knows
// no leader reports too, because nothing else could then tell a restore that the newest objects are
// missing from the bucket.
func (rp *reporter) KeyspaceStatus(g flotilla.GroupID) *protocol.KeyspaceBackup {
	defer rp.Guard.Recover(g, "the status of the backup", nil)
	if rp.positions.SyncSeries() == 0 {
		return nil
	}

	group, _ := rp.Host.View().FindGroup(g)
	p, known, since := rp.positions.Position(g)
	r, here := rp.Host.Replica(g)
	reports := r.Leader == rp.Host.NodeID() || (here && known && r.Leader == wire.NoNode)
	// The other keyspaces that are set aside are discarded soon, and a finding says so if they
	// cannot be.
	if !reports || !contents.MustBeStored(rp.Host.View(), &group) {
		return nil
	}

	f := &protocol.KeyspaceBackup{Revision: p.Revision}
	if known {
		f.Shipped = time.UnixMilli(p.Shipped).UTC()
	}
	// Seen is when an audit last found every object that the newest state needs. The status calls
	// that time Whole.
	if seen := rp.audits.of(g).Seen; seen != 0 {
		f.Whole = contents.TimeAt(seen)
	}
	if !known && since == 0 {
		// No round checked the keyspace yet, so make the next one do so.
		since = time.Now().UnixMilli()
		rp.positions.MarkPending(g, since)
	}
	if since != 0 {
		f.BehindSeconds, f.Error = rp.lagOfBacklog(g, p, known, since)
	}
	if f.BehindSeconds == 0 {
		if since, found := rp.unappliedSince(&r); found {
			f.BehindSeconds = secondsBehind(since)
		}
	}
	if f.Error == "" && !rp.audits.of(g).isComplete() {
		f.Error = "the bucket has lost objects, which are shipped again"
	} else if f.BehindSeconds == 0 && rp.audits.hasFailed(g) {
		// The last audit found objects missing, but they seem to have been shipped again. Report
		// that only once the backup is up to date. A restore waits for a backup that is behind only
		// if it reports no error, and here it should wait.
		f.Error = "the bucket had lost objects, and no audit has yet seen that they are back"
	}
	return f
}

// lagOfBacklog returns how far the backup of the pending keyspace g is behind, and the error of the
// uploads if it is. at, known and since are the results of Positions.Position.
func (rp *reporter) lagOfBacklog(
	g flotilla.GroupID,
	at progress.Position,
	known bool,
	since int64,
) (seconds float64, failure string) {
	m := rp.Keyspaces.Store().Lookup(g)
	if m == nil {
		return 0, ""
	}
	index, _ := m.Latest()
	if known && index <= at.Index && !at.IsMissingBase() {
		return 0, ""
	}
	failure = rp.WorkErrors.First(local.WorkShipping, local.WorkBases)
	if failure != "" && known && index > at.Index {
		since = rp.unshippedSince(at, index, since)
	}
	return secondsBehind(since), failure
}

// secondsBehind returns the age of a time in Unix milliseconds. That is at least a millisecond,
// because 0 means that the backup is up to date.
func secondsBehind(since int64) float64 {
	return max(time.Since(time.UnixMilli(since)).Seconds(), 0.001)
}

// unappliedSince returns the time of the first command that may have been acknowledged, but that
// the replica r has not applied.
func (rp *reporter) unappliedSince(r *flotilla.GroupStatus) (since int64, found bool) {
	if r.Applied == r.CommitBound {
		return 0, false
	}
	// If the log cannot be read, it was compacted or overwritten since, and r is out of date.
	_ = rp.Host.Group(r.ID).ReadLogTail(r.Applied, func(batch []flotilla.Command) error {
		since = cmp.Or(local.TimeIn(batch[0].Data), time.Now().UnixMilli())
		found = batch[0].Index <= r.CommitBound
		return contents.ErrStopReading
	})
	return since, found
}

// unshippedSince returns the time of the first command after the position at, or since if that is
// earlier. since begins anew at each restart, and so would hide a long outage.
func (rp *reporter) unshippedSince(at progress.Position, latest flotilla.Index, since int64) int64 {
	const enoughBytes = 1 << 10 // to get past the empty entries of elections
	commands, _, _ := rp.Host.Group(at.Group).Commands(at.Index, latest, enoughBytes)
	if len(commands) == 0 {
		return since
	}
	return min(since, cmp.Or(local.TimeIn(commands[0].Data), since))
}

// IsOverdue reports whether a keyspace's backup is so far behind that status warns of it, and
// `flotilla backup verify` fails.
func IsOverdue(b *protocol.KeyspaceBackup) bool {
	limit := LateAfter
	if b.Shipped.IsZero() && b.Error == "" {
		limit = FirstLateAfter
	}
	return b.BehindSeconds >= limit.Seconds()
}

// LaggingKeyspaces returns the names of the keyspaces led here whose backup is late. worst is the
// largest lag in seconds, even if no keyspace is late yet.
func (rp *reporter) LaggingKeyspaces() (names []string, worst float64) {
	for _, id := range rp.positions.PendingGroups() {
		if f := rp.KeyspaceStatus(id); f != nil {
			worst = max(worst, f.BehindSeconds)
			if IsOverdue(f) {
				g, _ := rp.Host.View().FindGroup(id)
				names = append(names, g.Name)
			}
		}
	}
	return names, worst
}

// Findings returns the warnings about the backup, for server.Config.Findings.
func (rp *reporter) Findings() (list []protocol.Finding) {
	self := rp.Host.NodeID()
	warn := func(kind *findings.Kind, text phrase.Phrase, next phrase.Step) {
		list = append(list, emit.OnNode(self, kind, text, next))
	}
	if names, worst := rp.LaggingKeyspaces(); len(names) > 0 {
		behind := time.Duration(worst) * time.Second
		warn(
			findings.BackupBehind,
			phrase.Of("the backup is up to %v behind in %s", behind, phrase.Keyspaces(names)),
			phrase.Next("check_bucket",
				fmt.Sprintf("check the connection from node %d to the bucket; writes continue meanwhile", self),
				fmt.Sprint("node ", self)),
		)
	}

	if names := rp.audits.incompleteGroups(); len(names) > 0 {
		warn(
			findings.BackupIncomplete,
			phrase.Of("the bucket has lost objects, so the backup cannot restore %s", contents.AbbreviateNames(names)),
			phrase.Next("stop_deletions",
				"find what deletes them, such as a lifecycle rule of the bucket; the nodes upload them again"),
		)
	}
	if names := rp.audits.mixedKeyspaces(); len(names) > 0 {
		warn(
			findings.BackupIncomplete,
			phrase.Of("the backup mixes two histories, so it cannot restore the latest state of %s",
				phrase.Keyspaces(names)),
			phrase.Next("move_backup",
				"continue in another directory or prefix with `flotilla backup configure --to`, "+
					"and keep this one for earlier points in time"),
		)
	}

	list = append(list, rp.deletions.findings(rp.Host.View())...)
	list = append(list, rp.heartbeats.Findings()...)

	if text, next, found := rp.audits.LifecycleWarning(); found {
		warn(findings.BackupLifecycle, text, next)
	}
	if text, next, found := rp.missingWrites.DescribeLeftBehind(rp.Host.View()); found {
		warn(findings.BackupLeftBehind, text, next)
	}
	if why := rp.WorkErrors.First(local.AllWork...); why != "" {
		warn(findings.BackupFailing, phrase.Of("node %d: %s", self, phrase.Detail(why)),
			phrase.Next("fix_or_move", "fix the cause, or choose another location with "+
				"`flotilla backup configure`; the nodes keep trying"))
	}
	return list
}

// Collectors returns the metrics of the backup.
func (rp *reporter) Collectors() []prometheus.Collector {
	gauge := func(name, help string, value func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "flotilla_backup_" + name, Help: help}, value)
	}
	oneIf := map[bool]float64{true: 1}
	return []prometheus.Collector{
		gauge("configured", "1 if the cluster has a continuous backup.", func() float64 {
			return oneIf[rp.positions.Series() != 0]
		}),
		gauge(
			"behind_seconds",
			"The age of the oldest change that is missing from the backup, among the keyspaces led here.",
			func() float64 {
				_, worst := rp.LaggingKeyspaces()
				return worst
			},
		),
		gauge(
			"late_keyspaces",
			"Keyspaces led here whose backup is a minute behind, or whose first backup has taken 15 minutes.",
			func() float64 {
				names, _ := rp.LaggingKeyspaces()
				return float64(len(names))
			},
		),
		gauge("failing", "1 while some work of this node for the backup fails.", func() float64 {
			return oneIf[rp.WorkErrors.Any()]
		}),
		gauge("unguarded", "1 while this node leads group 0 and has stored no heartbeat in the backup for 25 seconds.",
			func() float64 { return oneIf[rp.heartbeats.Failure() != nil] }),
		gauge("incomplete",
			"Keyspaces and other groups whose newest state was missing from the bucket at the last audit, "+
				"at the leader of group 0.",
			func() float64 {
				return float64(len(rp.audits.incompleteGroups()) + len(rp.audits.mixedKeyspaces()))
			}),
		prometheus.NewCounterFunc(
			prometheus.CounterOpts{
				Name: "flotilla_backup_losses_total",
				Help: "How often a group was found incomplete in the bucket.",
			},
			func() float64 { return float64(rp.audits.Losses()) },
		),
		prometheus.NewCounterFunc(
			prometheus.CounterOpts{Name: "flotilla_backup_requests_total", Help: "Requests to the backup's bucket."},
			func() float64 { return float64(rp.Requests.Load()) },
		),
	}
}
