package client

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/recovery/canvass"
	"flotilla/raft/wire"
)

// Canvass asks every node that the client can reach for its own report: the endpoints, and the
// nodes that the routes or any of the reports list. It asks them in parallel, so that any number of
// dead nodes cost about a second. Nodes of another cluster are left out.
//
// It is exported for the commands that give something up. Other programs should call Survey.
func (c *Client) Canvass(ctx context.Context) canvass.Answers {
	run := &canvassRun{client: c, patience: canvassPatience, asked: map[string]bool{}}
	// Leave the caller time to act on the result.
	if deadline, ok := ctx.Deadline(); ok {
		run.patience = min(run.patience, time.Until(deadline)/2)
	}

	known := c.routes.Load()
	for id, addr := range known.addrs {
		run.ask(ctx, addr, id)
	}
	for _, addr := range c.endpoints {
		run.ask(ctx, addr, wire.NoNode)
	}
	run.asking.Wait()
	return run.result()
}

// canvassRun is one call of Canvass.
type canvassRun struct {
	client *Client
	// patience is how long an address may stay silent.
	patience time.Duration
	asking   sync.WaitGroup

	mu      sync.Mutex // guards asked and answers
	asked   map[string]bool
	answers canvass.Answers
}

// ask asks at addr in the background, unless that was done before. It then goes on with the
// addresses in the report, because the node may know of others that have joined or moved. listed is
// the node that a catalog has at addr, or NoNode.
func (run *canvassRun) ask(ctx context.Context, addr string, listed wire.NodeID) {
	run.mu.Lock()
	defer run.mu.Unlock()
	if run.asked[addr] {
		return
	}
	run.asked[addr] = true

	run.asking.Go(func() {
		answer := run.answerAt(ctx, addr, listed)
		own := run.client.clusterID()
		if answer.Node == wire.NoNode || (own != "" && answer.ClusterID != "" && answer.ClusterID != own) {
			return
		}

		run.mu.Lock()
		run.answers = append(run.answers, answer)
		run.mu.Unlock()
		if answer.Report != nil {
			for next, id := range canvass.AddressesIn(answer.Report) {
				run.ask(ctx, next, id)
			}
		}
	})
}

// answerAt returns what the node at addr says, or the zero value if there is none. It makes a new
// connection, because an old one proves nothing about the present.
func (run *canvassRun) answerAt(ctx context.Context, addr string, listed wire.NodeID) canvass.Answer {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	silence := time.AfterFunc(run.patience, cancel)
	defer silence.Stop()

	l, err := run.client.dialAny(ctx, addr, func(ctx context.Context, to *net.UDPAddr) (*link, error) {
		qc, err := run.client.dialQUIC(ctx, to)
		if err != nil {
			return nil, err
		}
		silence.Stop() // Something runs there, so it gets the time that a busy node needs.
		return run.client.greet(ctx, qc)
	})
	if isOverloaded(err) {
		// The node has a certificate of this cluster, but no time to say who it is.
		return canvass.Answer{Node: listed, Address: addr}
	}
	if err != nil {
		return canvass.Answer{}
	}
	defer l.close()

	kind := protocol.KindReport
	if l.version < protocol.VersionSurvey {
		kind = protocol.KindStatus
	}
	// Ignore an error: a node that gives no report has still shown that it runs.
	reply, _ := l.roundTrip(ctx, kind)
	return canvass.Answer{Node: l.node, Address: addr, ClusterID: l.cluster, Report: reply.Status}
}

// result returns the answers sorted by node. Of a node that has answered at several addresses, it
// keeps one answer, and prefers one with a report.
func (run *canvassRun) result() canvass.Answers {
	lacksReport := func(a canvass.Answer) int {
		if a.Report == nil {
			return 1
		}
		return 0
	}
	slices.SortFunc(run.answers, func(a, b canvass.Answer) int {
		return cmp.Or(
			cmp.Compare(a.Node, b.Node),
			cmp.Compare(a.ClusterID, b.ClusterID),
			cmp.Compare(lacksReport(a), lacksReport(b)),
			cmp.Compare(a.Address, b.Address),
		)
	})
	return slices.CompactFunc(run.answers, func(a, b canvass.Answer) bool {
		return a.Node == b.Node && a.ClusterID == b.ClusterID
	})
}

// checkNotShunned returns an error if l leads to a node that the requests in ctx must keep away
// from. p is the peer of l, and other peers are preferred from then on.
func checkNotShunned(ctx context.Context, p *peer, l *link) error {
	if !canvass.Shuns(ctx, l.node) {
		return nil
	}
	p.avoid()
	return fmt.Errorf("%s is node %d, which is given up", p.addr, l.node)
}

// guard makes a canvass before the operation op, and returns an *Error if rule refuses it. name is
// the keyspace that op is about, or "".
func (c *Client) guard(ctx context.Context, op *ops.Op, name string, rule canvass.Rule) error {
	if err := canvass.Check(ctx, c, rule); err != nil {
		return aboutKeyspace(name, noEffectError(op.Action, nil, err))
	}
	return nil
}
