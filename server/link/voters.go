package link

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"flotilla"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/link/source"
)

// Only the keyspace's leader does a link's work, in a runner. But any voter may become the leader,
// so each must be able to use the source. In a survey, the leader asks each of the keyspace's
// voters to try a read at each of the link's URLs (survey.go). This file runs the routine surveys
// and acts on their results.
//
// Below, a "voter" always belongs to the keyspace, and a "member" to the source. A survey's result
// has a view from each voter that has replied, and lists the others as silent. A view ranks the
// voter's access to the source, from worst to best:
//
//   - noAccess: the voter can use no member of the source.
//   - answered: a member replies, but says that the source is suspended or is another cluster.
//   - served: a member has served the read.
//
// A voter is cut off if another voter has better access. A member is named if one of the link's
// URLs leads to it. The coverage says how many of the source's voting members are named.

// These are the kinds of warning that a survey can give.
var (
	// VoterCutOff means that a voter could not do the link's work if it became the leader.
	VoterCutOff = Kind(findings.LinkVoters.Code)
	// MembersMissed means that no URL leads to some member, or that some URL leads to no member.
	MembersMissed = Kind(findings.SourceMembers.Code)
)

// warning is a Problem that a survey has found. The field subject identifies the warning from one
// survey to the next. The field showAfter is how long the warning must last before the link's
// status shows it.
type warning struct {
	Problem
	subject   string
	showAfter time.Duration
}

// surveyLog holds what a runner remembers from one survey to the next.
type surveyLog struct {
	mu sync.Mutex
	// members is the source's last list of its members, and troubled is whether the link had a
	// problem at the last survey. changed is when either of them last changed.
	members  []source.Member
	troubled bool
	changed  time.Time
	// servingMembers has the ids of the members that have ever served a read to any voter.
	servingMembers map[uint64]bool
	// cutOff has the voters with worse access than another voter, as of the last survey in which
	// any voter had access.
	cutOff []flotilla.NodeID
	// since maps the subject of each current warning to the time at which it was first found.
	since map[string]time.Time
	// lasting has the warnings that have lasted long enough to be shown.
	lasting []Problem
}

// watchVoters surveys the voters periodically until ctx ends. surveyRate spaces out the surveys of
// all runners on this node.
func (r *runner) watchVoters(ctx context.Context) {
	for r.m.surveyRate.Wait(ctx) == nil {
		r.surveyAndApply(ctx, routineQuestion)
		_ = syncutil.Sleep(ctx, surveyInterval)
	}
}

// surveyAndApply surveys all voters. With the result it limits which voters may lead, stores the
// coverage of the source's members, and updates the warnings in the status.
func (r *runner) surveyAndApply(ctx context.Context, q source.Question) (surveyResult, []warning) {
	members := r.listMembers(ctx)
	// A voter may reply with the outcome of an earlier read, if that is no older than ServedWithin
	// for a success or FailedWithin for a failure. Allow no outcome from before the source's
	// members or the link's health last changed, since it would make some voters look better
	// than others.
	steady := r.surveys.steadyFor(members, r.problemSet.any())
	q.ServedWithin = min(q.ServedWithin, steady)
	q.FailedWithin = min(q.FailedWithin, steady)
	s := r.survey(ctx, r.voters(), q)
	if ctx.Err() != nil {
		return s, nil
	}

	r.limitLeaders(s)
	warnings := s.voterWarnings()
	if l := r.link(); l.Follows() {
		warnings = append(warnings, r.updateCoverage(ctx, l, members, s)...)
	}
	r.surveys.record(warnings)
	return s, warnings
}

// updateCoverage works out the coverage from the survey s, stores it in the link, and returns the
// warnings about it. l is the link, and members is the source's list of its members.
func (r *runner) updateCoverage(ctx context.Context, l linkwire.Link, members []source.Member, s surveyResult) []warning {
	c, unnamed := r.surveys.countCoverage(members, s)
	// A member stays named while it is down, so keep a higher count that the link has stored.
	c = c.mergedWith(leaderStateOf(l).Coverage)
	if c.Named == 0 {
		// This survey shows nothing, so fall back on what is known from earlier.
		return s.memberWarnings(r.knownCoverage(s), nil)
	}
	r.storeCoverage(ctx, c)
	return s.memberWarnings(c, unnamed)
}

// listMembers asks the source for its voting members. It returns nil without asking if the keyspace
// does not follow the source, or if the runner currently has a problem with connecting to it. So it
// never costs more than one call.
func (r *runner) listMembers(ctx context.Context) []source.Member {
	if !r.link().Follows() || r.problemSet.all()[connecting].Kind != "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	members, _ := r.source.VotingMembers(ctx)
	return members
}

// steadyFor records the source's members, unless they are nil, and whether the link has a problem.
// It returns for how long both have been the same.
func (l *surveyLog) steadyFor(members []source.Member, troubled bool) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	sameID := func(a, b source.Member) bool { return a.ID == b.ID }
	bothListsKnown := members != nil && l.members != nil
	membersChanged := bothListsKnown && !slices.EqualFunc(members, l.members, sameID)
	if troubled != l.troubled || membersChanged {
		l.changed = time.Now()
	}
	l.troubled = troubled
	if members != nil {
		l.members = members
	}
	return time.Since(l.changed)
}

// countCoverage returns the coverage and the members that no URL leads to. It accumulates the
// members over all surveys, because the URL of a load balancer leads to a different member each
// time.
func (l *surveyLog) countCoverage(members []source.Member, s surveyResult) (coverage, []source.Member) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.servingMembers == nil {
		l.servingMembers = map[uint64]bool{}
	}
	return coverageOf(members, s.endpoints, s.addServingMembers(l.servingMembers))
}

// limitLeaders tells the group which voters may be given the leadership. That keeps the balancer of
// leaderships from choosing a voter that cannot use the source, and so would only hand the
// leadership back. While no voter has access, a survey cannot tell good voters from bad ones. So
// during an outage of the source, the voters that were cut off before it stay excluded.
func (r *runner) limitLeaders(s surveyResult) {
	best, self := s.best(), r.m.host.NodeID()
	r.surveys.mu.Lock()
	defer r.surveys.mu.Unlock()
	if best > noAccess {
		r.surveys.cutOff = nil
	}

	allowed := []flotilla.NodeID{self}
	// A voter's Credentials is its error in reading the credentials, or empty.
	anyHasCredentials := slices.ContainsFunc(s.views, func(v voterView) bool {
		return v.Credentials == ""
	})
	for _, v := range s.views {
		lacksCredentials := v.Credentials != "" && anyHasCredentials
		switch {
		case v.access() < best:
			r.surveys.cutOff = append(r.surveys.cutOff, v.node)
		case lacksCredentials:
			// Another voter has the credentials, and is the better leader.
		case slices.Contains(r.surveys.cutOff, v.node):
			// The voter was cut off before the outage.
		case r.placementAllowsLeader(v.node):
			// The voter has the best access, and its node is neither being drained nor losing its
			// replica.
			allowed = append(allowed, v.node)
		}
	}

	r.group.LimitLeaders(allowed)
	// If this leader is cut off and another voter could lead, wake the goroutine that hands over
	// the leadership (watchAccess).
	if slices.Contains(r.surveys.cutOff, self) && best > noAccess && len(allowed) > 1 {
		r.wakeAccessWatch()
	}
}

// voterWarnings returns a warning for each voter that lacks the credentials, or has worse access
// than another.
func (s surveyResult) voterWarnings() (list []warning) {
	best := s.best()
	for _, v := range s.views {
		var text string
		switch {
		case v.Credentials != "":
			text = fmt.Sprintf("node %d cannot read the credentials: %s", v.node, v.Credentials)
		case v.access() < best:
			text = fmt.Sprintf("node %d cannot use the source, though another voter can: %s", v.node, s.failureOf(v))
		default:
			continue
		}
		list = append(list, warning{Problem{VoterCutOff, text}, fmt.Sprint("node ", v.node), surveyInterval})
	}
	return list
}

// failureOf returns the error that v has got at a URL that works for another voter.
func (s surveyResult) failureOf(v voterView) string {
	for i, a := range v.Answers {
		isBetter := func(other source.Answer) bool { return accessOf(other.Kind) > v.access() }
		if slices.ContainsFunc(s.answersAt(i), isBetter) {
			return a.Detail
		}
	}
	return "it has asked no member"
}

// memberWarnings returns warnings about the members that no URL leads to, and about the URLs that
// serve no voter although the source works. The former are reported only if c is not complete, that
// is, if neither all members nor enoughMembers of them are named.
func (s surveyResult) memberWarnings(c coverage, unnamed []source.Member) (list []warning) {
	if !c.complete() {
		clauses := []string{c.String()}
		for _, m := range unnamed[:min(len(unnamed), enoughMembers)] {
			clauses = append(clauses, fmt.Sprintf("no URL has reached member %x, which advertises %q", m.ID, m.URL))
		}
		list = append(list, warning{Problem{MembersMissed, strings.Join(clauses, "; ")}, "members", surveyInterval})
	}

	for i, url := range s.endpoints {
		// An answer of the kind "" is a successful read, and find returns the node that has got
		// one, or 0. Skip a URL that has such an answer. Skip all URLs if the source serves no
		// voter, because it is then down as a whole.
		if _, node := s.find(i, ""); node != 0 || s.best() < served {
			continue
		}
		answers := s.answersAt(i)
		w := warning{
			Problem{MembersMissed, fmt.Sprintf("no member serves any voter at %s: %s", url, answers[0].Detail)},
			url,
			surveyInterval,
		}
		// Wait longer before the warning if the other URLs lead to enough members, or if this one
		// has worked before (Member is the member that has last served a read there). Its member
		// may only be restarting.
		if c.complete() || slices.ContainsFunc(answers, func(a source.Answer) bool { return a.Member != 0 }) {
			w.showAfter = deadAfter
		}
		list = append(list, w)
	}
	return list
}

// record notes the warnings of a survey. It stores those that have lasted long enough in l.lasting,
// joined into one Problem for each kind.
func (l *surveyLog) record(warnings []warning) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now, since := time.Now(), map[string]time.Time{}
	l.lasting = nil
	for _, w := range warnings {
		since[w.subject] = cmp.Or(l.since[w.subject], now)
		if now.Sub(since[w.subject]) < w.showAfter {
			continue
		}
		if last := len(l.lasting) - 1; last >= 0 && l.lasting[last].Kind == w.Kind {
			l.lasting[last].Detail += "; " + w.Detail
		} else {
			l.lasting = append(l.lasting, w.Problem)
		}
	}
	l.since = since
}

func (l *surveyLog) lastingWarnings() (list []Problem) {
	guard.Locked(&l.mu, func() { list = l.lasting })
	return list
}

// warningTexts returns the texts of all warnings, however short a time they have lasted, for an
// operator who has asked for the survey. A last sentence names the voters that have not replied.
func (s surveyResult) warningTexts(warnings []warning) (list []string) {
	for _, w := range warnings {
		list = append(list, w.Detail)
	}
	if len(s.silent) > 0 {
		list = append(
			list,
			"no answer has come from "+survey.Names("node", s.silent)+
				", which may be down, and may see the source differently",
		)
	}
	return list
}

// checkVoters is the check "voters" before a planned switch. It warns unless every voter reaches
// the source.
func (r *runner) checkVoters(ctx context.Context) Check {
	s, warnings := r.surveyAndApply(ctx, operatorQuestion)
	switch sentences := s.warningTexts(warnings); {
	case sentences != nil:
		return warned("%s", strings.Join(sentences, "; "))
	case s.best() < served:
		return warned("the source serves none of the voters")
	}
	return passed("every voter reaches the source, and every URL leads to a member")
}

// surveyService is the call by which any node asks a keyspace's leader to survey its voters, on
// behalf of an operator. serveSurvey handles it.
var surveyService = newLeaderService[peerrpc.None, surveyReply]("link.survey")

type surveyReply struct {
	// Served is true if the source serves the leader. Successor is true if it does not, but serves
	// another voter that can take over the leadership now.
	Served, Successor bool
	Warnings          []string
}

func (r *runner) serveSurvey(ctx context.Context, _ peerrpc.None) (reply surveyReply, _ error) {
	s, warnings := r.surveyAndApply(ctx, operatorQuestion)
	reply.Warnings = s.warningTexts(warnings)
	reply.Served = r.ownAccess(ctx, probeTimeout) == served
	reply.Successor = !reply.Served &&
		slices.ContainsFunc(s.views, func(v voterView) bool {
			return v.access() == served && r.mayBecomeLeader(v.node)
		})
	if r.ctx.Err() != nil {
		return reply, errInterrupted
	}
	return reply, ctx.Err()
}

// surveyNotes asks the keyspace's leader for a survey of a link that has just been made or changed,
// and returns the warnings. It ignores a failure, because the link's status will show the same
// warnings after a routine survey.
func (m *Manager) surveyNotes(ctx context.Context, id flotilla.GroupID) []string {
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	reply, _ := surveyService.call(ctx, m, id, peerrpc.None{})
	return reply.Warnings
}
