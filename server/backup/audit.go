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
	// standingService asks a node how far its replicas of keyspaces have come.
	standingService = peerrpc.NewService("backup.standing", peerrpc.Empty, peerrpc.Record[standings](&codec))
	// auditService tells a node what an audit has found.
	auditService = peerrpc.NewService("backup.audit", peerrpc.Record[auditNews](&codec), peerrpc.Empty)
)

const (
	// auditAtRest is how often the folder is audited while nothing is shipped. Otherwise that is done as often as the sweep.
	auditAtRest = 24 * time.Hour
	// glanceInterval is how often the marker is looked for while anything is shipped.
	glanceInterval = 5 * time.Minute
	// An audit that has failed, or has found something missing, is repeated after auditAgain. The pause doubles up to sortInterval.
	auditAgain = 3 * shipInterval
	// maxHoles bounds the holes of one keyspace that an audit reports, and perAudit is how many results then fit one call.
	maxHoles = 32
	perAudit = 512
	// steadyTicks is for how long a leader must have led before its commit index counts as the group's.
	steadyTicks = 10
)

// auditNews has some results of an audit. With Wanted it asks for one instead.
type auditNews struct {
	Series  uint64
	Wanted  bool
	Results []result
}

// result is what an audit has found of one group.
type result struct {
	Group flotilla.GroupID
	// Seen is when the group was last found whole, in Unix milliseconds.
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
	// Time and Before are the time and the revision at From. After is the revision at To, or Before if that is not known.
	Time, Before, After int64
	// Needed says that no base follows, so the newest state cannot be restored.
	Needed bool
}

func (r *result) whole() bool {
	return !r.Baseless && !slices.ContainsFunc(r.Holes, func(h hole) bool { return h.Needed })
}

// audit compares the folder with the catalog and with what the nodes have shipped. It has the leaders ship again what is missing, and
// records how far each keyspace is complete. The positions are taken before the listing, so whatever they count must be in it.
func (s *Shipper) audit(ctx context.Context, t *target) error {
	began, view := time.Now().UnixMilli(), s.host.View()
	latest := s.latestIndexes(ctx)
	s.askForAll(ctx, t)
	shipped, results, stored := map[flotilla.GroupID]position{}, map[flotilla.GroupID]result{}, map[flotilla.GroupID]bool{}
	for g := range view.Live() {
		if at, known, _ := s.ledger.position(g.ID); known && g.Until == 0 {
			shipped[g.ID], results[g.ID] = at, result{Group: g.ID, Baseless: true, BaseAt: at.BaseAt}
		}
	}
	reaches, old, err := readRolls(ctx, t.bucket, t.cluster)
	if err != nil {
		return err
	}
	err = t.eachGroup(ctx, func(l *life) error {
		e := l.pieces[0].extent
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
	var lacking []string
	var list []result
	for g, r := range results {
		x := reach{Group: g, To: shipped[g].Index}
		if index, known := latest[g]; known && index <= x.To {
			x.Until = began
		}
		if r.whole() {
			x.Seen = began
		} else {
			lacking = append(lacking, extent{Group: g, Name: shipped[g].Name}.subject())
		}
		reaches.add(x)
		r.Seen = reaches[g].Seen
		list = append(list, r)
	}
	if slices.Sort(lacking); s.audits.setLacking(lacking) {
		s.log.Warn("the bucket has lost objects, which are shipped again; earlier moments may be gone", "of", firstOf(lacking))
	}
	for some := range slices.Chunk(list, perAudit) {
		s.tellAudit(ctx, auditNews{Series: t.settings.Series, Results: some})
	}
	maps.DeleteFunc(reaches, func(g flotilla.GroupID, _ reach) bool { return !stored[g] && isDeleted(view, g) })
	_, err = s.enter(ctx, t)
	if err := errors.Join(err, s.putRoll(ctx, t, reaches)); err != nil {
		return err
	}
	return t.bucket.Delete(ctx, old)
}

// compareWith returns what l lacks of all that was shipped up to a position.
func (l *life) compareWith(at position, t *target) result {
	r := result{Group: at.Group, BaseAt: at.BaseAt}
	isLatest := func(p piece) bool { return p.Last >= at.BaseAt || p.To >= at.Index }
	if at.Name == "" {
		r.Baseless = !slices.ContainsFunc(l.ofKind(kindSnapshot), isLatest)
		return r
	}
	bases := l.ofKind(kindBase)
	// An older base will do, unless it may be for another key.
	if r.Baseless = len(bases) == 0 || len(t.recipients) > 0 && !slices.ContainsFunc(bases, isLatest); len(bases) == 0 {
		return r
	}
	end, newest := bases[0].extent, bases[len(bases)-1].To
	for _, p := range append(l.ofKind(kindChanges), piece{extent: extent{From: at.Index}}) {
		if to := min(p.From, at.Index); to > end.To {
			h := hole{From: end.To, To: to, Time: end.Last, Before: end.Revision, After: end.Revision, Needed: to > newest}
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

func (s *Shipper) tellAudit(ctx context.Context, news auditNews) {
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	auditService.Gather(ctx, s.host, s.host.Reached(), news)
}

func (s *Shipper) serveAudit(_ context.Context, _ flotilla.NodeID, news auditNews) (none peerrpc.None, _ error) {
	if news.Series != s.followSeries() {
		return none, nil
	}
	if news.Wanted && s.isCaretaker() {
		s.audits.wanted.Store(true)
	}
	for _, r := range news.Results {
		if s.audits.hear(r); r.asksForWork() && s.node.Store().Lookup(r.Group) != nil {
			s.ledger.touch(r.Group, time.Now().UnixMilli())
		}
	}
	return none, nil
}

// standings is the answer of standingService.
type standings struct{ Of []standing }

// standing is how far one replica has come. Latest is the index of its last command, if it Leads and has applied all that is committed.
type standing struct {
	Group          flotilla.GroupID
	Term           flotilla.Term
	Commit, Latest flotilla.Index
	Leads          bool
}

func (s *Shipper) serveStanding(context.Context, flotilla.NodeID, peerrpc.None) (all standings, _ error) {
	for _, r := range s.host.Replicas() {
		if m := s.node.Store().Lookup(r.ID); m != nil && r.Err == nil && slices.Contains(r.Voters, s.host.NodeID()) {
			latest, _ := m.Latest()
			leads := r.Leader == s.host.NodeID() && r.Applied == r.Commit && (r.Asleep || r.SteadyTicks >= steadyTicks)
			all.Of = append(all.Of, standing{r.ID, r.Term, r.Commit, latest, leads})
		}
	}
	return all, nil
}

// latestIndexes returns the index of the last command of each keyspace whose leader a majority agrees with. A leader alone may be deposed.
// Unlike a read, this wakes no group.
func (s *Shipper) latestIndexes(ctx context.Context) map[flotilla.GroupID]flotilla.Index {
	ctx, cancel := context.WithTimeout(ctx, shipInterval)
	defer cancel()
	var leaders []standing
	votes := map[standing]int{}
	for _, all := range standingService.Gather(ctx, s.host, s.host.Reached(), peerrpc.None{}) {
		for _, r := range all.Of {
			if votes[standing{Group: r.Group, Term: r.Term, Commit: r.Commit}]++; r.Leads {
				leaders = append(leaders, r)
			}
		}
	}
	latest := map[flotilla.GroupID]flotilla.Index{}
	for _, r := range leaders {
		if g, _ := s.host.View().FindGroup(r.Group); 2*votes[standing{Group: r.Group, Term: r.Term, Commit: r.Commit}] > len(g.Members.Voters) {
			latest[r.Group] = r.Latest
		}
	}
	return latest
}

// auditing is the schedule of the audits at the caretaker.
type auditing struct {
	chore
	glance chore
	// again is the pause before the next one, while the folder was not found whole.
	again time.Duration
}

// auditIfDue audits at an interval while anything is shipped, and also when the operator or a missing marker asks for it.
func (s *Shipper) auditIfDue(a *auditing, settings catalog.Backup, interval time.Duration) {
	shipments, waited := s.shipments.Load(), time.Since(a.last)
	if !s.audits.wanted.Swap(false) && !a.due(interval, shipments) && waited < auditAtRest && (a.again == 0 || waited < a.again) {
		if a.done && a.glance.due(glanceInterval, shipments) {
			a.glance = chore{time.Now(), shipments, s.attempt(troubleAuditing, settings, s.glance)}
		}
		return
	}
	a.glance = chore{time.Now(), shipments, true}
	done := s.attempt(troubleAuditing, settings, s.audit) && len(s.audits.lackingNow()) == 0
	if a.chore, a.again = (chore{time.Now(), shipments, done}), min(max(2*a.again, auditAgain), sortInterval); done {
		a.again = 0
	}
}

// glance asks for an audit if the marker or the entry is gone. They are the oldest objects, so a rule that expires objects takes them first.
func (s *Shipper) glance(ctx context.Context, t *target) error {
	missing, err := s.enter(ctx, t)
	if missing {
		s.audits.wanted.Store(true)
	}
	return err
}
