package backup

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/cluster/peerrpc"
)

var (
	// progressService asks a node for the progress of its keyspace replicas.
	progressService = peerrpc.NewService("backup.standing", peerrpc.Empty, peerrpc.Record[progressReply](&codec))
	// auditService tells a node what an audit has found.
	auditService = peerrpc.NewService("backup.audit", peerrpc.Record[auditMessage](&codec), peerrpc.Empty)
)

const (
	// idleAuditInterval is how often the folder is audited while nothing is shipped. Otherwise that
	// is done as often as the retention is applied.
	idleAuditInterval = 24 * time.Hour
	// markerCheckInterval is how often the marker is checked while anything is shipped.
	markerCheckInterval = 5 * time.Minute
	// An audit that has failed, or has found something missing, is repeated after auditRetryDelay.
	// The delay doubles up to sortInterval.
	auditRetryDelay = 3 * shipInterval
	// maxHoles bounds the holes of one keyspace that an audit reports, and perAudit is how many
	// results then fit one call.
	maxHoles = 32
	perAudit = 512
	// steadyTicks is how long a leader must have led before its commit index counts as the group's.
	steadyTicks = 10
)

// auditMessage has some results of an audit. With Wanted it asks for one instead.
type auditMessage struct {
	Series  uint64
	Wanted  bool
	Results []auditResult
}

// auditResult is what an audit has found of one group.
type auditResult struct {
	Group flotilla.GroupID
	// Seen is when the group was last found complete, in Unix milliseconds.
	Seen int64
	// Holes are the runs of commands that the folder lacks after its oldest base, in their order.
	Holes []hole
	// Baseless says that the group needs a base or a snapshot that is later than BaseAt.
	Baseless bool
	BaseAt   int64
}

// hole is the commands after From, up to To.
type hole struct {
	From, To flotilla.Index
	// Time and Before are the time and the revision at From. After is the revision at To, or Before
	// if that is not known.
	Time, Before, After int64
	// Needed says that no base follows, so the newest state cannot be restored.
	Needed bool
}

func (r *auditResult) isComplete() bool {
	return !r.Baseless && !slices.ContainsFunc(r.Holes, func(h hole) bool { return h.Needed })
}

// audit compares the folder with the catalog and with what the nodes have shipped. It has the
// leaders ship again what is missing, and records how far each keyspace is complete. The positions
// are taken before the listing, so whatever they count must be in it.
func (s *Shipper) audit(ctx context.Context, t *target) error {
	began, view := time.Now().UnixMilli(), s.host.View()
	latest := s.latestIndexes(ctx)
	s.fetchAllPositions(ctx, t)
	shipped := map[flotilla.GroupID]position{}
	results := map[flotilla.GroupID]auditResult{}
	stored := map[flotilla.GroupID]bool{}
	for g := range view.Live() {
		if at, known, _ := s.tracker.position(g.ID); known && g.Until == 0 {
			shipped[g.ID], results[g.ID] = at, auditResult{
				Group:    g.ID,
				Baseless: true,
				BaseAt:   at.BaseAt,
			}
		}
	}

	watermarks, old, err := readWatermarks(ctx, t.bucket, t.cluster)
	if err != nil {
		return err
	}

	mixtures := mixtureSearch{reader: readerOf(t.bucket, t.cluster)}
	err = t.eachGroup(ctx, func(l *keyspaceHistory) error {
		e := l.pieces[0].extent
		if _, exists := view.Keyspace(e.Name); exists {
			mixtures.add(ctx, l)
		}
		if at, known := shipped[e.Group]; known && at.Name == e.Name {
			l.pieces = slices.DeleteFunc(l.pieces, s.audits.isDamaged)
			results[e.Group] = l.compareWith(at, t)
		}
		stored[e.Group] = true
		return nil
	})
	if err != nil || s.followSeries() != t.settings.Series {
		return err
	}

	s.audits.setMixed(mixtures.result(ctx))
	var incomplete []string
	var list []auditResult
	for g, r := range results {
		x := watermark{Group: g, To: shipped[g].Index}
		if index, known := latest[g]; known && index <= x.To {
			x.Until = began
		}
		if r.isComplete() {
			x.Seen = began
		} else {
			incomplete = append(incomplete, extent{Group: g, Name: shipped[g].Name}.subject())
		}
		watermarks.add(x)
		r.Seen = watermarks[g].Seen
		list = append(list, r)
	}

	slices.Sort(incomplete)
	if s.audits.setIncomplete(incomplete) {
		s.log.Warn("the bucket has lost objects, which are uploaded again; earlier points in time may no longer be restorable",
			"of", abbreviateNames(incomplete))
	}

	for some := range slices.Chunk(list, perAudit) {
		s.sendAuditResults(ctx, auditMessage{Series: t.settings.Series, Results: some})
	}
	maps.DeleteFunc(watermarks, func(g flotilla.GroupID, _ watermark) bool {
		return !stored[g] && isDeleted(view, g)
	})
	_, err = s.register(ctx, t)
	if err := errors.Join(err, s.putWatermarks(ctx, t, watermarks)); err != nil {
		return err
	}
	return t.bucket.Delete(ctx, old)
}

// compareWith returns what l lacks of all that was shipped up to a position.
func (l *keyspaceHistory) compareWith(at position, t *target) auditResult {
	r := auditResult{Group: at.Group, BaseAt: at.BaseAt}
	isLatest := func(p piece) bool { return p.Last >= at.BaseAt || p.To >= at.Index }
	if at.Name == "" {
		r.Baseless = !slices.ContainsFunc(l.ofKind(kindSnapshot), isLatest)
		return r
	}

	bases := l.ofKind(kindBase)
	// An older base will do, unless it may be for another key.
	r.Baseless = len(bases) == 0 || len(t.recipients) > 0 && !slices.ContainsFunc(bases, isLatest)
	if len(bases) == 0 {
		return r
	}

	end, newest := bases[0].extent, bases[len(bases)-1].To
	for _, p := range append(l.ofKind(kindChanges), piece{extent: extent{From: at.Index}}) {
		if to := min(p.From, at.Index); to > end.To {
			h := hole{
				From:   end.To,
				To:     to,
				Time:   end.Last,
				Before: end.Revision,
				After:  end.Revision,
				Needed: to > newest,
			}
			if to == at.Index {
				h.After = at.Revision
			}
			r.Holes = append(r.Holes, h)
		}
		if p.To > end.To {
			end = p.extent
		}
	}
	r.Holes = r.Holes[max(len(r.Holes)-maxHoles, 0):]
	return r
}

func (s *Shipper) sendAuditResults(ctx context.Context, message auditMessage) {
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	auditService.Gather(ctx, s.host, s.host.Reached(), message)
}

func (s *Shipper) serveAudit(_ context.Context, _ flotilla.NodeID, message auditMessage) (none peerrpc.None, _ error) {
	if message.Series != s.followSeries() {
		return none, nil
	}
	if message.Wanted && s.isCoordinator() {
		s.audits.wanted.Store(true)
	}
	for _, r := range message.Results {
		s.audits.record(r)
		if r.asksForWork() && s.node.Store().Lookup(r.Group) != nil {
			s.tracker.markOpen(r.Group, time.Now().UnixMilli())
		}
	}
	return none, nil
}

// progressReply is the answer of progressService.
type progressReply struct{ Of []replicaProgress }

// replicaProgress is the progress of one replica. Latest is the index of its last command, if it
// Leads and has applied all that is committed.
type replicaProgress struct {
	Group          flotilla.GroupID
	Term           flotilla.Term
	Commit, Latest flotilla.Index
	Leads          bool
}

func (s *Shipper) serveProgress(context.Context, flotilla.NodeID, peerrpc.None) (all progressReply, _ error) {
	for _, r := range s.host.Replicas() {
		m := s.node.Store().Lookup(r.ID)
		if m != nil && r.Err == nil && slices.Contains(r.Voters, s.host.NodeID()) {
			latest, _ := m.Latest()
			leads := r.Leader == s.host.NodeID() && r.Applied == r.Commit && (r.Asleep || r.SteadyTicks >= steadyTicks)
			all.Of = append(all.Of, replicaProgress{r.ID, r.Term, r.Commit, latest, leads})
		}
	}
	return all, nil
}

// latestIndexes returns the index of the last command of each keyspace whose leader a majority
// agrees with. A leader alone may be deposed. Unlike a read, this wakes no group.
func (s *Shipper) latestIndexes(ctx context.Context) map[flotilla.GroupID]flotilla.Index {
	ctx, cancel := context.WithTimeout(ctx, shipInterval)
	defer cancel()
	var leaders []replicaProgress
	votes := map[replicaProgress]int{}
	for _, all := range progressService.Gather(ctx, s.host, s.host.Reached(), peerrpc.None{}) {
		for _, r := range all.Of {
			votes[replicaProgress{Group: r.Group, Term: r.Term, Commit: r.Commit}]++
			if r.Leads {
				leaders = append(leaders, r)
			}
		}
	}

	latest := map[flotilla.GroupID]flotilla.Index{}
	for _, r := range leaders {
		g, _ := s.host.View().FindGroup(r.Group)
		if 2*votes[replicaProgress{Group: r.Group, Term: r.Term, Commit: r.Commit}] > len(g.Members.Voters) {
			latest[r.Group] = r.Latest
		}
	}
	return latest
}

// auditSchedule is the schedule of the audits at the coordinator.
type auditSchedule struct {
	periodicTask
	checkMarker periodicTask
	// retryDelay is the delay before the next audit while the folder is incomplete.
	retryDelay time.Duration
}

// auditIfDue audits at an interval while anything is shipped, and also when the operator or a
// missing marker asks for it.
func (s *Shipper) auditIfDue(a *auditSchedule, settings catalog.Backup, interval time.Duration) {
	shipments := s.shipments.Load()
	waited := time.Since(a.last)
	if !s.audits.wanted.Swap(false) &&
		!a.due(interval, shipments) &&
		waited < idleAuditInterval &&
		(a.retryDelay == 0 || waited < a.retryDelay) {
		if a.done && a.checkMarker.due(markerCheckInterval, shipments) {
			a.checkMarker = periodicTask{time.Now(), shipments, s.runWork(workAuditing, settings, s.checkMarker)}
		}
		return
	}

	a.checkMarker = periodicTask{time.Now(), shipments, true}
	done := s.runWork(workAuditing, settings, s.audit) && len(s.audits.incompleteGroups()) == 0
	a.periodicTask = (periodicTask{time.Now(), shipments, done})
	a.retryDelay = min(max(2*a.retryDelay, auditRetryDelay), sortInterval)
	if done {
		a.retryDelay = 0
	}
}

// checkMarker asks for an audit if the marker or the entry is gone. They are the oldest objects, so
// a rule that expires objects takes them first.
func (s *Shipper) checkMarker(ctx context.Context, t *target) error {
	missing, err := s.register(ctx, t)
	if missing {
		s.audits.wanted.Store(true)
	}
	return err
}
