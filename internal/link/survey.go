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

// A keyspace that follows a source reaches it from its leader's node. That node may be the only one
// that lacks the credentials or stands behind a firewall. So the leader decides nothing about the
// source from its own view, but makes a survey:
//   - It sends a probeRequest to each voter of the keyspace, itself included.
//   - Each voter tries a linearizable read at each of the source's URLs (the endpoints), and
//     replies with a source.View. That has one source.Answer for each endpoint, whose Kind is empty
//     or names the error.
//   - The leader collects the views in a surveyResult.
//
// A source.Question tells the voters how to try. With UntilServed, a voter stops as soon as one
// endpoint has served its read. With Insist, it repeats a failed read until the answer is
// conclusive or the time is up.

// probeService asks a node what it sees of a source. A node of version 0.4 lacks the service, and
// counts as a voter that does not answer.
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

// The questions of the surveys. A voter may reuse the outcome of an earlier attempt, and the
// questions differ in how old that outcome may be: ConnectedWithin for a connection, ServedWithin
// for a successful read, and FailedWithin for a failed one. A field that is left out allows
// no reuse.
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
	// successorQuestion looks for a voter that could take over as the keyspace's leader. The source
	// must serve that voter right now, so no earlier success counts.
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
	// answered means that a member of the source replies, but says that the source is suspended or
	// is another cluster. That ranks above noAccess, because only a leader that hears this can act
	// on it.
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

// access returns the best access that the voter has at any endpoint.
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

// survey asks nodes in parallel what they see of the source. With q.UntilServed, it ends soon after
// the source has served one of them.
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
