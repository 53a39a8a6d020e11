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
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/format/level"
	"flotilla/internal/link/source"
	"flotilla/internal/replica/guard"
	"flotilla/internal/status/findings"
	"flotilla/internal/util/syncutil"
	"flotilla/server/survey"
)

// Only a keyspace's leader works on its link to the source, in a runner. But any voter may become
// the leader, so each must be able to use the source. In a survey, the leader asks each of the
// voters to try a read at each of the link's URLs (survey.go). This file runs the routine surveys
// and acts on their results.
//
// A survey's result has a view from each voter that has replied, and lists the others as silent. A
// view ranks the voter's access to the source, from worst to best:
//
//   - noAccess: the voter can use no member of the source.
//   - answered: a member replies, but says that the source is suspended or is another cluster.
//   - served: a member has served the read.
//
// A voter is cut off if another voter has better access. The coverage says how many of the source's
// voting members the link's URLs lead to. Such a member is called named.
//
// These are the kinds of warning that a survey can give.
var (
	// VoterCutOff means that a voter could not do the link's work if it led.
	VoterCutOff = Kind(findings.LinkVoters.Code)
	// MembersMissed means that the URLs and the source's members do not match.
	MembersMissed = Kind(findings.SourceMembers.Code)
)

// warning is a Problem that a survey has found. The field subject identifies it from one survey to
// the next, and the field after is how long it must last before status shows it.
type warning struct {
	Problem
	subject string
	after   time.Duration
}

// surveyLog is what a runner keeps of its surveys.
type surveyLog struct {
	mu sync.Mutex
	// members is the source's last list of its members, and troubled is whether the link had a
	// problem at the last survey. changed is when either of them last changed.
	members  []source.Member
	troubled bool
	changed  time.Time
	// answered has the ids of the members that have served a voter.
	answered map[uint64]bool
	// cutOff has the voters with worse access than another voter, as of the last survey in which
	// any voter had access.
	cutOff []flotilla.NodeID
	// since says when each subject of a warning was first found.
	since map[string]time.Time
	// lasting has the warnings that have lasted long enough to be shown.
	lasting []Problem
}

// watchVoters surveys the voters for as long as the runner lasts.
func (r *runner) watchVoters(ctx context.Context) {
	for r.m.surveyRate.Wait(ctx) == nil {
		r.review(ctx, routineQuestion)
		_ = syncutil.Sleep(ctx, surveyInterval)
	}
}

// review surveys all voters. With the result it limits which voters may lead, stores the coverage
// of the source's members, and updates the warnings in the status.
func (r *runner) review(ctx context.Context, q source.Question) (surveyResult, []warning) {
	members := r.listMembers(ctx)
	// A voter may reply with an answer that it remembers, within the ages that q allows. Allow none
	// from before the source's members or the link's health last changed. Old answers would make
	// some voters look better than others.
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
		// c is the coverage, and unnamed has the members that no URL leads to. after merges in the
		// coverage that is stored in the link, because a member stays named while it is down. If no
		// member is named even then, fall back on what is known from earlier.
		c, unnamed := r.surveys.count(members, s)
		c = c.after(leaderStateOf(l).Coverage)
		if c.Named > 0 {
			r.storeCoverage(ctx, c)
		} else {
			c, unnamed = r.knownCoverage(s), nil
		}
		warnings = append(warnings, s.memberWarnings(c, unnamed)...)
	}
	r.surveys.record(warnings)
	return s, warnings
}

// listMembers returns the source's voting members. It returns nil without asking if the link does
// not follow, or has a problem with connecting. So it never costs more than one call.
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
	if troubled != l.troubled || members != nil && l.members != nil && !slices.EqualFunc(members, l.members, sameID) {
		l.changed = time.Now()
	}
	l.troubled = troubled
	if members != nil {
		l.members = members
	}
	return time.Since(l.changed)
}

// count returns the coverage and the members that no URL leads to. It accumulates the members over
// all surveys, because the URL of a load balancer leads to a different member each time.
func (l *surveyLog) count(members []source.Member, s surveyResult) (coverage, []source.Member) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.answered == nil {
		l.answered = map[uint64]bool{}
	}
	return coverageOf(members, s.endpoints, s.answered(l.answered))
}

// limitLeaders keeps the balancer from moving the leadership to a voter that cannot use the source,
// because that voter would only hand the leadership back. While no voter has access, a survey
// cannot tell good voters from bad ones. So during an outage of the source, the voters that were
// cut off before it stay excluded.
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
		switch {
		case v.access() < best:
			r.surveys.cutOff = append(r.surveys.cutOff, v.node)
		case v.Credentials != "" && anyHasCredentials, slices.Contains(r.surveys.cutOff, v.node):
			// The voter lacks credentials that another has, or was cut off before the outage.
		case r.mayLead(v.node):
			allowed = append(allowed, v.node)
		}
	}
	// Below this upgrade level, silence says nothing against a voter.
	if r.m.host.View().Level() < level.Version05 { // nodes of version 0.4 never answer
		allowed = append(allowed, s.silent...)
	}

	r.group.LimitLeaders(allowed)
	// This leader is cut off itself, and another voter could lead, so have watchAccess hand over.
	if slices.Contains(r.surveys.cutOff, self) && best > noAccess && len(allowed) > 1 {
		r.suspectAccess()
	}
}

// voterWarnings names the voters that lack the credentials, or have worse access than another.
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

// memberWarnings names the members that no URL leads to, and the URLs that serve no voter although
// the source works.
func (s surveyResult) memberWarnings(c coverage, unnamed []source.Member) (list []warning) {
	if !c.complete() {
		clauses := []string{c.String()}
		for _, m := range unnamed[:min(len(unnamed), enoughMembers)] {
			clauses = append(clauses, fmt.Sprintf("none has led to member %x, which advertises %q", m.ID, m.URL))
		}
		list = append(list, warning{Problem{MembersMissed, strings.Join(clauses, "; ")}, "members", surveyInterval})
	}

	for i, url := range s.endpoints {
		// Skip a URL at which some voter's read has succeeded, that is, has the kind "". Skip all
		// URLs if the source serves no voter, because it is then down as a whole.
		if _, node := s.find(i, ""); node != 0 || s.best() < served {
			continue
		}
		answers := s.answersAt(i)
		w := warning{
			Problem{MembersMissed, fmt.Sprintf("no member serves any voter at %s: %s", url, answers[0].Detail)},
			url,
			surveyInterval,
		}
		// Wait longer before the warning if the URL is not needed, or has worked before. Its member
		// may only be restarting.
		if c.complete() || slices.ContainsFunc(answers, func(a source.Answer) bool { return a.Member != 0 }) {
			w.after = deadAfter
		}
		list = append(list, w)
	}
	return list
}

// record takes the warnings of a survey. It keeps those that have lasted long enough, joined into
// one Problem for each kind.
func (l *surveyLog) record(warnings []warning) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now, since := time.Now(), map[string]time.Time{}
	l.lasting = nil
	for _, w := range warnings {
		since[w.subject] = cmp.Or(l.since[w.subject], now)
		if now.Sub(since[w.subject]) < w.after {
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

// sentences returns the warnings for an operator who waits for them, and names the voters that have
// not answered.
func (s surveyResult) sentences(warnings []warning) (list []string) {
	for _, w := range warnings {
		list = append(list, w.Detail)
	}
	if len(s.silent) > 0 {
		list = append(
			list,
			"no answer has come from "+survey.Names("node", s.silent)+
				", which may be down or of an earlier version, and may see the source differently",
		)
	}
	return list
}

// checkVoters is the check "voters" before a planned switch. It warns unless every voter reaches
// the source.
func (r *runner) checkVoters(ctx context.Context) Check {
	s, warnings := r.review(ctx, operatorQuestion)
	switch sentences := s.sentences(warnings); {
	case sentences != nil:
		return warned("%s", strings.Join(sentences, "; "))
	case s.best() < served:
		return warned("the source serves none of the voters")
	}
	return passed("every voter reaches the source, and every URL leads to a member")
}

// surveyService has a leader survey its voters for an operator.
var surveyService = newLeaderService[peerrpc.None, surveyReply]("link.survey")

type surveyReply struct {
	// Served says that the source serves the leader. Otherwise, Successor says that it serves a
	// voter which can take over.
	Served, Successor bool
	Warnings          []string
}

func (r *runner) serveSurvey(ctx context.Context, _ peerrpc.None) (reply surveyReply, _ error) {
	s, warnings := r.review(ctx, operatorQuestion)
	reply.Warnings = s.sentences(warnings)
	reply.Served = r.ownAccess(ctx, probeTimeout) == served
	reply.Successor = !reply.Served &&
		slices.ContainsFunc(s.views, func(v voterView) bool {
			return v.access() == served && r.maySucceed(v.node)
		})
	if r.ctx.Err() != nil {
		return reply, errInterrupted
	}
	return reply, ctx.Err()
}

// surveyNotes returns the warnings about a link that has just been made or changed. If the leader
// cannot be asked, status has them later.
func (m *Manager) surveyNotes(ctx context.Context, id flotilla.GroupID) []string {
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	reply, _ := surveyService.call(ctx, m, id, peerrpc.None{})
	return reply.Warnings
}
