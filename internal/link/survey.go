package link

import (
	"cmp"
	"context"
	"slices"
	"time"

	"flotilla"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
)

// A leader may be the only node that lacks the credentials or stands behind a firewall, so it
// decides nothing about the source from its own view. It asks each of its voters, itself included,
// to try a linearizable read at each of the source's URLs. That is a survey.

// probeService has a node say what it sees of a source. A node of version 0.4 lacks it, and counts
// as a voter that does not answer.
var probeService = peerrpc.NewService(
	"link.probe",
	peerrpc.Record[probeRequest](&leaderCodec),
	peerrpc.Record[source.View](&leaderCodec),
)

// probeRequest carries the leader's encoded link, because the voter's replica may be behind.
type probeRequest struct {
	Group    flotilla.GroupID
	Link     []byte
	Question source.Question
}

// The questions of the surveys. They differ in how old an answer a voter may give from memory:
// ConnectedWithin for a connection, ServedWithin for a successful read, and FailedWithin for a
// failed one. A field that is left out allows no remembered answer.
var (
	routineQuestion = source.Question{
		Timeout:         sourceTimeout,
		ConnectedWithin: surveyInterval - time.Second,
		ServedWithin:    servedMemory,
		FailedWithin:    failureMemory,
	}
	// operatorQuestion repeats failed reads, because an operator may have just repaired something.
	operatorQuestion = source.Question{
		Timeout:         sourceTimeout,
		ConnectedWithin: time.Second,
		ServedWithin:    servedMemory,
	}
	// successorQuestion looks for the next leader, which the source must serve right now.
	successorQuestion = source.Question{
		ConnectedWithin: time.Second,
		FailedWithin:    failureMemory,
		UntilServed:     true,
	}
	// lostQuestion checks that the source is lost. Its timeout outlasts an election at the source,
	// which must not be taken for a loss.
	lostQuestion = source.Question{
		Timeout:         sourceTimeout,
		ConnectedWithin: time.Second / 2,
		UntilServed:     true,
		Insist:          true,
	}
)

func (m *Manager) serveProbe(ctx context.Context, _ flotilla.NodeID, q probeRequest) (source.View, error) {
	l, err := linkwire.Read(q.Link)
	if err != nil {
		return source.View{}, err
	}
	ctx, cancel := mergeContexts(ctx, m.ctx)
	defer cancel()
	return m.prober.Probe(ctx, m.sourceConfig(q.Group, l), q.Question)
}

// access ranks what a node can get from the source. Higher is better.
type access int

const (
	noAccess access = iota
	// answered means that a member replies, but says that the source is suspended or is another
	// cluster. That beats noAccess, because only a leader that hears this can act on it.
	answered
	// served means that the source has served a linearizable read.
	served
)

// accessOf ranks the kind of error that a read has got. The kind "" is a success.
func accessOf(kind source.Kind) access {
	switch kind {
	case "":
		return served
	case source.Suspended, source.Replaced:
		return answered
	}
	return noAccess
}

// voterView is one voter's answer.
type voterView struct {
	node flotilla.NodeID
	source.View
}

func (v voterView) access() (best access) {
	for _, a := range v.Answers {
		best = max(best, accessOf(a.Kind))
	}
	return best
}

// surveyResult is what the voters have said.
type surveyResult struct {
	// endpoints are those that the answers are about.
	endpoints []string
	// views are in the order of the nodes' ids. silent are the voters that have not answered.
	views  []voterView
	silent []flotilla.NodeID
}

func (r *runner) voters() []flotilla.NodeID {
	replica, _ := r.m.host.Replica(r.id)
	return replica.Voters
}

// survey asks nodes in parallel. With q.UntilServed, it ends soon after the source has served one
// of them.
func (r *runner) survey(ctx context.Context, nodes []flotilla.NodeID, q source.Question) surveyResult {
	ctx, cancel := context.WithTimeout(ctx, q.Timeout+surveySlack)
	defer cancel()
	l := r.link()
	s := surveyResult{endpoints: l.Endpoints}
	for a := range probeService.Each(ctx, r.m.host, nodes, probeRequest{r.id, l.Append(nil), q}) {
		// A valid reply has one answer for each endpoint, or none if the voter could not ask
		// the source.
		if n := len(a.Reply.Answers); a.Err != nil || n != 0 && n != len(l.Endpoints) {
			s.silent = append(s.silent, a.Node)
			continue
		}
		v := voterView{a.Node, a.Reply}
		s.views = append(s.views, v)
		if q.UntilServed && v.access() == served {
			// Give the other voters stragglerWait more, and then cancel their calls.
			defer time.AfterFunc(stragglerWait, cancel).Stop()
		}
	}
	slices.SortFunc(s.views, func(a, b voterView) int { return cmp.Compare(a.node, b.node) })
	slices.Sort(s.silent)
	return s
}

// best returns the best access that any voter has.
func (s surveyResult) best() (best access) {
	for _, v := range s.views {
		best = max(best, v.access())
	}
	return best
}

// find returns the first answer at endpoint i that is of one of the kinds, and the node that has
// got it. The node is 0 if there is none.
func (s surveyResult) find(i int, kinds ...source.Kind) (source.Answer, flotilla.NodeID) {
	for _, v := range s.views {
		if len(v.Answers) > 0 && slices.Contains(kinds, v.Answers[i].Kind) {
			return v.Answers[i], v.node
		}
	}
	return source.Answer{}, 0
}

// answersAt returns what the voters have got at endpoint i.
func (s surveyResult) answersAt(i int) (answers []source.Answer) {
	for _, v := range s.views {
		if len(v.Answers) > 0 {
			answers = append(answers, v.Answers[i])
		}
	}
	return answers
}
