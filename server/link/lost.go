package link

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla"
	"flotilla/server/link/source"
)

// checkLost decides whether the source that a keyspace follows is really lost. It runs before the
// keyspace is promoted, which means that it takes over without the source's help. A wrong promotion
// would leave both sides taking writes.
//
// So the keyspace's leader runs a survey, in which every voter of the keyspace tries a read at each
// of the source's URLs (endpoints). In this file a voter is always one of the keyspace, and a
// member is a server of the source. The survey has a view for each voter, with one answer for each
// URL. The kind of an answer is "" if the read was served, and otherwise names the failure.
//
// A Check is one line of the report for the operator. It has passed, warned, failed or been
// skipped, and only a failure prevents the promotion. checkLost returns two:
//   - "source" fails if the source serves any voter. It also fails if there is a doubt, that is, if
//     the source may be serving other clients that the voters cannot see. The operator can overrule
//     a doubt with --ignore-writers.
//   - "voters" warns if the survey shows a problem with the voters themselves.
func (r *runner) checkLost(ctx context.Context, o switchRequest) (lost, voters Check) {
	advice := r.adviceOnLoss()
	notAsked := Check{Verdict: Skipped, Detail: "the leader knows enough"}
	for _, p := range r.currentProblems() {
		// If the source was restored from a backup, it has lost the history that the keyspace has
		// copied. It then counts as lost, even if it answers.
		if p.Kind == Restored {
			return warned("%s", p.Detail), notAsked
		}
	}

	// The runner, which does the link's work at the leader, watches the source. If that watch
	// (r.verified) is still open, try its connection first. On a busy node, new connections for a
	// thousand keyspaces could all time out, and a running source would seem lost.
	if s := r.verified.Load(); s != nil && s.ctx.Err() == nil {
		limited, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		if _, err := s.member.Revision(limited); err == nil {
			return failed("the source answers at %s: %s", s.member, advice.answers), notAsked
		}
	}

	began := time.Now()
	s := r.survey(ctx, r.voters(), lostQuestion)
	// --ignore-writers sets o.Quiet, the time that the source must have had no writes, to 0.
	ignoreWriters := o.Quiet == 0
	lost = s.judgeLoss(r.knownCoverage(s), ignoreWriters, advice)
	// The runner's own connection may have heard from the source during the survey.
	heardMeanwhile := r.lag.sinceContact(time.Now()) < time.Since(began)
	if lost.Verdict != Failed && heardMeanwhile {
		lost = failed("the source answers again: %s", advice.answers)
	}
	// A survey ends as soon as the source has served a read. It is then incomplete, and says
	// nothing about the voters.
	if s.best() == served {
		return lost, Check{Verdict: Skipped, Detail: `the check "source" has failed`}
	}

	if sentences := s.warningTexts(s.voterWarnings()); sentences != nil {
		return lost, warned("%s", strings.Join(sentences, "; "))
	}
	return lost, passed("every voter has asked the source")
}

// judgeLoss returns the check "source" for a survey by checkLost. c says how many members the
// source has, and how many of them the link's URLs name. If ignoreWriters is true, a doubt about
// the loss is a warning and not a failure.
//
// The first of these findings decides:
//  1. No voter has asked, or the source has served one: the check fails.
//  2. The source is suspended: the check warns.
//  3. The source may be serving other clients (doubtOfLoss): the check fails or warns.
//  4. Another server answers, the source has no quorum, or its members are unknown: it warns.
//  5. Otherwise the check passes.
func (s surveyResult) judgeLoss(c coverage, ignoreWriters bool, advice lossAdvice) Check {
	if !slices.ContainsFunc(s.views, func(v voterView) bool { return len(v.Answers) > 0 }) {
		return failed("no voter has asked the source: try again")
	}
	const readServed source.Kind = ""
	if i, _, node := s.findAnywhere(readServed); node != 0 {
		return failed("the source answers node %d at %s: %s", node, s.endpoints[i], advice.answers)
	}
	if _, _, node := s.findAnywhere(source.Suspended); node != 0 {
		return warned("the source is suspended, so no client writes there. Its last writes may not have arrived: %s",
			advice.suspended)
	}

	switch doubt := s.doubtOfLoss(c, advice); {
	case doubt != "" && ignoreWriters:
		return warned("%s", doubt)
	case doubt != "":
		return failed("%s. If you know that no client can write there, add --ignore-writers", doubt)
	}
	// A server answers at a URL, but it is not the source. It is another cluster (Replaced), or a
	// server that a link cannot use (Unsupported).
	if _, a, node := s.findAnywhere(source.Replaced, source.Unsupported); node != 0 {
		return warned("%s", a.Detail)
	}

	if _, a, node := s.findAnywhere(source.NoLeader); node != 0 {
		return warned("the source has had no quorum for %v, and takes writes again if it regains one: %s",
			sourceTimeout, a.Detail)
	}

	detail := fmt.Sprintf("no member of the source has served any voter for %v: %s",
		sourceTimeout, s.answersAt(0)[0].Detail)
	// Members is 0 if the source's list of members was never learned.
	if c.Members == 0 {
		return warned("%s; its members are not known, so see that the URLs name most of them", detail)
	}
	return passed("%s", detail)
}

// doubtOfLoss says why a source that serves no voter may still be serving its own clients. It
// returns "" if there is no such reason.
func (s surveyResult) doubtOfLoss(c coverage, advice lossAdvice) string {
	for i := range s.endpoints {
		// The member at this URL raises no doubt if it has told some voter that it has no quorum,
		// or has turned out not to be the source. That holds even if it has refused another voter.
		if _, node := s.find(i, source.NoLeader, source.Replaced, source.Unsupported); node != 0 {
			continue
		}
		for _, a := range s.answersAt(i) {
			if a.Kind == source.Credentials {
				return "the source may be running, and could not be fenced: " + advice.refuses + ": " + a.Detail
			} else if a.Kind != source.Unreachable {
				return "the source may be running: " + a.Detail
			}
		}
	}

	const nameThem = "name them all with `flotilla keyspace follow --from`, which works while they are down"
	switch {
	case c.Members == 0 && len(s.endpoints) == 1:
		return "the source may have more members than the one that is named, and they may be running: " + nameThem
	case !c.meetsEveryQuorum():
		// The members to which no URL leads could form a majority, and take writes unseen. That is
		// so, for example, if the URLs name only one of three members.
		return fmt.Sprintf("%v, and the others may be running: %s", c, nameThem)
	}
	return ""
}

// findAnywhere returns the first answer of one of the kinds at any endpoint, and the node that got
// it. The node is 0 if there is none. The kind "" means that the source has served the read.
func (s surveyResult) findAnywhere(kinds ...source.Kind) (endpoint int, _ source.Answer, _ flotilla.NodeID) {
	for i := range s.endpoints {
		if a, node := s.find(i, kinds...); node != 0 {
			return i, a, node
		}
	}
	return 0, source.Answer{}, 0
}
