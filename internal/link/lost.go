package link

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla"
	"flotilla/internal/link/source"
)

// sourceAnswers is the advice for an operator who declares a source lost that still answers.
const sourceAnswers = "switch without --source-lost, which loses nothing, or stop the source first"

// checkLost decides whether the source is really lost, before the keyspace is promoted, which means
// that it takes over without the source's help. A wrong promotion would leave both sides taking
// writes. So the leader runs a survey, in which every voter tries a read at each of the link's
// URLs. The survey has a view for each voter, with one answer for each URL. The kind of an answer
// is "" if the read was served, and otherwise names the failure.
//
// checkLost returns the checks "source" and "voters". The first fails if the source serves any
// voter. It also fails if there is a doubt, that is, if the source may be serving other clients
// that the voters cannot see. The operator can overrule a doubt with --ignore-writers.
func (r *runner) checkLost(ctx context.Context, o switchRequest) (lost, voters Check) {
	notAsked := Check{Verdict: Skipped, Detail: "the leader knows enough"}
	for _, p := range r.currentProblems() {
		// the source was restored, so the history that the keyspace has copied is lost there
		if p.Kind == Restored {
			return warned("%s", p.Detail), notAsked
		}
	}

	// Try the connection of the runner's live session first. On a busy node, new connections for a
	// thousand keyspaces could all time out, and a running source would seem lost.
	if s := r.verified.Load(); s != nil && s.ctx.Err() == nil {
		limited, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		if _, err := s.member.Revision(limited); err == nil {
			return failed("the source answers at %s: %s", s.member, sourceAnswers), notAsked
		}
	}

	began := time.Now()
	s := r.survey(ctx, r.voters(), lostQuestion)
	// A Quiet of 0 is the operator's --ignore-writers.
	lost = s.judgeLoss(r.knownCoverage(s), o.Quiet == 0)
	// The runner's own connection may have heard from the source during the survey.
	if lost.Verdict != Failed && r.lag.sinceContact(time.Now()) < time.Since(began) {
		lost = failed("the source answers again: %s", sourceAnswers)
	}
	// a survey ends as soon as a read is served, so its other answers mean nothing
	if s.best() == served {
		return lost, Check{Verdict: Skipped, Detail: `the check "source" has failed`}
	}

	if sentences := s.sentences(s.voterWarnings()); sentences != nil {
		return lost, warned("%s", strings.Join(sentences, "; "))
	}
	return lost, passed("every voter has asked the source")
}

// judgeLoss returns the check "source" for a survey that asked lostQuestion. c says how many of the
// source's members the link's URLs lead to. With ignoreWriters, a doubt about the loss is a warning
// and not a failure.
func (s surveyResult) judgeLoss(c coverage, ignoreWriters bool) Check {
	if !slices.ContainsFunc(s.views, func(v voterView) bool { return len(v.Answers) > 0 }) {
		return failed("no voter has asked the source: try again")
	}
	// The kind "" finds a read that the source has served.
	if i, _, node := s.findAnywhere(""); node != 0 {
		return failed("the source answers node %d at %s: %s", node, s.endpoints[i], sourceAnswers)
	}
	if _, _, node := s.findAnywhere(source.Suspended); node != 0 {
		return warned(
			"the source is suspended, so no client writes there. Its last writes may not have arrived: resume it and switch " +
				"without --source-lost to lose none. If it is resumed later, it takes writes until it is fenced, some seconds after that",
		)
	}

	switch doubt := s.doubtOfLoss(c); {
	case doubt != "" && ignoreWriters:
		return warned("%s", doubt)
	case doubt != "":
		return failed("%s. If you know that no client can write there, add --ignore-writers", doubt)
	}
	// A server answers at the URL, but it is another cluster, or no etcd that a link can use.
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

// doubtOfLoss says why a source that serves no voter may be serving its own clients, or returns "".
func (s surveyResult) doubtOfLoss(c coverage) string {
	for i := range s.endpoints {
		// The member at this URL raises no doubt if it has told some voter that it has no quorum,
		// or has turned out not to be the source. That holds even if it has refused another voter.
		if _, node := s.find(i, source.NoLeader, source.Replaced, source.Unsupported); node != 0 {
			continue
		}
		for _, a := range s.answersAt(i) {
			if a.Kind == source.Credentials {
				return "the source may be running, and could not be fenced: correct the credentials, or stop the source first: " +
					a.Detail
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
		// The members to which no URL leads could form a majority, and take writes unseen.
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
