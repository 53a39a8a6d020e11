package server

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/causes"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// reportTimeout is the time limit for collecting the reports of the other nodes (see reporter).
// Only connected nodes are asked, so a dead node rarely makes a request wait this long.
const reportTimeout = 2 * time.Second

// resurveyDelay is the delay before a survey is repeated because it has found something that may be
// transient, such as a hand-over of leadership. Such routine changes end within this delay, and are
// not faults.
const resurveyDelay = 200 * time.Millisecond

// settleTime is the longest time for which a survey is repeated because of transientFindings. The
// sum of it and reportTimeout is below the clients' timeout for a request.
const settleTime = 1500 * time.Millisecond

// reporter is the part of a node that takes part in surveys.
//
// A report is what one node knows, with its findings: the problems that an operator should see. A
// survey merges the reports of all reachable nodes into one status of the cluster. Its Verdict is
// the overall health, which follows from the findings. So that a routine change does not look like
// a fault, a survey that finds one in progress is repeated for a short time.
type reporter interface {
	// report returns a status with everything that the node knows without asking other nodes.
	report() *protocol.Status
	// fetchReports returns the reports of the nodes ids, whose addresses are addrs.
	fetchReports(ctx context.Context, ids []wire.NodeID, addrs []string) ([]client.Report, error)
}

// surveys lets concurrent requests share a survey. A request never gets a survey that began before
// the request arrived.
type surveys struct {
	// begun counts the surveys that were ever started. waiting counts the calls that are
	// inside share.
	begun   atomic.Uint64
	waiting atomic.Int64
	// worked sums the time that the surveys have spent on reports, without the delays between their
	// rounds. It is a time.Duration.
	worked atomic.Int64
	// turn is full during a survey, and guards the fields below. It is no mutex, because a survey
	// waits for other nodes, and a goroutine that waits for a mutex stops the clock of a simulated
	// test.
	turn     chan struct{}
	makeTurn sync.Once
	// last is the result of the latest survey. It is nil while no call is inside share.
	last *protocol.Status
	// persistent holds what was still there at the end of the last survey that looked for it.
	// Repeating the survey did not make it go away, so later surveys are not repeated for it.
	persistent transients
}

// transients has an entry for each passing state that a survey has looked for. The entry is true if
// the survey has found that state.
type transients map[string]bool

// hasMoreThan reports whether t has found something that known has not.
func (t transients) hasMoreThan(known transients) bool {
	for state, isFound := range t {
		if isFound && !known[state] {
			return true
		}
	}
	return false
}

// remember updates s.persistent. It keeps what the survey has not looked for.
func (s *surveys) remember(latest transients) {
	if s.persistent == nil {
		s.persistent = transients{}
	}
	for state, isFound := range latest {
		if isFound {
			s.persistent[state] = true
		} else {
			delete(s.persistent, state)
		}
	}
}

// share returns the result of a call of run that began after share was called. Callers that wait at
// the same time get the same result.
func (s *surveys) share(run func() *protocol.Status) *protocol.Status {
	before := s.begun.Load()
	s.waiting.Add(1)
	s.makeTurn.Do(func() { s.turn = make(chan struct{}, 1) })
	s.turn <- struct{}{}
	defer func() { <-s.turn }()

	// Call run only if no other caller has begun a run since this call arrived. If one has, that
	// run has ended by now, and its result is fresh enough.
	if s.begun.Load() == before || s.last == nil {
		s.begun.Add(1)
		s.last = run()
	}
	result := s.last
	if s.waiting.Add(-1) == 0 {
		s.last = nil // The last waiter drops the result, because a survey may take megabytes.
	}
	return result
}

// noteWork adds the time since began to s.worked.
func (s *surveys) noteWork(began time.Time) { s.worked.Add(int64(time.Since(began))) }

// plainStatus returns the status of the host.
func (s *Server) plainStatus() *protocol.Status {
	st := s.host.Status()
	st.Normalize()
	return st
}

// report returns this node's part of a survey.
func (s *Server) report() *protocol.Status {
	st := s.host.report()
	if s.cfg.figures != nil {
		st.Keyspaces = s.cfg.figures()
		st.KeyspaceTotals = survey.Totals(st.Keyspaces)
	}
	// Some of these findings come from the embedding program, which may have edited the text of one
	// to hide something. A finding also has structured facts, which would still reveal it. Drop the
	// facts of any finding whose text was edited.
	given := s.partFindings()
	emit.DropStaleFacts(given)
	st.Findings = append(st.Findings, given...)

	st.Findings = slices.Concat(st.Findings, s.accessFindings(st.Node, st.Keyspaces), s.auditFindings(st.Node))
	st.Findings = append(st.Findings, s.clientCertificateFindings(st.Node)...)
	st.Verdict = survey.Verdict(st.Findings)
	// Add the number and the latency of this node's writes in each recent second.
	for _, x := range s.metrics.recentWrites.Before(time.Now()) {
		st.Traffic = append(st.Traffic, protocol.Second{
			Writes:    uint64(x.Count),
			SumUS:     uint64(x.Sum.Microseconds()),
			SlowestUS: uint64(x.Longest.Microseconds()),
		})
	}
	return st
}

// survey returns the status of the whole cluster. The result is shared, so the caller must not
// change it.
func (s *Server) survey() *protocol.Status {
	return s.surveys.share(func() *protocol.Status { return s.surveys.settle(s.ctx, s.surveyOnce, transientFindings) })
}

// settle makes the rounds of one survey, and returns the result of the last. transient returns what
// may soon pass in a result. The caller must be the function that share runs.
func (s *surveys) settle(
	ctx context.Context,
	round func() *protocol.Status,
	transient func(*protocol.Status) transients,
) *protocol.Status {
	began, merged := time.Now(), round()
	// If a group is in the middle of a routine change, collect the reports once more. Skip that if
	// the first round was slow, because a second one might exceed the client's timeout.
	if slices.ContainsFunc(merged.Groups, unsettled) &&
		time.Since(began) < reportTimeout/4 &&
		syncutil.Sleep(ctx, resurveyDelay) == nil {
		merged = round()
	}
	// Collect the reports again, for up to settleTime, while there is something that may be
	// transient and is not known to persist.
	for transient(merged).hasMoreThan(s.persistent) &&
		time.Since(began)+resurveyDelay < settleTime &&
		syncutil.Sleep(ctx, resurveyDelay) == nil {
		merged = round()
	}
	s.remember(transient(merged))
	return merged
}

// surveyOnce makes one round of a survey.
func (s *Server) surveyOnce() *protocol.Status {
	defer s.surveys.noteWork(time.Now())
	return s.collect(s.ctx, s.report())
}

// transientFindings returns the codes of those findings in st that may only mean that a node is
// starting:
//   - NodeDown, because a node that joins becomes a member just before it connects.
//   - LinkDown, because a node that restarts connects to its peers one by one.
//   - ReplicaLagging, because a replica becomes a voter just before it has applied its log.
//
// Such a finding only makes the survey repeat, and is never dropped. So a program that waits for
// the cluster to be healthy still sees everything that is wrong.
func transientFindings(st *protocol.Status) transients {
	codes := transients{findings.NodeDown.Code: false, findings.LinkDown.Code: false, findings.ReplicaLagging.Code: false}
	for _, f := range st.Findings {
		switch f.Code {
		case findings.LinkDown.Code, findings.ReplicaLagging.Code:
			codes[f.Code] = true
		case findings.NodeDown.Code:
			// A node that is just joining votes in no group yet. If a voter is down, the finding is
			// not treated as transient.
			if !voterDown(st) {
				codes[f.Code] = true
			}
		}
	}
	return codes
}

// unsettled reports whether g may be in a routine change. A group that is electing may be handing
// its leadership over. A group that lacks voters and has an empty replica may just have been
// created.
func unsettled(g protocol.GroupStatus) bool {
	empty := func(r protocol.ReplicaStatus) bool { return r.State == protocol.ReplicaEmpty }
	// g.Short is how many working voters the group lacks.
	return g.State == protocol.GroupElecting || (g.Short > 0 && slices.ContainsFunc(g.Replicas, empty))
}

// collect collects the reports of the peers once, and merges them with own, that of this node.
// The peers are asked for what ctx selects.
func (s *Server) collect(ctx context.Context, own *protocol.Status) *protocol.Status {
	ctx, cancel := context.WithTimeoutCause(ctx, reportTimeout, survey.ErrNoAnswer)
	defer cancel()
	others, failures := gather(ctx, s.host, own)
	return survey.Merge(s.view(), own, others, failures)
}

// gather fetches the reports of the peers that this node is connected to, according to its own
// report. It returns the reports, and an error for each of those peers that gave none.
func gather(
	ctx context.Context,
	host reporter,
	own *protocol.Status,
) (others []*protocol.Status, failures map[wire.NodeID]error) {
	var ids []wire.NodeID
	var addrs []string
	for _, n := range own.Nodes {
		if n.Reached && n.ID != own.Node {
			ids, addrs = append(ids, n.ID), append(addrs, n.Address)
		}
	}
	if len(ids) == 0 {
		return nil, nil
	}

	failures = map[wire.NodeID]error{}
	reports, err := host.fetchReports(ctx, ids, addrs)
	for i, id := range ids {
		switch {
		case err != nil:
			failures[id] = err
		case reports[i].Err != nil:
			failures[id] = reports[i].Err
		case reports[i].Status.Node != id || reports[i].Status.ClusterID != own.ClusterID:
			failures[id] = errors.New("another node answers at its address")
		default:
			others = append(others, reports[i].Status)
		}
	}
	return others, failures
}

// serveStatus serves /v1/status with a survey of the whole cluster, even if the node is not ready.
// The parameters are:
//
//	local          asks no peer
//	groups=N       keeps the N worst groups
//	traffic        adds the recent writes
//	causes         folds the findings under their causes
//	name=TEXT      keeps the keyspaces whose name contains TEXT
//	keyspaces=N    keeps the N most unhealthy or busy keyspaces
//	sort, offset   page through the keyspaces
//	keyspace=NAME  keeps only that keyspace and its group, and adds its history
//	partial        with keyspace, surveys only that one, and so says nothing of the cluster's health
func (s *Server) serveStatus(w http.ResponseWriter, r *http.Request) *wire.Error {
	query, getStatus := r.URL.Query(), s.survey
	limit, err := strconv.ParseUint(query.Get("groups"), 10, 31)
	if query.Has("groups") && err != nil {
		return &wire.Error{Code: wire.CodeBadRequest, Detail: "groups is the number of groups to list"}
	}
	isPartial := query.Has("partial")
	if isPartial && (!query.Has("keyspace") || query.Has("causes")) {
		return badRequest("partial needs keyspace=NAME, and finds no causes")
	}
	if query.Has("local") {
		getStatus = s.plainStatus
	} else if isPartial {
		getStatus = func() *protocol.Status { return s.surveyOf(selection.Names(query.Get("keyspace"))) }
	}

	st := httpStatus{Status: *getStatus()}
	// Find the causes before any list is shortened. A plain status has no Verdict, and gets
	// no causes.
	if query.Has("causes") && st.Verdict != "" {
		whole := st.Status
		whole.Keyspaces = s.withSuspensions(whole.Keyspaces)
		st.Overview = new(causes.Of(&whole))
	}
	if query.Has("keyspace") {
		st.Status = s.narrowToKeyspace(r.Context(), st.Status, query.Get("keyspace"))
	}
	if !query.Has("traffic") {
		st.Traffic = nil
	}
	if query.Has("groups") {
		st.Groups = survey.WorstFirst(st.Groups, int(limit))
		st.GroupNames = groupNamesIn(&st.Status)
	}

	var refusal *wire.Error
	st.Keyspaces, st.Matches, refusal = chooseKeyspaces(st.Keyspaces, query)
	if refusal != nil {
		return refusal
	}
	// withSuspensions gives suspended keyspaces the state GroupSuspended. Do that only after
	// chooseKeyspaces, which prefers unhealthy keyspaces, so that suspended ones do not crowd out
	// those with a fault.
	st.Keyspaces = s.withSuspensions(st.Keyspaces)
	writeJSON(w, http.StatusOK, st)
	return nil
}
