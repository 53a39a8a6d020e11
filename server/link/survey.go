package link

import (
	"cmp"
	"context"
	"slices"
	"time"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/link/source"
)

// A keyspace that follows a source connects to it from the node of the keyspace's leader. If that
// fails, the fault may lie with this node alone: it may lack the credentials, or be behind a
// firewall. So the leader does not judge the source from its own view, but makes a survey:
//   - It sends a probeRequest to each voter of the keyspace, itself included.
//   - Each voter tries a linearizable read at each of the source's URLs (the endpoints), and
//     replies with a source.View. That has one source.Answer for each endpoint, whose Kind is empty
//     or names the error.
//   - The leader collects the views in a surveyResult.
//
// A source.Question tells the voters how to try. With UntilServed, a voter stops as soon as one
// endpoint has served its read. With Insist, it repeats a failed read until the answer is
// conclusive or the time is up.
//
// The runner does this work at the leader. r.link returns the keyspace's link, which has the
// source's endpoints and credentials.

// probeService asks another node to try reading from a source.
var probeService = peerrpc.NewService(
	"link.probe",
	peerrpc.Record[probeRequest](&leaderCodec),
	peerrpc.Record[source.View](&leaderCodec),
)

// probeRequest is the request of probeService. It carries the leader's encoded link, because the
// link in the voter's own replica may be outdated.
type probeRequest struct {
	Group    flotilla.GroupID
	Link     []byte
	Question source.Question
}

// These are the questions of the surveys. A voter may reuse the outcome of an earlier attempt, and
// the questions differ in how old that outcome may be: ConnectedWithin for a connection,
// ServedWithin for a successful read, and FailedWithin for a failed one. A field that is left out
// allows no reuse.
var (
	// routineQuestion is for the periodic survey.
	routineQuestion = source.Question{
		Timeout:         sourceTimeout,
		ConnectedWithin: surveyInterval - time.Second,
		ServedWithin:    servedMemory,
		FailedWithin:    failureMemory,
	}
	// operatorQuestion is for an operator's command. It reuses no failed read, because the operator
	// may have just repaired something.
	operatorQuestion = source.Question{
		Timeout:         sourceTimeout,
		ConnectedWithin: time.Second,
		ServedWithin:    servedMemory,
	}
	// handOverQuestion looks for a voter that could take over as the keyspace's leader. The source
	// must serve that voter right now, so no earlier success counts.
	handOverQuestion = source.Question{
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

// serveProbe is the voter's side of a survey.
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
	// answered means that a member of the source replies, but says that the source is suspended or
	// is another cluster. That ranks above noAccess, because the keyspace's leader must get such a
	// reply in order to act on it.
	answered
	// served means that the source has served a linearizable read.
	served
)

// accessOf returns the access that the outcome of a read shows. kind is the kind of its error, or
// "" for a success.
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

// access returns the best access that the voter has at any endpoint.
func (v voterView) access() (best access) {
	for _, a := range v.Answers {
		best = max(best, accessOf(a.Kind))
	}
	return best
}

// surveyResult is what the voters have said.
type surveyResult struct {
	// endpoints are the source's URLs. The Answers of each view have the same order, unless they
	// are empty.
	endpoints []string
	// views are in the order of the nodes' ids. silent are the voters that have not answered.
	views  []voterView
	silent []flotilla.NodeID
}

func (r *runner) voters() []flotilla.NodeID {
	replica, _ := r.m.host.Replica(r.id)
	return replica.Voters
}

// survey asks nodes in parallel to try reading from the source. With q.UntilServed, it returns soon
// after the source has served one of them.
func (r *runner) survey(ctx context.Context, nodes []flotilla.NodeID, q source.Question) surveyResult {
	ctx, cancel := context.WithTimeout(ctx, q.Timeout+surveySlack)
	defer cancel()
	l := r.link()
	s := surveyResult{endpoints: l.Endpoints}
	for a := range probeService.Each(ctx, r.m.host, nodes, probeRequest{r.id, l.Append(nil), q}) {
		// A valid reply has one answer for each endpoint, or none if the voter could not ask
		// the source.
		if n := len(a.Reply.Answers); a.Err != nil || (n != 0 && n != len(l.Endpoints)) {
			s.silent = append(s.silent, a.Node)
			continue
		}
		v := voterView{a.Node, a.Reply}
		s.views = append(s.views, v)
		if q.UntilServed && v.access() == served {
			// Wait for the other voters for stragglerWait at most, and then cancel their calls.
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

// find returns the first answer for endpoint i whose Kind is one of kinds, and the voter that
// reported it. The node is 0 if there is no such answer.
func (s surveyResult) find(i int, kinds ...source.Kind) (source.Answer, flotilla.NodeID) {
	for _, v := range s.views {
		if len(v.Answers) > 0 && slices.Contains(kinds, v.Answers[i].Kind) {
			return v.Answers[i], v.node
		}
	}
	return source.Answer{}, 0
}

// answersAt returns the answers of all voters for endpoint i.
func (s surveyResult) answersAt(i int) (answers []source.Answer) {
	for _, v := range s.views {
		if len(v.Answers) > 0 {
			answers = append(answers, v.Answers[i])
		}
	}
	return answers
}
